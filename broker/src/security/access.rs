//! Authorizes a client's operations.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::acl::{Action, Lists, ResourceKind, UnusedOperation};
use super::denials::DenialLog;
use crate::metadata::Journal;
use crate::refusal::Refusal;
use crate::session::{Identity, Principal};

/// An operation, as Kafka's ACLs name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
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
    pub(crate) fn implies(self, other: Operation) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        self == other
            || (other == Describe && matches!(self, Read | Write | Delete | Alter))
            || (other == DescribeConfigs && self == AlterConfigs)
    }
}

/// The target of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Resource<'a> {
    /// A topic.
    Topic(&'a str),
    /// A consumer group.
    Group(&'a str),
    /// The cluster.
    Cluster,
    /// The transactions of a producer, by its `transactional.id`.
    TransactionalId(&'a str),
}

/// What the clients that are subject to ACLs share.
#[derive(Default)]
pub(super) struct Authorizer {
    pub(super) lists: Lists,
    denials: DenialLog,
}

/// What one client may do from its host. A change of the ACLs applies to the next check.
#[derive(Clone)]
pub(crate) struct Access {
    identity: Identity,
    host: IpAddr,
    /// `None` allows everything.
    authorizer: Option<Arc<Authorizer>>,
}

impl Access {
    /// Allows everything, as a broker without ACLs does.
    #[cfg(test)]
    pub(crate) fn everything(principal: Principal) -> Access {
        Access::new(principal.into(), IpAddr::from([0; 4]), None)
    }

    /// A client that no ACL names.
    #[cfg(test)]
    pub(crate) fn nothing(principal: Principal) -> Access {
        Access::new(principal.into(), IpAddr::from([127, 0, 0, 1]), Some(Arc::default()))
    }

    pub(super) fn new(identity: Identity, host: IpAddr, authorizer: Option<Arc<Authorizer>>) -> Access {
        // ACLs name an IPv4 client by that address, also on a dual-stack socket.
        Access { identity, host: host.to_canonical(), authorizer }
    }

    /// Brings the ACLs up to date, if any apply to the client. An admin request's change is authorized after
    /// this, because a node that lags may not know yet that a permission was revoked.
    pub(crate) async fn refresh(&self, metadata: &Journal) -> Result<(), Refusal> {
        if self.authorizer.is_some() {
            metadata.sync().await?;
        }
        Ok(())
    }

    /// The client's principal.
    #[must_use]
    pub(crate) fn principal(&self) -> &Principal {
        &self.identity.principal
    }

    /// Authorizes an operation that the client has requested, and logs a denial.
    #[must_use]
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_allowed = self.would_allow(operation, resource);
        if !is_allowed && let Some(authorizer) = &self.authorizer {
            authorizer.denials.record(self.principal(), self.host, operation, resource);
        }
        is_allowed
    }

    /// As [`allows`](Self::allows), but logs nothing. It is for checks that refuse no request: to filter a
    /// listing, to report permissions, or to try the first of two that suffice.
    pub(crate) fn would_allow(&self, operation: impl Into<Action>, resource: Resource<'_>) -> bool {
        let (kind, name) = ResourceKind::of(resource);
        let Some(authorizer) = &self.authorizer else { return true };
        authorizer.lists.read().allows(&self.identity, self.host, operation, kind, name)
    }

    /// Whether the client has ClusterAction on the cluster. It is only reported, as an authorized operation.
    pub(crate) fn allows_cluster_action(&self) -> bool {
        self.would_allow(Action::Unused(UnusedOperation::ClusterAction), Resource::Cluster)
    }

    /// Whether the operation is allowed on some topic name. A producer asks for an id before it names a
    /// topic, and gets one if it may write to any (KIP-679).
    #[must_use]
    pub(crate) fn allows_for_any_topic(&self, operation: Operation) -> bool {
        let Some(authorizer) = &self.authorizer else { return true };
        authorizer.lists.read().allows_any(&self.identity, self.host, operation, ResourceKind::Topic)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let everything = self.authorizer.is_none();
        to.debug_struct("Access")
            .field("principal", &self.identity.principal)
            .field("everything", &everything)
            .finish()
    }
}
