//! DeleteAcls: lines that go from the access lists.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{UNKNOWN_FILTER, check_lists, refusal, unstored};
use crate::security::access::{Access, Operation};
use crate::security::acl::{Coded, Entry, Filter};
use crate::security::authority::{Edit, Security};

/// Most filters of one request: each reads all lines.
const FILTERS_MAX: usize = 1000;

/// Removes the lines that each filter picks, and tells which they were.
pub async fn delete_acls(
    security: &Arc<Security>,
    access: &Access,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let count = request.filters.len();
    let refused = |(code, message)| {
        let result = DeleteAclsFilterResult::default().with_error_code(code).with_error_message(message);
        vec![result; count]
    };
    let checked = check_lists(security, access, Operation::Alter).and_then(|()| match count {
        0..=FILTERS_MAX => Ok(()),
        _ => Err(refusal(
            ResponseError::InvalidRequest,
            format!("the request has {count} filters; the limit is {FILTERS_MAX}"),
        )),
    });
    let results = match checked {
        Ok(()) => {
            let deleted = security.change(move |security| delete(security, &request.filters)).await;
            deleted.unwrap_or_else(|error| refused(unstored(&error)))
        }
        Err(refusal) => refused(refusal),
    };
    DeleteAclsResponse::default().with_filter_results(results)
}

fn delete(security: &Security, filters: &[DeleteAclsFilter]) -> (Vec<Edit>, Vec<DeleteAclsFilterResult>) {
    let lists = security.lists().read();
    let mut removed = BTreeSet::new();
    let results = filters.iter().map(|filter| {
        let filter = read(filter);
        let result = DeleteAclsFilterResult::default();
        if !filter.is_known() {
            let reason = UNKNOWN_FILTER;
            let (code, message) = refusal(ResponseError::InvalidRequest, reason);
            return result.with_error_code(code).with_error_message(message);
        }
        let picked: Vec<&Entry> = lists.entries().filter(|entry| filter.picks(entry)).collect();
        removed.extend(picked.iter().copied());
        result.with_matching_acls(picked.into_iter().map(matching).collect())
    });
    let results = results.collect();
    (removed.into_iter().cloned().map(Edit::Remove).collect(), results)
}

fn read(filter: &DeleteAclsFilter) -> Filter {
    Filter {
        kind: filter.resource_type_filter,
        name: filter.resource_name_filter.as_deref().map(str::to_owned),
        matching: filter.pattern_type_filter,
        principal: filter.principal_filter.as_deref().map(str::to_owned),
        host: filter.host_filter.as_deref().map(str::to_owned),
        operation: filter.operation,
        permission: filter.permission_type,
    }
}

fn matching(entry: &Entry) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_resource_type(entry.kind.code())
        .with_resource_name(StrBytes::from_string(entry.name.clone()))
        .with_pattern_type(entry.matching.code())
        .with_principal(StrBytes::from_string(entry.principal.clone()))
        .with_host(StrBytes::from_string(entry.host_text()))
        .with_operation(entry.operation.code())
        .with_permission_type(entry.permission.code())
}
