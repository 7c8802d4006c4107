//! CreateAcls: new lines for the access lists.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};

use super::{DONE, Refusal, check_lists, refusal, unstored};
use crate::security::access::{Access, Operation};
use crate::security::acl::{
    Action, Coded, ENTRIES_MAX, Entry, EntryError, Matching, Permission, ResourceKind,
};
use crate::security::authority::{Edit, Security};

/// Adds lines; one that is there already is well. Each has its own result.
pub async fn create_acls(
    security: &Arc<Security>,
    access: &Access,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let count = request.creations.len();
    let results = match check_lists(security, access, Operation::Alter) {
        Ok(()) => {
            let created = security.change(move |security| create(security, &request.creations)).await;
            created.unwrap_or_else(|error| vec![unstored(&error); count])
        }
        Err(refusal) => vec![refusal; count],
    };
    let result =
        |(code, message)| AclCreationResult::default().with_error_code(code).with_error_message(message);
    CreateAclsResponse::default().with_results(results.into_iter().map(result).collect())
}

fn create(security: &Security, creations: &[AclCreation]) -> (Vec<Edit>, Vec<Refusal>) {
    let lists = security.lists().read();
    let mut added = BTreeSet::new();
    let results = creations.iter().map(|creation| {
        let entry = match entry(creation) {
            Ok(entry) => entry,
            Err(error) => return refusal(ResponseError::InvalidRequest, error),
        };
        if !lists.contains(&entry) {
            if lists.entries().len() + added.len() >= ENTRIES_MAX {
                let reason = format!("the limit of {ENTRIES_MAX} ACLs is reached: use prefixed patterns");
                return refusal(ResponseError::PolicyViolation, reason);
            }
            added.insert(entry);
        }
        DONE
    });
    let results = results.collect();
    (added.into_iter().map(Edit::Add).collect(), results)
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
