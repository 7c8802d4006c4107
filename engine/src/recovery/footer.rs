//! Reads the footer of a segment that the manifest names.

use std::io;

use thalweg_io::{Op, OpenMode, Reactor};

use crate::files::names::file_path;
use crate::manifest::SegmentMeta;
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::recovery::replay::FoundSegment;
use crate::scheduler::{Class, Scheduler};
use crate::segment::{Origin, ReadFault, SegmentReader, load_trailer};

/// The segment's runs, checked against its manifest entry.
pub(super) async fn read_footer(
    reactor: &Reactor,
    place: &ShardPlace,
    meta: &SegmentMeta,
) -> Result<FoundSegment, RecoverError> {
    let (scheduler, path) = (Scheduler::offline(reactor.clone()), file_path(&place.dir, meta.file));
    let io = |source| RecoverError::Io { path: path.clone(), source };
    let (file, len) = reactor.open(&path, OpenMode::Read).await.map_err(io)?;
    let read = async || {
        let trailer = load_trailer(reactor, file, len).await?;
        let ours = (trailer.directory, trailer.shard, trailer.file)
            == (place.superblock.directory, place.shard, meta.file);
        if !ours || trailer.footer_crc != meta.footer_crc || len != meta.file_bytes {
            return Err(ReadFault::data(len, "the segment does not match its manifest entry"));
        }
        let footer =
            SegmentReader::new(&scheduler, Class::Maintenance, file, len).load_footer(&trailer).await?;
        Ok(FoundSegment { file: meta.file, created_ms: trailer.created_ms, runs: footer.runs })
    };
    let found = match read().await {
        // Retry once, in case the device misread the footer.
        Err(_) => read().await,
        found => found,
    };
    reactor.run(Op::Close { file }).await.map_err(io)?;
    found.map_err(|fault| match fault.origin {
        Origin::Data => RecoverError::Damaged { path, position: fault.position, reason: fault.reason },
        Origin::Device | Origin::Host => RecoverError::Io { path, source: io::Error::other(fault) },
    })
}
