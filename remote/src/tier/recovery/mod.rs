//! Operations that need only the object store: verifying its contents, and rebuilding a log from them.

pub(crate) mod inspect;
pub(crate) mod recover;
