//! A backend whose type is erased, so that the code above it is compiled once for all backends.

use std::any::{Any, TypeId};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use crate::backend::{Backend, Completion, FileId, Nanos, Op, Presence, Tag};
use crate::memory::Region;
use crate::shared_file::SharedFile;
use crate::wake::Wake;

/// The backend of a [`Reactor`](crate::Reactor) that has [erased](crate::Reactor::erased) its type. Each call
/// goes to the real backend through a pointer.
pub struct AnyBackend(Box<dyn DynBackend>);

impl AnyBackend {
    pub(crate) fn new(backend: impl Backend) -> AnyBackend {
        AnyBackend(Box::new(backend))
    }

    /// This backend as a `B`, which must be either `AnyBackend` or the real type.
    pub(crate) fn downcast_mut<B: Backend>(&mut self) -> &mut B {
        let is_erased = TypeId::of::<B>() == TypeId::of::<AnyBackend>();
        let any: &mut dyn Any = if is_erased { self } else { &mut *self.0 };
        any.downcast_mut().expect("a reactor's type names its backend")
    }
}

/// Writes each method's three parts: its declaration in `DynBackend`, and the calls on either side of it.
macro_rules! forward {
    (
        shared { $(fn $get:ident($($a:ident: $A:ty),*) $(-> $R:ty)?;)* }
        exclusive { $(fn $set:ident($($b:ident: $B:ty),*) $(-> $S:ty)?;)* }
    ) => {
        /// [`Backend`] without its constant and its opaque future, which a trait object cannot have.
        trait DynBackend: Any {
            $(fn $get(&self, $($a: $A),*) $(-> $R)?;)*
            $(fn $set(&mut self, $($b: $B),*) $(-> $S)?;)*
            fn idle(&mut self, deadline: Option<Nanos>) -> Pin<Box<dyn Future<Output = ()>>>;
        }

        impl<T: Backend> DynBackend for T {
            $(fn $get(&self, $($a: $A),*) $(-> $R)? { Backend::$get(self, $($a),*) })*
            $(fn $set(&mut self, $($b: $B),*) $(-> $S)? { Backend::$set(self, $($b),*) })*
            fn idle(&mut self, deadline: Option<Nanos>) -> Pin<Box<dyn Future<Output = ()>>> {
                Box::pin(Backend::idle(self, deadline))
            }
        }

        // A method that is missing here would silently take the trait's default instead of the backend's.
        #[deny(clippy::missing_trait_methods)]
        impl Backend for AnyBackend {
            const NAME: &'static str = "any";

            $(fn $get(&self, $($a: $A),*) $(-> $R)? { self.0.$get($($a),*) })*
            $(fn $set(&mut self, $($b: $B),*) $(-> $S)? { self.0.$set($($b),*) })*
            fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<> {
                self.0.idle(deadline)
            }
        }
    };
}

forward! {
    shared {
        fn yield_core() -> bool;
        fn truncates_aside() -> bool;
        fn writes_aside() -> bool;
        fn may_overlap_commits() -> bool;
        fn in_flight() -> usize;
        fn wake() -> Arc<Wake>;
        fn now() -> Nanos;
        fn wall_ms() -> i64;
        fn free_bytes() -> Option<u64>;
        fn presence(path: &Path, file: Option<FileId>) -> Option<Presence>;
        fn share(file: FileId) -> Option<SharedFile>;
        fn holes(file: FileId) -> Vec<Range<u64>>;
        fn written_bytes(file: FileId) -> Option<u64>;
        fn has_other_links(path: &Path) -> bool;
        fn punch_hole(path: &Path, range: Range<u64>) -> io::Result<()>;
    }
    exclusive {
        fn submit(op: Op, tag: Tag);
        fn poll(out: &mut Vec<Completion>) -> usize;
        fn park(deadline: Option<Nanos>);
        fn hold(fd: BorrowedFd<'_>) -> io::Result<()>;
        fn register(region: &Arc<Region>);
        fn register_on_use(region: &Arc<Region>);
        fn prefault_aside(region: &Arc<Region>, bytes: Range<usize>);
        fn keep_commit_threads(count: usize);
        fn random() -> u64;
    }
}
