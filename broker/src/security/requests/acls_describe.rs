//! DescribeAcls.

use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{UNKNOWN_FILTER, check_lists};
use crate::refusal::Refusal;
use crate::security::access::{Access, Operation};
use crate::security::acl::{Coded, Entry, Filter};
use crate::security::authority::Security;

/// Returns the ACLs that a filter matches, grouped by resource.
#[must_use]
pub(crate) fn describe_acls(
    security: &Security,
    access: &Access,
    request: &DescribeAclsRequest,
) -> DescribeAclsResponse {
    let filter = Filter {
        kind: request.resource_type_filter,
        name: request.resource_name_filter.as_deref().map(str::to_owned),
        matching: request.pattern_type_filter,
        principal: request.principal_filter.as_deref().map(str::to_owned),
        host: request.host_filter.as_deref().map(str::to_owned),
        operation: request.operation,
        permission: request.permission_type,
    };
    let response = DescribeAclsResponse::default();
    let checked = check_lists(security, access, Operation::Describe).and_then(|()| match filter.is_known() {
        true => Ok(()),
        false => Err(Refusal::invalid(UNKNOWN_FILTER)),
    });
    if let Err((code, message)) = checked.map_err(Refusal::into_parts) {
        return response.with_error_code(code).with_error_message(message);
    }
    let lists = security.lists().read();
    let picked: Vec<&Entry> = lists.entries().filter(|entry| filter.picks(entry)).collect();
    let resources = picked.chunk_by(|a, b| pattern(a) == pattern(b)).map(resource);
    response.with_resources(resources.collect())
}

fn pattern(entry: &Entry) -> impl PartialEq + '_ {
    (entry.kind, entry.matching, &entry.name)
}

/// Describes the ACLs of one resource. There must be at least one.
fn resource(entries: &[&Entry]) -> DescribeAclsResource {
    let acls = entries.iter().map(|entry| {
        AclDescription::default()
            .with_principal(StrBytes::from_string(entry.principal.clone()))
            .with_host(StrBytes::from_string(entry.host_text()))
            .with_operation(entry.operation.code())
            .with_permission_type(entry.permission.code())
    });
    DescribeAclsResource::default()
        .with_resource_type(entries[0].kind.code())
        .with_resource_name(StrBytes::from_string(entries[0].name.clone()))
        .with_pattern_type(entries[0].matching.code())
        .with_acls(acls.collect())
}
