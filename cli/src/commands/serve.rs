//! `thalweg serve`: a broker for Kafka clients.

use std::io::Write as _;
use std::process::ExitCode;
use std::task::Poll;

use anyhow::ensure;
use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use thalweg::internal::memory::Memory;
use thalweg_broker::broker::{Deployment, MemoryPlan, Running};
use thalweg_broker::config::BrokerConfig;

use crate::config::{ConfigArgs, load};
use crate::global::Global;
use crate::terminal::output::{Out, remark, warn};
use crate::values::address::{HostPort, KAFKA_PORT};

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The address to listen on, such as localhost:9092; overrides that of the first listener
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| HostPort::parse(text, KAFKA_PORT))]
    listen: Option<HostPort>,
    /// Validate the configuration and exit without starting the broker
    #[arg(long)]
    check_config: bool,
    /// Run without a data directory: all topics are diskless, and metadata is kept in the object store
    #[arg(long)]
    stateless: bool,
    /// Use the object store of --tiering-bucket; another way to give store.url
    #[arg(long, requires = "tiering_bucket")]
    tiering_enabled: bool,
    /// The name of an S3 bucket, a store's URL, or the absolute path of a directory
    #[arg(long, value_name = "BUCKET", requires = "tiering_enabled")]
    tiering_bucket: Option<String>,
    /// The region of that S3 bucket
    #[arg(long, value_name = "REGION", requires = "tiering_bucket")]
    tiering_region: Option<String>,
    /// For `bench cluster`: after SIGUSR1, delay each write to the disk by this long
    #[arg(long, value_name = "MS", hide = true)]
    slow_disk_ms: Option<u64>,
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    share: crate::open::ShareArgs,
}

/// What is said when clients can come.
#[derive(Serialize)]
struct Ready {
    listeners: Vec<String>,
    admin: Option<String>,
    data_dir: String,
    backend: String,
    commit: String,
    why: String,
    stateless: bool,
    /// The sum of the bounds, under a memory limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<String>,
    /// The first listener that needs neither TLS nor a login.
    #[serde(skip)]
    open_listener: Option<String>,
}

pub(crate) fn run(global: &Global, args: &ServeArgs) -> anyhow::Result<ExitCode> {
    let mut settings = args.config.clone();
    settings.set.extend(args.listen.as_ref().map(|address| format!("listeners.0.address={address}")));
    let url = args.tiering_bucket.as_ref().map(|bucket| store_url(bucket, args.tiering_region.as_deref()));
    settings.set.extend(url.transpose()?.map(|url| format!("store.url={url}")));
    let effective = load(global, &settings)?;
    let deployment = if args.stateless { Deployment::Stateless } else { effective.deployment() };
    let config = effective.config;
    if args.stateless {
        check_stateless(&config)?;
    }
    if args.check_config {
        remark(format_args!("the configuration is valid; `thalweg config show` prints it in full"));
        warn_of_unreadable_files(&config);
        return Ok(ExitCode::SUCCESS);
    }
    let plan = |limit| MemoryPlan::new(&config, deployment, limit).to_string();
    let memory = Memory::adopt_limit(&config.engine).map(plan);
    raise_open_files_limit();
    thalweg_io::heap::limit_free_memory(Memory::limit().0);
    let runtime = thalweg_broker::server::runtime(config.client_threads)?;
    runtime.block_on(async {
        // The handlers come first, so that a signal during recovery still gives a clean shutdown.
        let mut asked = Box::pin(stop()?);
        args.slow_disk_ms.map(slow_disk_at_signal).transpose()?;
        // These may wait for their cluster or their store indefinitely.
        let may_interrupt = deployment != Deployment::Single;
        let running = tokio::select! {
            running = Running::launch(config, deployment) => running?,
            () = &mut asked, if may_interrupt => return Ok(()),
        };
        args.share.apply(running.engine())?;
        thalweg_broker::server::keep_threads_off_shards(running.engine());
        say(global, &Ready::of(&running, memory))?;
        let node = running.node().cloned();
        running.serve(asked).await?;
        if let Some(node) = node {
            tokio::select! { biased; error = node.failed() => return Err(error.into()), () = async {} => {} }
        }
        anyhow::Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

fn check_stateless(config: &BrokerConfig) -> anyhow::Result<()> {
    ensure!(
        !config.cluster.is_enabled(),
        "--stateless is for a single broker: the nodes of a cluster keep its metadata on disk"
    );
    ensure!(config.store.url.is_some(), "--stateless needs an object store: set store.url");
    Ok(())
}

/// Only a warning, because a configuration may be checked on another machine, or by another user.
fn warn_of_unreadable_files(config: &BrokerConfig) {
    let listeners = config.listeners.iter().filter_map(|listener| listener.tls.as_ref());
    let for_clients =
        listeners.flat_map(|tls| [&tls.certificate, &tls.key].into_iter().chain(&tls.client_ca));
    let for_nodes = config.cluster.tls.iter().flat_map(|tls| [&tls.ca, &tls.certificate, &tls.key]);
    let passwords = config.security.first_user.iter().map(|user| &user.password_file);
    for path in for_clients.chain(for_nodes).chain(passwords) {
        if let Err(error) = rustix::fs::access(path, rustix::fs::Access::READ_OK) {
            warn(format_args!("cannot read {}: {error}", path.display()));
        }
    }
}

fn slow_disk_at_signal(delay_ms: u64) -> std::io::Result<()> {
    let mut signals = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::user_defined1())?;
    tokio::spawn(async move {
        signals.recv().await;
        thalweg_io::slow_disk::set_write_delay_ms(delay_ms);
    });
    Ok(())
}

/// The `store.url` that the tiering flags stand for.
fn store_url(bucket: &str, region: Option<&str>) -> anyhow::Result<String> {
    let url = match bucket {
        _ if bucket.contains("://") => bucket.to_owned(),
        _ if bucket.starts_with('/') => format!("file://{bucket}"),
        _ => format!("s3://{bucket}"),
    };
    let Some(region) = region else { return Ok(url) };
    ensure!(url.starts_with("s3://"), "--tiering-region is only for an S3 bucket");
    let is_name = region.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    ensure!(is_name, "--tiering-region {region:?} is not a region's name, such as eu-west-1");
    Ok(format!("{url}{}region={region}", if url.contains('?') { '&' } else { '?' }))
}

/// Resolves at SIGINT, SIGTERM or, without `nohup`, SIGHUP.
pub(crate) fn stop() -> anyhow::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let signals = crate::terminal::interrupt::ending().map(|number| signal(SignalKind::from_raw(number)));
    let mut signals = signals.collect::<Result<Vec<_>, _>>()?;
    Ok(std::future::poll_fn(move |context| {
        let has_come = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
        if has_come { Poll::Ready(()) } else { Poll::Pending }
    }))
}

/// Each client needs a file, and a login shell's soft limit is 1,024 for the sake of `select`.
fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        warn(format_args!("cannot raise the soft limit on open files to the hard limit: {error}"));
    }
}

impl Ready {
    fn of(running: &Running, memory: Option<String>) -> Ready {
        let engine = running.engine();
        let chosen = engine.backend();
        let reason = chosen.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        let mut listeners = running.listeners().iter().zip(&running.broker().config.listeners);
        let open = listeners.find(|(_, config)| config.tls.is_none() && !config.authentication);
        Ready {
            open_listener: open.map(|(bound, _)| bound.address.to_string()),
            listeners: running.listeners().iter().map(|bound| bound.address.to_string()).collect(),
            admin: running.admin_address().map(|address| format!("http://{address}")),
            data_dir: running.broker().config.engine.data_dir.display().to_string(),
            backend: format!("{}{reason}", chosen.kind),
            commit: engine.commit().strategy.to_string(),
            why: engine.commit().why.clone(),
            stateless: running.broker().is_stateless(),
            memory,
        }
    }
}

fn say(global: &Global, ready: &Ready) -> anyhow::Result<()> {
    let mut out = Out::new()?;
    if global.json {
        out.json(ready)?;
    } else {
        out.line(format_args!("thalweg {} is ready for Kafka clients", env!("CARGO_PKG_VERSION")))?;
        out.line(format_args!("  listening  {}", ready.listeners.join(", ")))?;
        if let Some(admin) = &ready.admin {
            out.line(format_args!("  admin      {admin}"))?;
        }
        if ready.stateless {
            out.line("  data       in the object store only")?;
        } else {
            out.line(format_args!("  data       {}", ready.data_dir))?;
            out.line(format_args!("  disk       {}, {}: {}", ready.backend, ready.commit, ready.why))?;
        }
        if let Some(memory) = &ready.memory {
            out.line(format_args!("  memory     {memory}"))?;
        }
        if let Some(address) = ready.open_listener.as_ref().map(thalweg_tuning::shell_word) {
            out.paragraph("Try it:")?;
            out.line(format_args!("  echo hello | kcat -b {address} -t greetings -P"))?;
            out.line(format_args!("  kcat -b {address} -t greetings -C -e"))?;
        }
    }
    out.flush()?;
    Ok(())
}
