//! Checks that the groups which a cursor has read will stay, and that the WAL really ends after them.

use thalweg_io::{BLOCK, Reactor};

use super::{CurrentFile, Cursor, Interrupted, ReadGroup};
use crate::recovery::live_files::{READ_BYTES_MAX, read_at, sync};
use crate::wal::group::GroupHeader;

/// How far a short check of the end reads.
const NEAR_END_BYTES: usize = 32 << 10;
/// How long the writer has to prove a group durable, before the cursor syncs the file itself.
const PROOF_WAIT_MS: u64 = 200;

impl Cursor {
    /// Fails if recovery may have cut a pending part of a cross-shard append. Such groups usually stay intact
    /// on the disk, and only the header of a later file shows the cut. On a full disk they are overwritten,
    /// beginning with the last. It does not change which groups count as durable.
    pub(in crate::recovery) async fn check_not_cut(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        if self.parts().is_empty() {
            return Ok(());
        }
        self.check_last(reactor).await?;
        // A newer manifest may list that later file, or have sealed it before its header was read.
        for _ in 0..2 {
            let known = self.loaded.last_crc;
            self.read_headers(reactor, None).await?;
            self.enter_next_file()?;
            self.refresh_manifest(reactor).await?;
            if self.loaded.last_crc == known {
                break;
            }
        }
        if self.is_sealed() { Err(Interrupted::Displaced) } else { Ok(()) }
    }

    /// Fails if a later group proves that the WAL ends at a corrupt group. If `is_thorough`, searches all
    /// unused parts of the WAL files, as recovery does. Otherwise searches only near the end.
    pub(in crate::recovery) async fn check_end(
        &mut self,
        reactor: &Reactor,
        is_thorough: bool,
    ) -> Result<(), Interrupted> {
        // A clean close or a published group number already tells how far the WAL is durable.
        if self.loaded.is_closed || self.last_mark.published.is_some() {
            return Ok(());
        }
        let (next, place) = (self.next, &self.place);
        let sequence = self.file.map_or(self.loaded.manifest.floor, |file| file.header.sequence);
        let is_proof = |(block, position): (&[u8], u64)| {
            GroupHeader::read(block).is_ok_and(|it| {
                (it.directory, it.shard, it.position)
                    == (place.superblock.directory as u64, place.shard, position)
                    && it.sequence >= sequence
                    && it.durable >= next
            })
        };
        let mut is_proven = false;
        if let Some(CurrentFile { number, position, .. }) = self.file.filter(|_| !is_thorough) {
            let header = GroupHeader::read(&read_at(reactor, place, number, position, BLOCK).await?).ok();
            let len = header.filter(|it| it.number == next).map_or(0, |it| it.len as usize);
            let at = position + len.next_multiple_of(BLOCK) as u64;
            let bytes = read_at(reactor, place, number, at, NEAR_END_BYTES).await?;
            is_proven = bytes.chunks(BLOCK).zip((at..).step_by(BLOCK)).any(is_proof);
        }
        for &number in self.loaded.manifest.wal_files.iter().filter(|_| is_thorough) {
            let mut at = self.file.filter(|file| file.number == number).map_or(0, |file| file.position);
            while at < place.superblock.wal_file_bytes && !is_proven {
                let bytes = read_at(reactor, place, number, at, READ_BYTES_MAX).await?;
                is_proven = bytes.chunks(BLOCK).zip((at..).step_by(BLOCK)).any(is_proof);
                if bytes.len() < READ_BYTES_MAX {
                    break;
                }
                at += READ_BYTES_MAX as u64;
            }
        }
        if is_proven {
            self.locate(reactor, None).await?;
            self.read_proven(reactor).await?;
        }
        Ok(())
    }

    /// Fails if the last group that was read is no longer there, as after a write that failed.
    pub(super) async fn check_last(&self, reactor: &Reactor) -> Result<(), Interrupted> {
        let Some(CurrentFile { number, last: Some(last), .. }) = self.file else { return Ok(()) };
        let block = read_at(reactor, &self.place, number, last.position, BLOCK).await?;
        if GroupHeader::read(&block).ok() == Some(last) { Ok(()) } else { Err(Interrupted::Displaced) }
    }

    /// A killed writer leaves no proof for its last groups, which it may have acknowledged. Recovery keeps
    /// them if they are intact, so a sync makes them safe to read.
    ///
    /// A read can also see a write that is still in flight, which a sync does not cover. So each group first
    /// waits for its write to end. Its timestamp cannot shorten that: the writer may have paused after it.
    pub(super) async fn sync_if_unproven(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        let has_waited = |group: &&ReadGroup| reactor.now().since(group.read_at) >= PROOF_WAIT_MS * 1_000_000;
        let Some(file) = self.first_unproven().filter(has_waited).and(self.file) else { return Ok(()) };
        let last = self.pending.iter().take_while(has_waited).last().map(|it| it.found.header.number);
        sync(reactor, &self.place, file.number).await?;
        self.check_last(reactor).await?;
        self.durable = self.durable.max(last.unwrap_or_default());
        Ok(())
    }
}
