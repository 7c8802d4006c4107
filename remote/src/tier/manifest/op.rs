//! The changes of the root. Format 1 has only those of [`Change`].

use std::ops::Range;

use thalweg::detail::FileNumber;
use thalweg::internal::segment::Run;

use super::edit::{Change, object_name};
use super::page::{PageMeta, PagedRun, page_name};

/// An object that nothing refers to, until it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Garbage {
    pub bytes: u64,
    pub is_page: bool,
}

impl Garbage {
    pub(crate) fn name(self, file: FileNumber) -> String {
        if self.is_page { page_name(file) } else { object_name(file) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Change(Change),
    /// Notes that an object holds runs that no partition refers to.
    Dirty(FileNumber),
    /// Replaces the runs and pages that `summary` covers with a new page.
    PageOut {
        partition: u32,
        page: PageMeta,
        summary: Run,
    },
    /// Moves a page's runs from its `first` on back to the root. `rest` is the summary of the runs that stay.
    PageIn {
        page: FileNumber,
        first: u32,
        runs: Vec<PagedRun>,
        rest: Option<Run>,
    },
    /// Refuses these file numbers from now on. What a listing has `found` becomes garbage, unless something
    /// may refer to it.
    Settle {
        ranges: Vec<Range<u64>>,
        found: Vec<(FileNumber, Garbage)>,
    },
    /// Forgets garbage that has been deleted.
    Deleted(Vec<FileNumber>),
    /// Saves the scrub's position: a run of a page, or else a file number among the root's objects.
    Scrubbed {
        page: Option<FileNumber>,
        next: u64,
    },
}

impl From<Change> for Op {
    fn from(change: Change) -> Op {
        Op::Change(change)
    }
}
