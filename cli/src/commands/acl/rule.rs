//! A rule, as people and programs read it.

use std::io::{self, Write};
use std::net::IpAddr;

use clap::ValueEnum;
use kafka_protocol::messages::DescribeAclsRequest;
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::Checked;
use crate::commands::acl::resource::{ANY, LITERAL, MATCHING, PREFIXED, ResourceArgs, kind};
use crate::terminal::output::table;
use crate::values::address;

/// What somebody may do. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
#[repr(i8)]
pub(super) enum Operation {
    /// All operations
    All = 2,
    /// Consume records, or join a group
    Read = 3,
    /// Produce records
    Write = 4,
    /// Create topics
    Create = 5,
    /// Delete a topic, its records, or a group
    Delete = 6,
    /// Add partitions to a topic; on the cluster, change users and ACLs
    Alter = 7,
    /// Describe the resource; implied by read, write, delete and alter
    Describe = 8,
    /// Send inter-broker requests
    ClusterAction = 9,
    /// Read settings
    DescribeConfigs = 10,
    /// Change settings
    AlterConfigs = 11,
    /// Produce idempotently; implied by write
    IdempotentWrite = 12,
}

/// Whether a rule gives or takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[repr(i8)]
pub(super) enum Permission {
    Deny = 2,
    Allow = 3,
}

/// Whom a rule is for, and what it allows or denies.
#[derive(Debug, clap::Args)]
pub(super) struct OperationArgs {
    /// The operations to allow, separated by commas
    #[arg(long, value_name = "OPERATIONS", value_enum, value_delimiter = ',')]
    allow: Vec<Operation>,
    /// The operations to deny, separated by commas; deny takes precedence over allow
    #[arg(long, value_name = "OPERATIONS", value_enum, value_delimiter = ',')]
    deny: Vec<Operation>,
}

impl OperationArgs {
    /// All that is said.
    pub(super) fn wanted(&self) -> Vec<(Permission, Operation)> {
        let allowed = self.allow.iter().map(|operation| (Permission::Allow, *operation));
        allowed.chain(self.deny.iter().map(|operation| (Permission::Deny, *operation))).collect()
    }
}

/// `User:alice` for `alice`; `User:*` is everybody.
pub(super) fn principal(text: &str) -> Result<String, String> {
    match text {
        "" => Err("expected a user's name".to_owned()),
        _ if text.contains(':') => Ok(text.to_owned()),
        _ => Ok(format!("User:{text}")),
    }
}

/// The value of `--host`: `*`, or the IP addresses of a host. A broker's rules hold addresses, not names.
#[derive(Clone, Debug)]
pub(super) struct Hosts(pub(super) Vec<String>);

impl Hosts {
    pub(super) fn parse(text: &str) -> Result<Hosts, String> {
        if text == "*" || text.parse::<IpAddr>().is_ok() {
            return Ok(Hosts(vec![text.to_owned()]));
        }
        Ok(Hosts(address::ips(text)?.iter().map(IpAddr::to_string).collect()))
    }

    /// Whether the host of a rule is one of these, however its address is spelled.
    fn contains(&self, host: &str) -> bool {
        let ip = |text: &str| text.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        self.0.iter().any(|own| own == host || ip(own).is_some_and(|own| Some(own) == ip(host)))
    }
}

/// A rule of the broker; the numbers are Kafka's.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub(super) principal: String,
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) pattern: i8,
    pub(super) permission: i8,
    pub(super) operation: i8,
    pub(super) host: String,
}

/// For `--json`.
#[derive(Serialize)]
pub(super) struct JsonRule<'a> {
    principal: &'a str,
    permission: &'static str,
    operation: String,
    resource: &'static str,
    name: &'a str,
    prefix: bool,
    host: &'a str,
}

impl Rule {
    fn permission(&self) -> &'static str {
        if self.permission == Permission::Allow as i8 { "allow" } else { "deny" }
    }

    fn operation(&self) -> String {
        let known = Operation::value_variants().iter().find(|operation| **operation as i8 == self.operation);
        let name = known.and_then(|operation| Some(operation.to_possible_value()?.get_name().to_owned()));
        name.unwrap_or_else(|| format!("operation {}", self.operation))
    }

    /// As `--json` shows it.
    pub(super) fn json(&self) -> JsonRule<'_> {
        JsonRule {
            principal: &self.principal,
            permission: self.permission(),
            operation: self.operation(),
            resource: kind(self.kind),
            name: &self.name,
            prefix: self.pattern == PREFIXED,
            host: &self.host,
        }
    }
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let JsonRule { principal, permission, operation, resource, name, prefix, host } = self.json();
        let more = if prefix { "..." } else { "" };
        write!(f, "\"{permission} {principal} to {operation} {resource} {name}{more} from {host}\"")
    }
}

/// Writes rules for people.
pub(super) fn show(out: &mut impl Write, rules: &[Rule]) -> io::Result<()> {
    let row = |rule: &Rule| {
        let more = if rule.pattern == PREFIXED { "..." } else { "" };
        [
            rule.principal.clone(),
            rule.permission().to_owned(),
            rule.operation(),
            kind(rule.kind).to_owned(),
            format!("{}{more}", rule.name),
            rule.host.clone(),
        ]
    };
    let heads = ["PRINCIPAL", "", "OPERATION", "ON", "NAME", "FROM HOST"];
    table(out, heads, &rules.iter().map(row).collect::<Vec<_>>())
}

/// Which rules.
#[derive(Debug, clap::Args)]
pub(super) struct FilterArgs {
    /// Only rules for this user; '*' selects the rules for all users
    #[arg(value_name = "USER", value_parser = principal)]
    principal: Option<String>,
    #[command(flatten)]
    operations: OperationArgs,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Treat NAME as a prefix
    #[arg(long, requires = "resource")]
    prefix: bool,
    /// Only rules for clients at this IP address or host name
    #[arg(long, value_name = "ADDRESS", value_parser = Hosts::parse)]
    host: Option<Hosts>,
}

impl FilterArgs {
    /// Whether every rule there is would do.
    pub(super) fn is_everything(&self) -> bool {
        let said = self.principal.is_some() || self.host.is_some() || self.resource.wanted().is_some();
        !said && self.operations.wanted().is_empty()
    }

    /// The rules that fit. `for_name`: also those for other names that decide about this one, as `*`.
    pub(super) async fn find(&self, cluster: &mut Cluster, for_name: bool) -> anyhow::Result<Vec<Rule>> {
        let text = |text: &str| StrBytes::from_string(text.to_owned());
        let (kind, name) = self.resource.wanted().map_or((ANY, None), |(kind, name)| (kind, Some(name)));
        let pattern = match (name, self.prefix, for_name) {
            (None, ..) => ANY,
            (_, true, _) => PREFIXED,
            (_, _, true) => MATCHING,
            _ => LITERAL,
        };
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(kind)
            .with_resource_name_filter(name.map(text))
            .with_pattern_type_filter(pattern)
            .with_principal_filter(self.principal.as_deref().map(text))
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let answer = cluster.call(To::Any, &request).await?;
        Checked(answer.error_code, answer.error_message.as_ref())
            .or_say(|| "cannot list the rules".to_owned())?;
        let wanted = self.operations.wanted();
        let mut rules = Vec::new();
        for resource in answer.resources {
            for acl in resource.acls {
                let said = |&(permission, operation): &(Permission, Operation)| {
                    permission as i8 == acl.permission_type && operation as i8 == acl.operation
                };
                let is_from_host = self.host.as_ref().is_none_or(|hosts| hosts.contains(&acl.host));
                if is_from_host && (wanted.is_empty() || wanted.iter().any(said)) {
                    rules.push(Rule {
                        principal: acl.principal.to_string(),
                        kind: resource.resource_type,
                        name: resource.resource_name.to_string(),
                        pattern: resource.pattern_type,
                        permission: acl.permission_type,
                        operation: acl.operation,
                        host: acl.host.to_string(),
                    });
                }
            }
        }
        rules.sort();
        Ok(rules)
    }
}
