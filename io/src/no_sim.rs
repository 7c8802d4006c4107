//! Takes the place of the simulation without the feature `sim`, so that its callers need no `cfg`.

#![allow(missing_docs, reason = "the simulation's own `Process` documents the methods")]

use std::rc::Rc;

/// A simulated process. This build has none, so the compiler removes the branches that would use one.
pub enum Process {}

impl Process {
    #[inline]
    pub fn current() -> Option<Rc<Process>> {
        None
    }

    pub fn service<T>() -> Option<Rc<T>> {
        None
    }

    pub fn block(&self) {}

    pub fn join_shards(&self, _id: u128) {}

    pub(crate) fn read_file(&self, _name: &str) -> Option<Vec<u8>> {
        match *self {}
    }

    pub(crate) fn replace_file(&self, _name: &str, _bytes: &[u8]) {}
}
