//! What an opening for writing stores before the shard starts: the format version and a new manifest.

use std::io;

use crate::ids::GroupNumber;
use crate::manifest::{Change, ManifestError, ManifestFile, Opening, is_full};
use crate::recovery::recover::{Recovering, ShardPlace};
use crate::superblock;
use crate::wire::HISTORY_VERSION;

impl Recovering {
    /// Raises the directory to the configured format version, unless a full disk prevents that. Returns the
    /// version that it then has.
    pub(super) async fn upgrade(&self) -> io::Result<u8> {
        let (found, wanted) = (superblock::version(&self.reactor).await?, self.config.format_version);
        // Only its first replica raises a directory to version 2.
        if found >= wanted || wanted < HISTORY_VERSION {
            return Ok(found);
        }
        match superblock::upgrade(&self.reactor, self.place.shard, wanted).await {
            Err(error) if is_full(&error) => Ok(found),
            upgraded => upgraded.map(|()| wanted),
        }
    }

    pub(super) async fn resume_manifest(
        &mut self,
        version: u8,
        first_group: GroupNumber,
    ) -> Result<ManifestFile, ManifestError> {
        let (reactor, ShardPlace { shard, superblock, dir }) = (&self.reactor, &self.place);
        let proven = self.scan.revision.map_or(0, |witnessed| witnessed.revision);
        let opening =
            (version >= HISTORY_VERSION).then(|| Opening { id: reactor.random().max(1), first_group });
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
