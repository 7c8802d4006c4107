//! `thalweg acl remove`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::anyhow;
use kafka_protocol::messages::DeleteAclsRequest;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::To;

use crate::broker::{BrokerArgs, Checked, Outcomes};
use crate::commands::acl::rule::{FilterArgs, Rule, show};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::errors::WithHint;
use crate::terminal::output::Out;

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
            // As text, because a closed pipe otherwise ends a command with success.
            let shown = show(&mut out, &rules).and_then(|()| out.flush());
            shown.map_err(|error| anyhow!("no rule was removed: {error}"))?;
        }
        args.consent.require("Remove these rules?", "no rule was removed")?;
        let request = DeleteAclsRequest::default().with_filters(rules.iter().map(exactly).collect());
        let results = cluster.call(To::Controller, &request).await?.filter_results;
        let mut outcomes = Outcomes::default();
        for (rule, result) in rules.into_iter().zip(results) {
            let matched =
                result.matching_acls.iter().map(|it| Checked(it.error_code, it.error_message.as_ref()));
            let mut all =
                [Checked(result.error_code, result.error_message.as_ref())].into_iter().chain(matched);
            let removed = all.try_for_each(|it| it.or_not(format_args!("the rule {rule}"), "removed"));
            outcomes.push(removed.map(|()| rule));
        }
        if global.json {
            outcomes.done.iter().try_for_each(|rule| out.json(&rule.json()))?;
        } else if outcomes.is_complete() {
            out.line("removed")?;
        }
        out.flush()?;
        outcomes.check("rules were removed")?;
        Ok(ExitCode::SUCCESS)
    })
}
