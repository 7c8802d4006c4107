//! The tagged fields with which Produce and Fetch responses name new leaders (KIP-951).

use std::collections::BTreeMap;

use bytes::BufMut;

use super::layout::Layout;
use super::response::EncodeError;

const ENDPOINTS_TAG: u8 = 0;

/// It must be empty for a version without these fields.
#[derive(Debug, Default)]
pub(crate) struct NewLeaders {
    /// The leader's id and epoch, by the position of the partition among all of the response.
    pub partitions: BTreeMap<usize, (i32, i32)>,
    /// The host, port and rack of each of those leaders.
    pub endpoints: BTreeMap<i32, (String, u16, Option<String>)>,
}

impl NewLeaders {
    /// Writes the tagged fields of a partition.
    pub(super) fn end_partition(
        &self,
        frame: &mut Layout,
        tag: u8,
        position: usize,
    ) -> Result<(), EncodeError> {
        let Some((id, epoch)) = self.partitions.get(&position) else {
            frame.no_tags();
            return Ok(());
        };
        frame.one_tag(tag, |field| {
            field.out.put_i32(*id);
            field.out.put_i32(*epoch);
            field.no_tags();
            Ok(())
        })
    }

    /// Writes the tagged fields of the response.
    pub(super) fn end_response(&self, frame: &mut Layout) -> Result<(), EncodeError> {
        if self.endpoints.is_empty() {
            frame.no_tags();
            return Ok(());
        }
        frame.one_tag(ENDPOINTS_TAG, |field| {
            field.count(self.endpoints.len());
            for (id, (host, port, rack)) in &self.endpoints {
                field.out.put_i32(*id);
                field.text(host)?;
                field.out.put_i32((*port).into());
                field.text_or_null(rack.as_deref())?;
                field.no_tags();
            }
            Ok(())
        })
    }
}
