//! AlterUserScramCredentials: users come, go, and get other passwords (KIP-554).

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use kafka_protocol::protocol::StrBytes;

use super::{DONE, Refusal, check_cluster, refusal, unstored};
use crate::security::access::{Access, Operation};
use crate::security::authority::{Edit, Security};
use crate::security::credential::{Credential, ITERATIONS_MAX, ITERATIONS_MIN, SALT_BYTES_MAX};
use crate::security::hash::Hash;
use crate::security::users::{USERS_MAX, User, Users};
use crate::session::is_user_name;

/// Changes credentials. Clients send passwords salted and hashed, so the broker never sees them. What is
/// asked for one user happens whole or not at all, and has one result.
pub async fn alter_user_scram_credentials(
    security: &Arc<Security>,
    access: &Access,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let names = request.deletions.iter().map(|deletion| &deletion.name);
    let names = names.chain(request.upsertions.iter().map(|upsertion| &upsertion.name));
    let names: Vec<StrBytes> = names.cloned().collect();
    let refused =
        |refusal: Refusal| names.into_iter().map(|name| (name.to_string(), refusal.clone())).collect();
    let results: BTreeMap<String, Refusal> = match check_cluster(access, Operation::Alter) {
        Ok(()) => {
            let altered = security.change(move |security| alter(&security.users(), &request)).await;
            altered.unwrap_or_else(|error| refused(unstored(&error)))
        }
        Err(refusal) => refused(refusal),
    };
    let results = results.into_iter().map(|(name, (code, message))| {
        let result = AlterUserScramCredentialsResult::default().with_user(StrBytes::from_string(name));
        result.with_error_code(code).with_error_message(message)
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// A user as he will be, and which of his credentials were changed.
type Altered = Result<(User, Vec<Hash>), Refusal>;

fn alter(
    users: &Users,
    request: &AlterUserScramCredentialsRequest,
) -> (Vec<Edit>, BTreeMap<String, Refusal>) {
    let mut altered: BTreeMap<String, Altered> = BTreeMap::new();
    let mut new = 0;
    let mut change =
        |name: &str, mechanism, credential: &dyn Fn(Hash) -> Result<Option<Credential>, Refusal>| {
            let before = altered.remove(name).unwrap_or_else(|| match users.names.get(name) {
                Some(user) => Ok((user.clone(), Vec::new())),
                None => {
                    new += 1;
                    named(users.names.len() + new, name)
                }
            });
            let after = before.and_then(|altered| set(altered, mechanism, credential));
            altered.insert(name.to_owned(), after);
        };
    for deletion in &request.deletions {
        change(&deletion.name, deletion.mechanism, &|_| Ok(None));
    }
    for upsertion in &request.upsertions {
        change(&upsertion.name, upsertion.mechanism, &|hash| credential(upsertion, hash).map(Some));
    }
    let (mut edits, mut results) = (Vec::new(), BTreeMap::new());
    for (name, altered) in altered {
        let result = altered.map(|(user, _)| edits.push(Edit::User(name.clone(), user)));
        results.insert(name, result.err().unwrap_or(DONE));
    }
    (edits, results)
}

/// A user that is not there yet, the `count`th.
fn named(count: usize, name: &str) -> Altered {
    if !is_user_name(name) {
        let reason = "a user name must have 1 to 255 bytes and no control characters";
        return Err(refusal(ResponseError::UnacceptableCredential, reason));
    }
    if count > USERS_MAX {
        return Err(refusal(
            ResponseError::PolicyViolation,
            format!("the limit of {USERS_MAX} users is reached: delete unused users"),
        ));
    }
    Ok((User::default(), Vec::new()))
}

fn set(
    (mut user, mut changed): (User, Vec<Hash>),
    mechanism: i8,
    credential: &dyn Fn(Hash) -> Result<Option<Credential>, Refusal>,
) -> Altered {
    let Some(hash) = Hash::of_code(mechanism) else {
        let reason = format!("unknown mechanism {mechanism}: use 1 (SCRAM-SHA-256) or 2 (SCRAM-SHA-512)");
        return Err(refusal(ResponseError::UnsupportedSaslMechanism, reason));
    };
    if changed.contains(&hash) {
        let reason = "the same credential is changed twice in one request";
        return Err(refusal(ResponseError::DuplicateResource, reason));
    }
    let credential = credential(hash)?;
    let deletes = credential.is_none();
    if user.set(hash, credential).is_none() && deletes {
        return Err(refusal(ResponseError::ResourceNotFound, "the credential to delete does not exist"));
    }
    changed.push(hash);
    Ok((user, changed))
}

fn credential(upsertion: &ScramCredentialUpsertion, hash: Hash) -> Result<Credential, Refusal> {
    let refused = |reason: String| Err(refusal(ResponseError::UnacceptableCredential, reason));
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
