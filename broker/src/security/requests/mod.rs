//! The handlers of requests for logins, users and ACLs.

mod acls_create;
mod acls_delete;
mod acls_describe;
mod credentials_alter;
mod credentials_describe;
mod sasl_authenticate;
mod sasl_handshake;

pub(crate) use acls_create::create_acls;
pub(crate) use acls_delete::delete_acls;
pub(crate) use acls_describe::describe_acls;
pub(crate) use credentials_alter::alter_user_scram_credentials;
pub(crate) use credentials_describe::describe_user_scram_credentials;
pub(crate) use sasl_authenticate::sasl_authenticate;
pub(crate) use sasl_handshake::sasl_handshake;

use kafka_protocol::ResponseError;

use super::access::{Access, Operation, Resource};
use super::authority::Security;

use crate::refusal::Refusal;

/// Why a filter of DescribeAcls or DeleteAcls is invalid.
const UNKNOWN_FILTER: &str = "the filter has an unknown resource type, pattern type, operation or permission";

/// Checks a permission on the cluster, to which users, ACLs and quotas belong.
pub(crate) fn check_cluster(access: &Access, operation: Operation) -> Result<(), Refusal> {
    if access.allows(operation, Resource::Cluster) {
        return Ok(());
    }
    let reason = format!("{} lacks the {operation:?} permission on the cluster", access.principal().0);
    Err(Refusal::new(ResponseError::ClusterAuthorizationFailed, reason))
}

/// The same for ACLs, which may be switched off.
fn check_lists(security: &Security, access: &Access, operation: Operation) -> Result<(), Refusal> {
    if !security.config.authorization {
        let reason = "ACLs are disabled: security.authorization is off";
        return Err(Refusal::new(ResponseError::SecurityDisabled, reason));
    }
    check_cluster(access, operation)
}
