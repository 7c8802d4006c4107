//! Where a shard keeps its state, which it lends to callers while it sleeps.

use std::cell::{Ref, RefCell, RefMut};

use crate::state::State;

const LENT: &str = "a shard takes its state back before it turns";

/// A `RefCell` whose content can leave the shard's thread between two turns.
pub(crate) struct StateCell(RefCell<Option<Box<State>>>);

impl StateCell {
    pub(crate) fn new(state: State) -> StateCell {
        StateCell(RefCell::new(Some(Box::new(state))))
    }

    pub(crate) fn borrow(&self) -> Ref<'_, State> {
        Ref::map(self.0.borrow(), |state| state.as_deref().expect(LENT))
    }

    pub(crate) fn borrow_mut(&self) -> RefMut<'_, State> {
        RefMut::map(self.0.borrow_mut(), |state| state.as_deref_mut().expect(LENT))
    }

    pub(crate) fn lend(&self) -> Box<State> {
        self.0.take().expect(LENT)
    }

    pub(crate) fn restore(&self, state: Box<State>) {
        assert!(self.0.replace(Some(state)).is_none(), "a shard has one state");
    }
}
