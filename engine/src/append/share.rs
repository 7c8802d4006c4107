//! Copies commit groups to the ring that readers in other processes follow.

use thalweg_io::Backend;
use thalweg_io::shared::RingWriter;

use crate::append::committer::Committer;
use crate::append::formed::Formed;
use crate::wal::group::{GROUP_HEADER_BYTES, GroupHeader};

impl<B: Backend> Committer<B> {
    /// The ring starts with the next group. Readers take the earlier ones from the files, once those are
    /// durable.
    pub(crate) fn start_sharing(&mut self, ring: RingWriter) {
        let ring = self.shared.insert(ring);
        ring.set_generation(self.core.metrics.borrow().files_recycled);
        match self.in_flight.back_mut().map(|flight| &mut flight.formed).or(self.durable.back_mut()) {
            Some(last) => last.shared_end = Some(0),
            None => ring.commit(0, self.core.state().wal.durable.0),
        }
    }

    /// Closes the ring of a halted shard, so that its readers do not wait for ever.
    pub(crate) fn stop_sharing_if_halted(&mut self) {
        self.shared.take_if(|_| self.core.state().halted.is_some());
    }

    /// Copies the batches of a group that is about to be written.
    pub(super) fn share(&mut self, group: &[u8], formed: &mut Formed) {
        let Some(ring) = &mut self.shared else { return };
        let len = GroupHeader::read(group).expect("the group was just built").len as usize;
        // A recycled file is written to before it can become a segment again, so readers know in time.
        ring.set_generation(self.core.metrics.borrow().files_recycled);
        formed.shared_end = Some(ring.write(&group[GROUP_HEADER_BYTES..len.next_multiple_of(8)]));
    }

    pub(super) fn publish_shared(&mut self, formed: &Formed) {
        if let Some((ring, end)) = self.shared.as_mut().zip(formed.shared_end) {
            ring.commit(end, formed.number.0);
        }
    }
}
