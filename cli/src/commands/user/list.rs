//! `thalweg user list`.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;

use kafka_protocol::messages::DescribeUserScramCredentialsRequest;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, Checked};
use crate::global::Global;
use crate::terminal::output::{Out, remark, table};

/// A way in which a user can log in.
#[derive(Debug, Serialize)]
pub(super) struct Way {
    #[serde(skip)]
    pub(super) number: i8,
    pub(super) mechanism: &'static str,
    pub(super) iterations: i32,
}

/// All users, with their ways to log in.
pub(super) async fn users(cluster: &mut Cluster) -> anyhow::Result<BTreeMap<String, Vec<Way>>> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    let answer = cluster.call(To::Controller, &request).await?;
    Checked(answer.error_code, answer.error_message.as_ref()).or_say(|| "users".to_owned())?;
    let mut found = BTreeMap::new();
    for user in answer.results {
        let name = user.user.to_string();
        Checked(user.error_code, user.error_message.as_ref()).or_say(|| format!("user {name:?}"))?;
        let way =
            |info: kafka_protocol::messages::describe_user_scram_credentials_response::CredentialInfo| Way {
                number: info.mechanism,
                mechanism: match info.mechanism {
                    1 => "SCRAM-SHA-256",
                    2 => "SCRAM-SHA-512",
                    _ => "unknown",
                },
                iterations: info.iterations,
            };
        found.insert(name, user.credential_infos.into_iter().map(way).collect());
    }
    Ok(found)
}

/// For `--json`.
#[derive(Serialize)]
struct JsonUser<'a> {
    user: &'a str,
    credentials: &'a [Way],
}

/// Lists the users by name.
pub(crate) fn run(global: &Global, broker: &BrokerArgs) -> anyhow::Result<ExitCode> {
    let found = broker.run(async |cluster| users(cluster).await)?;
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|(user, ways)| out.json(&JsonUser { user, credentials: ways }))?;
    } else if found.is_empty() {
        remark(format_args!("no users yet; create one with `thalweg user create NAME`"));
    } else {
        let ways = |ways: &[Way]| ways.iter().map(|way| way.mechanism).collect::<Vec<_>>().join(", ");
        let rows: Vec<_> = found.iter().map(|(user, found)| [user.clone(), ways(found)]).collect();
        table(&mut out, ["USER", "CAN LOG IN WITH"], &rows)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
