//! `thalweg acl add`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::ArgGroup;
use kafka_protocol::messages::CreateAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::To;

use crate::broker::{BrokerArgs, Checked, Outcomes};
use crate::commands::acl::resource::{LITERAL, PREFIXED, ResourceArgs};
use crate::commands::acl::rule::{Hosts, OperationArgs, Rule, principal, show};
use crate::global::Global;
use crate::terminal::output::Out;

/// A rule is about one of these.
const ABOUT: [&str; 4] = ["topic", "group", "transactional_id", "cluster"];

/// Arguments of `thalweg acl add`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("operation").args(["allow", "deny"]).required(true).multiple(true)))]
#[command(group(ArgGroup::new("about").args(ABOUT).required(true)))]
pub(crate) struct AddArgs {
    /// The user; '*' matches all users
    #[arg(value_name = "USER", value_parser = principal)]
    principal: String,
    #[command(flatten)]
    operations: OperationArgs,
    #[command(flatten)]
    resource: ResourceArgs,
    /// Treat NAME as a prefix
    #[arg(long, conflicts_with = "cluster")]
    prefix: bool,
    /// Only for clients at this IP address; a host name gets a rule for each address that it has now
    #[arg(long, value_name = "ADDRESS", default_value = "*", value_parser = Hosts::parse)]
    host: Hosts,
}

impl AddArgs {
    fn rules(&self) -> anyhow::Result<Vec<Rule>> {
        let (kind, name) = self
            .resource
            .wanted()
            .ok_or_else(|| anyhow!("give a resource: --topic, --group, --transactional-id or --cluster"))?;
        let rule = |host: &String, (permission, operation)| Rule {
            principal: self.principal.clone(),
            kind,
            name: name.to_owned(),
            pattern: if self.prefix { PREFIXED } else { LITERAL },
            permission: permission as i8,
            operation: operation as i8,
            host: host.clone(),
        };
        let wanted = self.operations.wanted();
        let pairs = self.host.0.iter().flat_map(|host| wanted.iter().map(move |each| (host, *each)));
        Ok(pairs.map(|(host, each)| rule(host, each)).collect())
    }
}

/// Adds rules, one for each operation, and shows them.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &AddArgs) -> anyhow::Result<ExitCode> {
    let rules = args.rules()?;
    let creation = |rule: &Rule| {
        AclCreation::default()
            .with_resource_type(rule.kind)
            .with_resource_name(StrBytes::from_string(rule.name.clone()))
            .with_resource_pattern_type(rule.pattern)
            .with_principal(StrBytes::from_string(rule.principal.clone()))
            .with_host(StrBytes::from_string(rule.host.clone()))
            .with_operation(rule.operation)
            .with_permission_type(rule.permission)
    };
    let request = CreateAclsRequest::default().with_creations(rules.iter().map(creation).collect());
    let results = broker.run(async |cluster| Ok(cluster.call(To::Controller, &request).await?.results))?;
    let mut outcomes = Outcomes::default();
    for (rule, result) in rules.into_iter().zip(results) {
        let checked = Checked(result.error_code, result.error_message.as_ref());
        outcomes.push(checked.or_not(format_args!("the rule {rule}"), "added").map(|()| rule));
    }
    let mut out = Out::new()?;
    if global.json {
        outcomes.done.iter().try_for_each(|rule| out.json(&rule.json()))?;
    } else if !outcomes.done.is_empty() {
        show(&mut out, &outcomes.done)?;
    }
    out.flush()?;
    outcomes.check("rules were added")?;
    Ok(ExitCode::SUCCESS)
}
