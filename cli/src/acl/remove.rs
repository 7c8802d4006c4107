//! `thalweg acl remove`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::DeleteAclsRequest;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::To;

use crate::Global;
use crate::acl::rule::{FilterArgs, Rule, show};
use crate::ask::Consent;
use crate::broker::{BrokerArgs, Checked};
use crate::errors::WithHint;
use crate::output::Out;

/// Arguments of `thalweg acl remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    consent: Consent,
}

/// The filter that only this rule fits: what was shown is removed, and nothing that came since.
fn exactly(rule: &Rule) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(rule.kind)
        .with_resource_name_filter(Some(StrBytes::from_string(rule.name.clone())))
        .with_pattern_type_filter(rule.pattern)
        .with_principal_filter(Some(StrBytes::from_string(rule.principal.clone())))
        .with_host_filter(Some(StrBytes::from_string(rule.host.clone())))
        .with_operation(rule.operation)
        .with_permission_type(rule.permission)
}

/// Shows the rules that fit, asks, and removes them.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &RemoveArgs) -> anyhow::Result<ExitCode> {
    if args.filter.is_everything() {
        return Err(anyhow!("this would remove every rule"))
            .hint("give a user, a resource, an operation or a host to select the rules");
    }
    broker.run(async |cluster| {
        let rules = args.filter.find(cluster, false).await?;
        if rules.is_empty() {
            return Err(anyhow!("no rule matches")).hint("`thalweg acl list` shows the existing rules");
        }
        let mut out = Out::new()?;
        if !global.json {
            show(&mut out, &rules)?;
            out.flush()?;
        }
        args.consent.require("Remove these rules?", "no rule was removed")?;
        let request = DeleteAclsRequest::default().with_filters(rules.iter().map(exactly).collect());
        for result in cluster.call(To::Controller, &request).await?.filter_results {
            Checked(result.error_code, result.error_message.as_ref())
                .or_say(|| "a rule was not removed".to_owned())?;
        }
        if global.json {
            rules.iter().try_for_each(|rule| out.json(&rule.json()))?;
        } else {
            out.line("removed")?;
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    })
}
