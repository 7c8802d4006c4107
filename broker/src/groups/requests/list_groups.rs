//! ListGroups, versions 0 to 5.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{GroupId, ListGroupsRequest, ListGroupsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::groups::Groups;
use crate::security::{Access, Operation, Resource};

/// Whether a filter of states or types selects `name`. An empty filter selects everything.
fn selects(filter: &[StrBytes], name: &str) -> bool {
    filter.is_empty() || filter.iter().any(|each| each.trim().eq_ignore_ascii_case(name))
}

impl Groups {
    /// Lists the groups that the client may know of, also those that only ever committed offsets. Version 4
    /// filters by state (KIP-518), version 5 also by type (KIP-848).
    #[must_use]
    pub(crate) fn list_groups(&self, access: &Access, request: &ListGroupsRequest) -> ListGroupsResponse {
        if self.shared.is_loading() {
            return ListGroupsResponse::default()
                .with_error_code(ResponseError::CoordinatorLoadInProgress.code());
        }
        let all = access.would_allow(Operation::Describe, Resource::Cluster);
        let visible = |group: &str| all || access.would_allow(Operation::Describe, Resource::Group(group));
        let groups = self.shared.all().into_iter().filter(|entry| visible(&entry.id)).filter_map(|entry| {
            let kept = entry.lock();
            let (state, kind) = (kept.group.state_name(), kept.group.type_name());
            let is_selected = selects(&request.states_filter, state) && selects(&request.types_filter, kind);
            (kept.is_listed() && is_selected).then(|| {
                ListedGroup::default()
                    .with_group_id(GroupId(StrBytes::from_string(entry.id.to_string())))
                    .with_protocol_type(kept.group.protocol_type().cloned().unwrap_or_default())
                    .with_group_state(StrBytes::from_static_str(state))
                    .with_group_type(StrBytes::from_static_str(kind))
            })
        });
        ListGroupsResponse::default().with_groups(groups.collect())
    }
}
