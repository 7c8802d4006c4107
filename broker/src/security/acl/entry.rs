//! An ACL, and the codes of its fields in Kafka's requests.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::security::access::{Operation, Resource};

/// The name that the cluster has as a resource.
pub(crate) const CLUSTER_NAME: &str = "kafka-cluster";
/// Longest name, prefix or principal, bytes: the subject of a certificate is one.
const TEXT_BYTES_MAX: usize = 1024;

/// Kafka's resource types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ResourceKind {
    /// Topics.
    Topic,
    /// Consumer groups.
    Group,
    /// The cluster.
    Cluster,
    /// Transactions, by the `transactional.id` of their producer.
    TransactionalId,
    /// Delegation tokens. ACLs on them are stored, but no request here is checked against them.
    DelegationToken,
    /// Users as the owners of delegation tokens. Stored and not checked, too.
    User,
}

/// The operation of an ACL. Both kinds are stored as one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Action {
    /// One that requests are checked for.
    Checked(Operation),
    /// One that no request here needs. Tools that apply a Kafka cluster's ACLs create these too.
    Unused(UnusedOperation),
}

/// Kafka's operations for replication and delegation tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UnusedOperation {
    ClusterAction,
    CreateTokens,
    DescribeTokens,
}

impl From<Operation> for Action {
    fn from(operation: Operation) -> Action {
        Action::Checked(operation)
    }
}

impl Action {
    /// Whether an ACL that allows this allows `other` too.
    pub(crate) fn implies(self, other: Action) -> bool {
        match (self, other) {
            (Action::Checked(given), Action::Checked(wanted)) => given.implies(wanted),
            _ => self == other,
        }
    }
}

/// Kafka's pattern types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Matching {
    /// This name; `*` is all names.
    Literal,
    /// All names that begin with it.
    Prefixed,
}

/// Kafka's permission types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Permission {
    /// Denies, whatever other ACLs allow.
    Deny,
    /// Allows.
    Allow,
}

/// An ACL. Sorting groups them by resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    /// The resource type.
    pub kind: ResourceKind,
    /// Whether `name` is a literal or a prefix.
    pub matching: Matching,
    /// Name or prefix.
    pub name: String,
    /// Such as `User:alice`. `User:*` matches all users.
    pub principal: String,
    /// The client's address, or `None` for any.
    pub host: Option<IpAddr>,
    /// `None` matches all operations.
    pub operation: Option<Action>,
    /// Whether it allows or denies.
    pub permission: Permission,
}

/// Why an ACL is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    /// An unknown code.
    #[error("{what} {code} is not valid in an ACL")]
    NoSuchCode {
        /// The field.
        what: &'static str,
        /// The number.
        code: i8,
    },
    /// An invalid resource name or principal.
    #[error("{what} must have 1 to {TEXT_BYTES_MAX} bytes and no control characters")]
    Text {
        /// Which text.
        what: &'static str,
    },
    /// The cluster has one name.
    #[error("the cluster resource must be named {CLUSTER_NAME:?}, not {0:?}")]
    NotTheCluster(String),
    /// The only type of principal is `User`.
    #[error("principal {0:?} must begin with \"User:\"")]
    NoUser(String),
    /// Names of hosts are not looked up.
    #[error("host {0:?} must be an IP address, or * for all")]
    NoAddress(String),
}

/// A field of an ACL that has a code in Kafka's requests.
pub(crate) trait Coded: Copy + PartialEq + Sized + 'static {
    /// The field's name, for error messages.
    const WHAT: &'static str;
    /// Every value with its code.
    const CODES: &'static [(Self, i8)];

    fn code(self) -> i8 {
        // A test checks that the table is complete.
        Self::CODES.iter().find(|(word, _)| *word == self).map_or(0, |(_, code)| *code)
    }

    fn of_code(code: i8) -> Result<Self, EntryError> {
        let word = Self::CODES.iter().find(|(_, known)| *known == code).map(|(word, _)| *word);
        word.ok_or(EntryError::NoSuchCode { what: Self::WHAT, code })
    }
}

impl Coded for ResourceKind {
    const WHAT: &'static str = "resource type";
    const CODES: &'static [(ResourceKind, i8)] = &[
        (ResourceKind::Topic, 2),
        (ResourceKind::Group, 3),
        (ResourceKind::Cluster, 4),
        (ResourceKind::TransactionalId, 5),
        (ResourceKind::DelegationToken, 6),
        (ResourceKind::User, 7),
    ];
}

impl Coded for Matching {
    const WHAT: &'static str = "pattern type";
    const CODES: &'static [(Matching, i8)] = &[(Matching::Literal, 3), (Matching::Prefixed, 4)];
}

impl Coded for Permission {
    const WHAT: &'static str = "permission type";
    const CODES: &'static [(Permission, i8)] = &[(Permission::Deny, 2), (Permission::Allow, 3)];
}

impl Coded for Option<Action> {
    const WHAT: &'static str = "operation";
    const CODES: &'static [(Option<Action>, i8)] = &[
        (None, 2),
        (Some(Action::Checked(Operation::Read)), 3),
        (Some(Action::Checked(Operation::Write)), 4),
        (Some(Action::Checked(Operation::Create)), 5),
        (Some(Action::Checked(Operation::Delete)), 6),
        (Some(Action::Checked(Operation::Alter)), 7),
        (Some(Action::Checked(Operation::Describe)), 8),
        (Some(Action::Unused(UnusedOperation::ClusterAction)), 9),
        (Some(Action::Checked(Operation::DescribeConfigs)), 10),
        (Some(Action::Checked(Operation::AlterConfigs)), 11),
        (Some(Action::Checked(Operation::IdempotentWrite)), 12),
        (Some(Action::Unused(UnusedOperation::CreateTokens)), 13),
        (Some(Action::Unused(UnusedOperation::DescribeTokens)), 14),
    ];
}

impl ResourceKind {
    /// The kind of a resource, and its name.
    #[must_use]
    pub(crate) fn of(resource: Resource<'_>) -> (ResourceKind, &str) {
        match resource {
            Resource::Topic(name) => (ResourceKind::Topic, name),
            Resource::Group(name) => (ResourceKind::Group, name),
            Resource::Cluster => (ResourceKind::Cluster, CLUSTER_NAME),
            Resource::TransactionalId(name) => (ResourceKind::TransactionalId, name),
        }
    }
}

impl Entry {
    /// Validates an ACL that a client wants to create.
    ///
    /// # Errors
    /// [`EntryError`].
    pub(crate) fn validate(self) -> Result<Entry, EntryError> {
        for (what, text) in [("a resource name", &self.name), ("a principal", &self.principal)] {
            if text.is_empty() || text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
                return Err(EntryError::Text { what });
            }
        }
        if self.kind == ResourceKind::Cluster && self.name != CLUSTER_NAME && self.name != "*" {
            return Err(EntryError::NotTheCluster(self.name));
        }
        if self.principal.strip_prefix("User:").is_none_or(str::is_empty) {
            return Err(EntryError::NoUser(self.principal));
        }
        Ok(self)
    }

    /// Reads a host as clients write it.
    ///
    /// # Errors
    /// [`EntryError::NoAddress`].
    pub(crate) fn host(text: &str) -> Result<Option<IpAddr>, EntryError> {
        match text {
            "*" => Ok(None),
            _ => match text.parse::<IpAddr>() {
                Ok(address) => Ok(Some(address.to_canonical())),
                Err(_) => Err(EntryError::NoAddress(text.to_owned())),
            },
        }
    }

    /// Writes its host as clients read it.
    #[must_use]
    pub(crate) fn host_text(&self) -> String {
        self.host.map_or_else(|| "*".to_owned(), |address| address.to_string())
    }
}
