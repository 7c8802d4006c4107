//! The command: it runs a forwarder for each route, and shows their lag.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::{AttachError, LogView};
use thalweg_broker::client::{Producer, ProducerOptions, TopicClient};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::broker::{BrokerArgs, Connector};
use crate::commands::log::archive::ArchiveArgs;
use crate::commands::log::forward::forwarder::Forwarder;
use crate::commands::log::forward::options::Options;
use crate::commands::log::forward::route::Route;
use crate::commands::log::forward::shared::Shared;
use crate::commands::log::forward::source::Source;
use crate::commands::topic::flags::{Codec, select};
use crate::global::Global;
use crate::open;
use crate::terminal::errors::{self, WithHint};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{Out, remark, table};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

/// How often the command looks for a signal, and updates its progress.
const TICK: Duration = Duration::from_millis(200);

/// Arguments of `thalweg log forward`.
#[derive(Debug, clap::Args)]
pub(crate) struct ForwardArgs {
    /// A partition of the log, and where its records go [default: partition 0 of the topic with the same
    /// name]
    #[arg(value_name = "NAME[=TOPIC[:PARTITION]]", required = true, value_parser = Route::parse)]
    routes: Vec<Route>,
    #[command(flatten)]
    options: Options,
    /// Exit when the records that the log has now are forwarded
    #[arg(long)]
    once: bool,
    /// Only show the positions and the lag
    #[arg(long, conflicts_with_all = ["from", "once", "resend"])]
    status: bool,
    /// The consumer group and the transactional id of each destination are PREFIX-TOPIC-PARTITION; with
    /// `{name}` in the prefix, which stands for a route's NAME, several routes can share a destination
    #[arg(long, value_name = "PREFIX", default_value = "thalweg-forward")]
    id: String,
    /// How to compress the records
    #[arg(long, short = 'z', value_name = "CODEC", value_enum, default_value_t)]
    compression: Codec,
    /// How to show the lag
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
    #[command(flatten)]
    broker: BrokerArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// A route as it is shown.
#[derive(Serialize)]
struct Status<'a> {
    partition: &'a str,
    topic: &'a str,
    topic_partition: i32,
    group: &'a str,
    /// The next offset to forward; none if the broker has no position.
    position: Option<u64>,
    end: u64,
    lag: u64,
    /// The records that this run has committed.
    forwarded: u64,
}

impl Status<'_> {
    fn of(shared: &Shared) -> anyhow::Result<Status<'_>> {
        let (position, info, route) = (shared.next(), shared.source.describe()?, &shared.route);
        Ok(Status {
            partition: &route.name,
            topic: &route.topic,
            topic_partition: route.partition,
            group: &shared.id,
            position,
            end: info.flushed.0,
            lag: info.flushed.0.saturating_sub(position.unwrap_or(info.log_start.0)),
            forwarded: shared.forwarded.load(Ordering::Relaxed),
        })
    }
}

/// Forwards until a signal, an error, or with `--once` the end.
pub(crate) fn run(global: &Global, args: &ForwardArgs) -> anyhow::Result<ExitCode> {
    // Routes with one id would fence each other. An id must not depend on the other routes, because a
    // position is found by it.
    let mut ids = BTreeSet::new();
    if let Some(Route { topic, partition, .. }) = args.routes.iter().find(|it| !ids.insert(it.id(&args.id))) {
        return Err(anyhow!("two routes lead to partition {partition} of {topic:?}")).hint(
            "to merge different partitions of the log, give each its own position with `--id \
             'thalweg-forward-{name}'`, and add --from to their first run",
        );
    }
    args.archive.read_through();
    let routes: Vec<Arc<Shared>> = open::view(global, |view| {
        let open = |route: &Route| {
            let source = args.open_source(&view, &route.name)?;
            Ok(Arc::new(Shared::new(route.clone(), route.id(&args.id), source)))
        };
        args.routes.iter().map(open).collect()
    })?;
    let code = args.broker.run_with_connector(async |_, connector| {
        let mut forwarders = Vec::new();
        for shared in &routes {
            forwarders.push(args.connect(&connector, shared).await?);
        }
        if args.status {
            for forwarder in forwarders {
                forwarder.observe().await?;
            }
            return Ok(ExitCode::SUCCESS);
        }
        let interrupt = Interrupt::install()?;
        supervise(forwarders.into_iter().map(Forwarder::run).collect(), &routes, &interrupt, args.progress)
            .await?;
        // A signal is the ordinary end of a service.
        Ok(if args.once { interrupt.exit_code() } else { ExitCode::SUCCESS })
    })?;
    print(global, &routes)?;
    Ok(code)
}

impl ForwardArgs {
    /// A service may start before its program has created the partition, so it waits for that.
    fn open_source(&self, view: &LogView, name: &str) -> Result<Source, AttachError> {
        let mut has_warned = false;
        loop {
            match Source::open(view, name) {
                Err(AttachError::NoSuchPartition(_)) if !self.once && !self.status => {}
                opened => return opened,
            }
            if !has_warned {
                remark(format_args!("warning: there is no partition {name:?} yet; waiting for it"));
                has_warned = true;
            }
            std::thread::sleep(TICK);
        }
    }

    async fn connect(&self, connector: &Connector, shared: &Arc<Shared>) -> anyhow::Result<Forwarder> {
        let topic =
            TopicClient::open(connector.connect().await?, &shared.route.topic, connector.timeout()).await?;
        select(&topic, &[shared.route.partition])?;
        let mut options = ProducerOptions::default();
        options.compression = self.compression.into();
        let limit = (self.once || self.status).then_some(shared.source.describe()?.flushed.0);
        Ok(Forwarder::new(
            shared.clone(),
            connector.clone(),
            Producer::new(topic, options),
            self.options,
            limit,
        ))
    }
}

/// Waits for all forwarders. After a signal or an error, each finishes its transaction.
async fn supervise(
    mut running: JoinSet<anyhow::Result<()>>,
    routes: &[Arc<Shared>],
    interrupt: &Interrupt,
    progress: ProgressKind,
) -> anyhow::Result<()> {
    let (mut progress, mut done) = (Progress::start(progress, Unit::Records, None), Ok(()));
    while !running.is_empty() {
        if let Ok(Some(ended)) = timeout(TICK, running.join_next()).await
            && let Err(error) = ended?
            && let Err(earlier) = std::mem::replace(&mut done, Err(error))
        {
            errors::report(&earlier);
        }
        if interrupt.is_set() || done.is_err() {
            routes.iter().for_each(|shared| shared.is_stopping.store(true, Ordering::Relaxed));
        }
        let forwarded = routes.iter().map(|shared| shared.forwarded.load(Ordering::Relaxed)).sum();
        progress.show(forwarded, || lag_line(routes));
    }
    progress.finish(|| lag_line(routes));
    done
}

fn lag_line(routes: &[Arc<Shared>]) -> String {
    // The forwarder reports a log that cannot be read.
    let known = routes.iter().filter_map(|shared| Status::of(shared).ok());
    Vec::from_iter(known.map(|status| format!("{:?}: lag {}", status.partition, status.lag))).join(", ")
}

fn print(global: &Global, routes: &[Arc<Shared>]) -> anyhow::Result<()> {
    let statuses: Vec<_> = routes.iter().map(|shared| Status::of(shared)).collect::<anyhow::Result<_>>()?;
    let mut out = Out::new()?;
    if global.json {
        statuses.iter().try_for_each(|status| out.json(status))?;
    } else {
        let row = |status: &Status<'_>| {
            let position = status.position.map_or("-".to_owned(), |next| next.to_string());
            let to = format!("{}:{}", status.topic, status.topic_partition);
            [status.partition.to_owned(), to, position, status.end.to_string(), status.lag.to_string()]
        };
        table(&mut out, ["NAME", "TO", "POSITION", "END", "LAG"], &Vec::from_iter(statuses.iter().map(row)))?;
    }
    Ok(out.flush()?)
}
