//! What an opening for writing stores before the shard starts: the format version and a new manifest.

use std::io;

use crate::ids::GroupNumber;
use crate::manifest::{Change, ManifestError, ManifestFile, Opening, is_full};
use crate::recovery::recover::{Recovering, ShardPlace};
use crate::superblock;
use crate::wire::HISTORY_VERSION;

impl Recovering {
    /// Raises the directory to the newest format version, unless the settings or a full disk prevent that.
    /// Returns whether it has that version.
    pub(super) async fn upgrade(&self) -> io::Result<bool> {
        if superblock::version(&self.reactor).await? == HISTORY_VERSION {
            return Ok(true);
        }
        if self.config.format_version < HISTORY_VERSION {
            return Ok(false);
        }
        match superblock::upgrade(&self.reactor, self.place.shard, HISTORY_VERSION).await {
            Err(error) if is_full(&error) => Ok(false),
            upgraded => upgraded.map(|()| true),
        }
    }

    pub(super) async fn resume_manifest(
        &mut self,
        keeps_history: bool,
        first_group: GroupNumber,
    ) -> Result<ManifestFile, ManifestError> {
        let (reactor, ShardPlace { shard, superblock, dir }) = (&self.reactor, &self.place);
        let proven = self.scan.revision.map_or(0, |witnessed| witnessed.revision);
        let opening = keeps_history.then(|| Opening { id: reactor.random().max(1), first_group });
        let (directory, stored) = (superblock.directory, &mut self.loaded);
        let mut file = ManifestFile::resume(reactor, dir, *shard, directory, stored, proven, opening).await?;
        // Any edit cancels the mark of a clean close. So does a new generation, which a full disk prevents.
        if stored.is_closed && file.has_edits() {
            let manifest = &mut stored.loaded.manifest;
            let unchanged = Change::NextFile(manifest.next_file);
            file.commit(manifest, vec![unchanged]).await?;
        }
        Ok(file)
    }
}
