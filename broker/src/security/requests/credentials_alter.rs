//! AlterUserScramCredentials: creates and deletes users, and changes their passwords (KIP-554).

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};

use super::check_cluster;
use crate::refusal::{Refusal, outcome};
use crate::security::access::{Access, Operation};
use crate::security::authority::Security;
use crate::security::commands::{AlterUsers, CredentialEdits};
use crate::security::credential::{Credential, ITERATIONS_MAX, ITERATIONS_MIN, SALT_BYTES_MAX};
use crate::security::hash::Hash;
use crate::session::is_user_name;

/// Changes credentials. Clients send passwords salted and hashed, so the broker never sees them. The changes
/// to one user are atomic, and have one result.
pub(crate) async fn alter_user_scram_credentials(
    security: &Arc<Security>,
    access: &Access,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let allowed = access.refresh(&security.journal).await.and(check_cluster(access, Operation::Alter));
    let deletions = request.deletions.iter().map(|it| (&it.name, it.mechanism, None));
    let upsertions = request.upsertions.iter().map(|it| (&it.name, it.mechanism, Some(it)));
    let mut users = BTreeMap::new();
    for (name, mechanism, upsertion) in deletions.chain(upsertions) {
        let edits =
            users.remove(name).unwrap_or_else(|| allowed.clone().and(check_name(name)).map(|()| Vec::new()));
        users.insert(name, edits.and_then(|edits| add(edits, mechanism, upsertion)));
    }
    let names = Vec::from_iter(users.keys().copied());
    let users = users.into_iter().map(|(name, edits)| Ok((name.to_string(), edits?))).collect();
    let results = security.journal.execute_each(users, AlterUsers).await.into_iter().map(outcome);
    let results = names.into_iter().zip(results).map(|(name, (code, message))| {
        let result = AlterUserScramCredentialsResult::default().with_user(name.clone());
        result.with_error_code(code).with_error_message(message)
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let why = "a user name must have 1 to 255 bytes and no control characters";
    if is_user_name(name) { Ok(()) } else { Err(Refusal::new(ResponseError::UnacceptableCredential, why)) }
}

/// Adds an upsertion to a user's edits, or without one a deletion.
fn add(
    mut edits: CredentialEdits,
    mechanism: i8,
    upsertion: Option<&ScramCredentialUpsertion>,
) -> Result<CredentialEdits, Refusal> {
    let Some(hash) = Hash::of_code(mechanism) else {
        let why = format!("unknown mechanism {mechanism}: use 1 (SCRAM-SHA-256) or 2 (SCRAM-SHA-512)");
        return Err(Refusal::new(ResponseError::UnsupportedSaslMechanism, why));
    };
    if edits.iter().any(|(edited, _)| *edited == hash) {
        let why = "the same credential is changed twice in one request";
        return Err(Refusal::new(ResponseError::DuplicateResource, why));
    }
    edits.push((hash, upsertion.map(|it| credential(it, hash)).transpose()?));
    Ok(edits)
}

fn credential(upsertion: &ScramCredentialUpsertion, hash: Hash) -> Result<Credential, Refusal> {
    let refused = |reason: String| Err(Refusal::new(ResponseError::UnacceptableCredential, reason));
    let (salt, salted) = (&upsertion.salt, &upsertion.salted_password);
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
        let given = upsertion.iterations;
        return refused(format!(
            "the iteration count must be {ITERATIONS_MIN} to {ITERATIONS_MAX}, not {given}"
        ));
    }
    if salt.is_empty() || salt.len() > SALT_BYTES_MAX {
        return refused(format!("the salt must be 1 to {SALT_BYTES_MAX} B, not {} B", salt.len()));
    }
    if salted.len() != hash.bytes() {
        return refused(format!(
            "the salted password has {} B, but must have {} B",
            salted.len(),
            hash.bytes()
        ));
    }
    Ok(Credential::of_salted(hash, salted, salt.to_vec(), iterations))
}
