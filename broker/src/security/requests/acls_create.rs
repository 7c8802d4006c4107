//! CreateAcls.

use std::sync::Arc;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use super::check_lists;
use crate::refusal::{Refusal, outcome};
use crate::security::access::{Access, Operation};
use crate::security::acl::{Action, Coded, Entry, EntryError, Matching, Permission, ResourceKind};
use crate::security::authority::Security;
use crate::security::commands::CreateAcls;

/// Adds ACLs, each with its own result. Adding an existing one succeeds.
pub(crate) async fn create_acls(
    security: &Arc<Security>,
    access: &Access,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let allowed =
        access.refresh(&security.journal).await.and(check_lists(security, access, Operation::Alter));
    let entries = request.creations.iter().map(|creation| {
        allowed.clone()?;
        entry(creation).map_err(|error| Refusal::invalid(error.to_string()))
    });
    let results = security.journal.execute_each(entries.collect(), CreateAcls).await;
    let result =
        |(code, message)| AclCreationResult::default().with_error_code(code).with_error_message(message);
    CreateAclsResponse::default().with_results(results.into_iter().map(outcome).map(result).collect())
}

fn entry(creation: &AclCreation) -> Result<Entry, EntryError> {
    let entry = Entry {
        kind: ResourceKind::of_code(creation.resource_type)?,
        matching: Matching::of_code(creation.resource_pattern_type)?,
        name: creation.resource_name.to_string(),
        principal: creation.principal.to_string(),
        host: Entry::host(&creation.host)?,
        operation: Option::<Action>::of_code(creation.operation)?,
        permission: Permission::of_code(creation.permission_type)?,
    };
    entry.validate()
}
