//! The backends of all executors as one type: each backend type costs another compilation of the engine.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use thalweg_io::{Backend, Completion, FileId, Nanos, Op, Presence, Region, SharedFile, Tag, Wake};

pub(super) enum ExecutorBackend {
    TokioUring(Box<thalweg_io::TokioUringBackend>),
    #[cfg(feature = "glommio")]
    Glommio(Box<thalweg_io::GlommioBackend>),
}

macro_rules! forward {
    ($(fn $name:ident(self: $this:ty $(, $argument:ident: $kind:ty)*) $(-> $result:ty)?;)+) => {$(
        fn $name(self: $this $(, $argument: $kind)*) $(-> $result)? {
            match self {
                Self::TokioUring(backend) => backend.$name($($argument),*),
                #[cfg(feature = "glommio")]
                Self::Glommio(backend) => backend.$name($($argument),*),
            }
        }
    )+};
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the backend's own method")]
impl Backend for ExecutorBackend {
    const NAME: &'static str = "executor";

    fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<> {
        let idle: Pin<Box<dyn Future<Output = ()>>> = match self {
            Self::TokioUring(backend) => Box::pin(backend.idle(deadline)),
            #[cfg(feature = "glommio")]
            Self::Glommio(backend) => Box::pin(backend.idle(deadline)),
        };
        idle
    }

    forward! {
        fn submit(self: &mut Self, op: Op, tag: Tag);
        fn poll(self: &mut Self, out: &mut Vec<Completion>) -> usize;
        fn park(self: &mut Self, deadline: Option<Nanos>);
        fn yield_core(self: &Self) -> bool;
        fn truncates_aside(self: &Self) -> bool;
        fn writes_aside(self: &Self) -> bool;
        fn may_overlap_commits(self: &Self) -> bool;
        fn in_flight(self: &Self) -> usize;
        fn hold(self: &mut Self, fd: BorrowedFd<'_>) -> io::Result<()>;
        fn register(self: &mut Self, region: &Arc<Region>);
        fn register_on_use(self: &mut Self, region: &Arc<Region>);
        fn prefault_aside(self: &mut Self, region: &Arc<Region>, bytes: Range<usize>);
        fn keep_commit_threads(self: &mut Self, count: usize);
        fn wake(self: &Self) -> Arc<Wake>;
        fn now(self: &Self) -> Nanos;
        fn wall_ms(self: &Self) -> i64;
        fn random(self: &mut Self) -> u64;
        fn free_bytes(self: &Self) -> Option<u64>;
        fn presence(self: &Self, path: &Path, file: Option<FileId>) -> Option<Presence>;
        fn share(self: &Self, file: FileId) -> Option<SharedFile>;
        fn holes(self: &Self, file: FileId) -> Vec<Range<u64>>;
        fn written_bytes(self: &Self, file: FileId) -> Option<u64>;
        fn has_other_links(self: &Self, path: &Path) -> bool;
        fn punch_hole(self: &Self, path: &Path, range: Range<u64>) -> io::Result<()>;
    }
}
