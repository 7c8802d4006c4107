//! Authorizes a client's operations.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::acl::{Action, Lists, ResourceKind, UnusedOperation};
use crate::metadata::Journal;
use crate::refusal::Refusal;
use crate::session::Principal;

/// An operation, as Kafka's ACLs name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Read records or use a group.
    Read,
    /// Append records.
    Write,
    /// Make a topic.
    Create,
    /// Delete a topic, records or a group.
    Delete,
    /// Change a topic, users or ACLs.
    Alter,
    /// See that it exists.
    Describe,
    /// See settings.
    DescribeConfigs,
    /// Change settings.
    AlterConfigs,
    /// Get a producer id without the right to write to any topic; asked of the cluster.
    IdempotentWrite,
}

impl Operation {
    /// Whether an ACL that allows this allows `other` too. One that denies this denies nothing else.
    #[must_use]
    pub fn implies(self, other: Operation) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        self == other
            || (other == Describe && matches!(self, Read | Write | Delete | Alter))
            || (other == DescribeConfigs && self == AlterConfigs)
    }
}

/// The target of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    /// A topic.
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
    /// The cluster.
    Cluster,
    /// The transactions of a producer, by its `transactional.id`.
    TransactionalId(&'a str),
}

/// What one client may do, from where he is. It follows the ACLs: a change of them counts for
/// the next question.
#[derive(Clone)]
pub struct Access {
    principal: Principal,
    host: IpAddr,
    /// None: he may do everything.
    lists: Option<Arc<Lists>>,
}

impl Access {
    /// Everything, for a broker without ACLs.
    #[must_use]
    pub fn everything(principal: Principal) -> Access {
        Access { principal, host: IpAddr::from([0; 4]), lists: None }
    }

    /// A client that no ACL names.
    #[cfg(test)]
    pub(crate) fn nothing(principal: Principal) -> Access {
        Access::listed(principal, IpAddr::from([127, 0, 0, 1]), Arc::default())
    }

    /// What the lists say.
    pub(super) fn listed(principal: Principal, host: IpAddr, lists: Arc<Lists>) -> Access {
        // A client with IPv4 on a socket that takes both is in the lists by his IPv4 address.
        Access { principal, host: host.to_canonical(), lists: Some(lists) }
    }

    /// Brings the ACLs up to date, if any apply to the client. An admin request's change is authorized after
    /// this, because a node that lags may not know yet that a permission was revoked.
    pub(crate) async fn refresh(&self, metadata: &Journal) -> Result<(), Refusal> {
        if self.lists.is_some() {
            metadata.sync().await?;
        }
        Ok(())
    }

    /// The client's principal.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Whether he may.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let (kind, name) = ResourceKind::of(resource);
        let Some(lists) = &self.lists else { return true };
        lists.read().allows(&self.principal.0, self.host, operation, kind, name)
    }

    /// Whether the client has ClusterAction on the cluster. It is only reported, as an authorized operation.
    pub(crate) fn allows_cluster_action(&self) -> bool {
        let (kind, name) = ResourceKind::of(Resource::Cluster);
        let Some(lists) = &self.lists else { return true };
        let action = Action::Unused(UnusedOperation::ClusterAction);
        lists.read().allows(&self.principal.0, self.host, action, kind, name)
    }

    /// Whether there can be a topic that he may do this to. A producer asks for an id before it names a
    /// topic, and gets one if it may write to any (KIP-679).
    #[must_use]
    pub fn allows_for_any_topic(&self, operation: Operation) -> bool {
        let Some(lists) = &self.lists else { return true };
        lists.read().allows_any(&self.principal.0, self.host, operation, ResourceKind::Topic)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let everything = self.lists.is_none();
        to.debug_struct("Access")
            .field("principal", &self.principal)
            .field("everything", &everything)
            .finish()
    }
}
