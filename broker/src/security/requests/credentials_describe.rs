//! DescribeUserScramCredentials: which users there are, and how they may log in (KIP-554).

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use kafka_protocol::protocol::StrBytes;

use super::check_cluster;
use crate::refusal::Refusal;
use crate::security::access::{Access, Operation};
use crate::security::authority::Security;
use crate::security::hash::Hash;
use crate::security::users::User;

/// Gives mechanisms and iterations of the users asked for, or of all. Never a salt or a key.
#[must_use]
pub(crate) fn describe_user_scram_credentials(
    security: &Security,
    access: &Access,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default();
    if let Err((code, message)) = check_cluster(access, Operation::Describe).map_err(Refusal::into_parts) {
        return response.with_error_code(code).with_error_message(message);
    }
    let users = security.users();
    let mut asked: BTreeMap<&str, usize> = BTreeMap::new();
    for user in request.users.iter().flatten() {
        *asked.entry(&user.name).or_default() += 1;
    }
    if asked.is_empty() {
        asked = users.names.keys().map(|name| (name.as_str(), 1)).collect();
    }
    let results = asked.into_iter().map(|(name, times)| {
        let result = DescribeUserScramCredentialsResult::default();
        let result = result.with_user(StrBytes::from_string(name.to_owned()));
        let (code, message) = match users.names.get(name) {
            _ if times > 1 => Refusal::new(
                ResponseError::DuplicateResource,
                "the user appears more than once in the request",
            )
            .into_parts(),
            Some(user) => return result.with_credential_infos(credentials(user)),
            None => Refusal::new(ResponseError::ResourceNotFound, "the user does not exist").into_parts(),
        };
        result.with_error_code(code).with_error_message(message)
    });
    response.with_results(results.collect())
}

fn credentials(user: &User) -> Vec<CredentialInfo> {
    let credential = |hash: Hash| {
        let iterations = i32::try_from(user.get(hash)?.iterations).unwrap_or(i32::MAX);
        Some(CredentialInfo::default().with_mechanism(hash.code()).with_iterations(iterations))
    };
    Hash::ALL.into_iter().filter_map(credential).collect()
}
