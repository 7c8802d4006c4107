//! DeleteAcls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{UNKNOWN_FILTER, check_lists};
use crate::refusal::Refusal;
use crate::security::access::{Access, Operation};
use crate::security::acl::{Coded, Entry, Filter};
use crate::security::authority::Security;
use crate::security::commands::DeleteAcls;

/// Limits the work of a request, because each filter scans all ACLs.
const FILTERS_MAX: usize = 1000;

/// Deletes the ACLs that each filter matches, and returns them.
pub(crate) async fn delete_acls(
    security: &Arc<Security>,
    access: &Access,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let results = delete(security, access, &request.filters).await;
    let results = results.unwrap_or_else(|refusal| vec![Err(refusal); request.filters.len()]);
    let results = results.into_iter().map(|result| match result {
        Ok(deleted) => {
            DeleteAclsFilterResult::default().with_matching_acls(deleted.iter().map(matching).collect())
        }
        Err(refusal) => DeleteAclsFilterResult::default()
            .with_error_code(refusal.code())
            .with_error_message(refusal.message()),
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

/// The ACLs that one filter has matched.
type Matches = Result<Vec<Entry>, Refusal>;

/// Matching reads every ACL for every filter, which would hold up the controller. This broker therefore
/// catches up with the metadata log and matches them itself.
async fn delete(
    security: &Security,
    access: &Access,
    filters: &[DeleteAclsFilter],
) -> Result<Vec<Matches>, Refusal> {
    security.journal.sync().await?;
    check_lists(security, access, Operation::Alter)?;
    if filters.len() > FILTERS_MAX {
        let why = format!("the request has {} filters; the limit is {FILTERS_MAX}", filters.len());
        return Err(Refusal::invalid(why));
    }
    let (mut results, mut matched) = (Vec::new(), BTreeSet::new());
    for filter in filters.iter().map(read) {
        let matches: Matches = match filter.is_known() {
            true => Ok(security.lists().read().entries().filter(|it| filter.picks(it)).cloned().collect()),
            false => Err(Refusal::invalid(UNKNOWN_FILTER)),
        };
        matched.extend(matches.iter().flatten().cloned());
        results.push(matches);
        tokio::task::yield_now().await;
    }
    let deletions =
        security.journal.execute_each(matched.iter().cloned().map(Ok).collect(), DeleteAcls).await;
    let failed =
        BTreeMap::from_iter(matched.iter().zip(deletions).filter_map(|(entry, it)| Some((entry, it.err()?))));
    let unless_failed = |matches: Matches| match matches.iter().flatten().find_map(|entry| failed.get(entry))
    {
        Some(refusal) => Err(refusal.clone()),
        None => matches,
    };
    Ok(results.into_iter().map(unless_failed).collect())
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
