//! What clients ask of groups: one file per kind of request. The request comes as decoded, the response is
//! ready for the same version.

mod again;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod delete_groups;
mod describe_groups;
mod find_coordinator;
mod heartbeat;
mod join_group;
mod leave_group;
mod list_groups;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod outcome;
mod sync_group;
mod txn_offset_commit;

pub(crate) use again::sync_again;
pub(crate) use find_coordinator::find_coordinator;
pub(crate) use join_group::join_refused;

#[cfg(test)]
mod tests;
