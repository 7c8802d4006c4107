//! From all places to one set of settings that works.

use std::ffi::OsString;

use anyhow::{Context, anyhow};
use serde_json::Value;
use thalweg::internal::auto;
use thalweg_broker::broker::Deployment;
use thalweg_broker::config::BrokerConfig;

use crate::config::file::File;
use crate::config::keys::Keys;
use crate::config::layers::{Layers, Source, dotted};
use crate::config::{env, layout, placeholders, stored, topic_defaults};
use crate::global::Global;
use crate::values::address::{HostPort, KAFKA_PORT};

/// The variable that every command takes for --data-dir.
const DATA_DIR: &str = "THALWEG_DATA_DIR";

/// Settings on the command line.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ConfigArgs {
    /// Override one setting, such as limits.idle_ms=5min; takes precedence over the environment and the file
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// Settings that were checked, and where each is from.
pub(crate) struct Effective {
    pub(crate) config: BrokerConfig,
    layers: Layers,
}

impl std::fmt::Debug for Effective {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.config.fmt(f)
    }
}

impl Effective {
    /// Where a setting is from. `key` is its path, as `listeners.0.address`.
    pub(crate) fn source(&self, key: &str) -> &Source {
        self.layers.source(key)
    }

    /// Whether the broker is a node of a cluster, or single.
    pub(crate) fn deployment(&self) -> Deployment {
        let is_node = thalweg_cluster::node::is_node(&self.config.engine.data_dir);
        if is_node || self.config.cluster.is_enabled() { Deployment::Cluster } else { Deployment::Single }
    }

    /// All settings as a tree; null is unset.
    pub(crate) fn tree(&self) -> &Value {
        &self.layers.tree
    }
}

/// The broker's settings: defaults, then the file of `--config`, then the environment, then the command line.
pub(crate) fn load(global: &Global, args: &ConfigArgs) -> anyhow::Result<Effective> {
    load_from(global, args, std::env::vars_os())
}

fn load_from(
    global: &Global,
    args: &ConfigArgs,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<Effective> {
    let mut layers = Layers::new(Keys::broker(), layout::tree(&BrokerConfig::default()));
    if let Some(path) = &global.config {
        File::read(path)?.apply(&mut layers)?;
    }
    let variables: Vec<_> = variables.collect();
    env::apply(&mut layers, &variables)?;
    if let Some(data_dir) = &global.data_dir {
        let text = data_dir.to_str().context("--data-dir is not valid UTF-8")?;
        let is_it = |value: &OsString| crate::values::path::expand(value.into()).as_ref() == Ok(data_dir);
        let source = match variables.iter().any(|(name, value)| name == DATA_DIR && is_it(value)) {
            true => Source::Environment(DATA_DIR.to_owned()),
            false => Source::Argument("--data-dir"),
        };
        layers.put("engine.data_dir", text.into(), source)?;
    }
    for set in &args.set {
        let (key, text) = set.split_once('=').with_context(|| format!("--set {set}: expected KEY=VALUE"))?;
        layers.put_text(key.trim(), text, Source::Argument("--set"))?;
    }
    placeholders::expand(&mut layers, &variables)?;
    check(layers)
}

/// Gives the values their types, fills in what follows from them, and validates the whole.
fn check(mut layers: Layers) -> anyhow::Result<Effective> {
    let (topic_defaults, shown_defaults) = topic_defaults::take(&mut layers)?;
    let mut config: BrokerConfig = layers.deserialize(&layout::fields(layers.tree.clone()))?;
    config.topic_defaults = topic_defaults;
    advertise_host_names(&mut config, &mut layers);
    stored::adopt(&mut config.engine, &mut layers, "engine.");
    config.validate().map_err(|mut error| {
        error.key = layout::key(&error.key).to_owned();
        anyhow!("{}: {error}", layers.place(&dotted(&error.key)))
    })?;
    // A `Config` holds what `auto` means on this host, but the shown settings may be copied to another.
    let pins_by_host = layers.is_auto("engine.threads.pin");
    layers.tree = layout::tree(&config);
    layers.tree[topic_defaults::TABLE] = shown_defaults;
    if pins_by_host {
        layers.tree["engine"]["threads"]["pin"] = auto::WORD.into();
    }
    Ok(Effective { config, layers })
}

/// As in Kafka, a listener that is given by host name advertises that name: its certificate names it too.
fn advertise_host_names(config: &mut BrokerConfig, layers: &mut Layers) {
    for (index, listener) in config.listeners.iter_mut().enumerate() {
        let given = layers.tree["listeners"][index]["address"].as_str();
        let given = given.and_then(|text| HostPort::parse(text, KAFKA_PORT).ok());
        // Port 0 is not known yet.
        if let Some(named) = given.filter(|given| given.is_name() && given.port != 0)
            && listener.advertised.is_none()
        {
            listener.advertised = Some(named.to_string());
            let source = layers.source(&format!("listeners.{index}.address")).clone();
            layers.note(&format!("listeners.{index}.advertised"), source);
        }
    }
}

#[cfg(test)]
mod tests {
    use thalweg_broker::topics::Settings;

    use super::*;

    struct Given {
        dir: tempfile::TempDir,
        variables: Vec<(&'static str, &'static str)>,
        set: Vec<&'static str>,
    }

    fn given(file: &str) -> Given {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("broker.toml"), file).unwrap();
        Given { dir, variables: Vec::new(), set: Vec::new() }
    }

    impl Given {
        fn load(&self) -> anyhow::Result<Effective> {
            let config = Some(self.dir.path().join("broker.toml"));
            let global = Global { data_dir: None, config, json: false };
            let args = ConfigArgs { set: self.set.iter().map(|&set| set.to_owned()).collect() };
            load_from(&global, &args, self.variables.iter().map(|(name, value)| (name.into(), value.into())))
        }

        #[track_caller]
        fn refused(&self, words: &[&str]) {
            let error = format!("{:#}", self.load().unwrap_err());
            assert!(words.iter().all(|word| error.contains(word)), "{words:?} in {error}");
        }
    }

    #[test]
    fn what_comes_later_wins_and_says_where_it_is_from() {
        let mut given =
            given("node_id = 2\n[limits]\nidle_ms = 5\nclient_timeout_ms = 5\nfetch_bytes_max = 5\n");
        given.variables = vec![("THALWEG_LIMITS__IDLE_MS", "6"), ("THALWEG_LIMITS__CLIENT_TIMEOUT_MS", "6")];
        given.set = vec!["limits.client_timeout_ms=7"];
        let effective = given.load().unwrap();
        let limits = &effective.config.limits;
        assert_eq!((limits.fetch_bytes_max, limits.idle_ms, limits.client_timeout_ms), (5, 6, 7));
        assert!(effective.source("limits.fetch_bytes_max").to_string().ends_with("broker.toml:5:1"));
        assert_eq!(effective.source("limits.idle_ms").to_string(), "THALWEG_LIMITS__IDLE_MS");
        assert_eq!(*effective.source("limits.client_timeout_ms"), Source::Argument("--set"));
        assert_eq!(*effective.source("limits.connections_max"), Source::Default);
    }

    #[test]
    fn one_file_serves_all_nodes_of_a_cluster() {
        let mut given = given(
            "node_id = '${ORDINAL}'\n[[listeners]]\nadvertised = '${HOSTNAME}:1'\n\
             [cluster]\nrack = '${ZONE}'\n[engine]\ndata_dir = '/data-${ORDINAL}'",
        );
        given.variables = vec![("HOSTNAME", "log2-07.dc1"), ("THALWEG_CLUSTER__SEEDS", "a, b:1")];
        given.refused(&["broker.toml:5:1", "cluster.rack", "\"ZONE\" is not set"]);
        given.variables.push(("ZONE", "${east}"));
        let config = given.load().unwrap().config;
        let cluster = &config.cluster;
        assert_eq!((config.node_id, config.listeners[0].advertised.as_deref()), (7, Some("log2-07.dc1:1")));
        assert_eq!(config.engine.data_dir.to_str(), Some("/data-7"));
        assert_eq!((cluster.rack.as_deref(), cluster.seeds.len()), (Some("${east}"), 2));
        for (set, reason) in [
            ("cluster.rack=${ZONE", "closing brace"),
            ("cluster.seeds=a,a:9192", "only once"),
            ("cluster.seeds=http://a", "HOST:PORT"),
            ("cluster.seeds=0.0.0.0:1", "HOST:PORT"),
            ("cluster.advertised_host=a:1", "without a port"),
        ] {
            given.set = vec![set];
            given.refused(&["--set", reason]);
        }
        given.variables[0].1 = "log.dc1";
        given.refused(&["broker.toml:1:1", "does not end in a number"]);
    }

    #[test]
    fn a_placeholder_is_text_without_seeds() {
        assert_eq!(given("cluster.rack = '${ZONE}'").load().unwrap().config.cluster.rack.unwrap(), "${ZONE}");
    }

    #[test]
    fn a_value_reads_the_same_in_the_file_the_environment_and_set() {
        let home = std::env::home_dir().unwrap();
        for (key, text, want) in [
            ("engine.cache.bytes", "256 MiB", Value::from(256 << 20)),
            ("engine.cache.bytes", "Auto", "auto".into()),
            ("engine.threads.pin", "auto", "auto".into()),
            ("engine.threads.pin", "on", true.into()),
            ("engine.shards", "02", 2.into()),
            ("engine.commit.strategy", "Write-Then-Sync", "write_then_sync".into()),
            ("engine.data_dir", "~/no-such-directory", home.join("no-such-directory").to_str().into()),
            ("groups.offsets_retention_ms", "7D", 604_800_000.into()),
            ("limits.connections_max", "1_000", 1000.into()),
            ("security.authorization", "Yes", true.into()),
            ("security.super_users", "User:a;User:b", vec!["User:a", "User:b"].into()),
            ("admin.address", "localhost", "127.0.0.1:9644".into()),
            ("store.url", "", Value::Null),
        ] {
            let (file, empty) = (given(&format!("{key} = {text:?}")), given(""));
            let global = Global { data_dir: None, config: None, json: false };
            let variable = (env::variable(key).into(), format!("{text}\r").into());
            let from_variable = load_from(&global, &ConfigArgs::default(), [variable].into_iter());
            let from_set = Given { set: vec![&*format!("{key}={text}").leak()], ..empty }.load();
            for effective in [file.load(), from_variable, from_set] {
                let pointer = format!("/{}", key.replace('.', "/"));
                assert_eq!(effective.unwrap().tree().pointer(&pointer), Some(&want), "{key}");
            }
        }
    }

    #[test]
    fn a_listener_that_is_given_by_name_advertises_it() {
        let listener =
            |text| given(&format!("[[listeners]]\n{text}")).load().unwrap().config.listeners.remove(0);
        let named = listener("address = \"PLAINTEXT://localhost:1\"");
        assert_eq!(
            (named.address.to_string(), named.advertised),
            ("127.0.0.1:1".into(), Some("localhost:1".into()))
        );
        assert_eq!(listener("address = \"localhost:0\"").advertised, None);
        let both = listener("address = 1\nadvertised = \"PLAINTEXT://broker.example:2\"");
        assert_eq!(both.advertised.as_deref(), Some("broker.example:2"));
    }

    #[test]
    fn listeners_may_have_distinct_names() {
        let mut given = given("[[listeners]]\n[[listeners]]\nname = 'public'\n");
        let names = given.load().unwrap().config.listeners.into_iter().map(|it| it.name);
        assert_eq!(Vec::from_iter(names), [None, Some("public".to_owned())]);
        given.set = vec!["listeners.0.name=public"];
        given.refused(&["broker.toml:3:1", "another listener"]);
    }

    #[test]
    fn kafka_s_names_get_a_hint_at_ours() {
        given("num.partitions=3\n").refused(&["broker.toml:1:1", "`num.partitions`", "`topics.partitions`"]);
        given("log.dirs=/var/kafka\n").refused(&["broker.toml:1:", "`engine.data_dir`"]);
        given("listeners = \"PLAINTEXT://:9092\"\n").refused(&["broker.toml:1:1", "`listeners.0.address`"]);
        Given { set: vec!["log.retention.hours=1"], ..given("") }.refused(&["--set", "retention_ms"]);
        let variables = vec![("THALWEG_NUM__PARTITIONS", "3")];
        Given { variables, ..given("") }.refused(&["THALWEG_TOPICS__PARTITIONS"]);
    }

    #[test]
    fn topic_defaults_come_from_every_source_and_are_validated() {
        let mut given = given("[topic_defaults]\nretention_ms = \"1d\"\ncleanup_policy = [\"compact\"]\n");
        given.variables = vec![("THALWEG_TOPIC_DEFAULTS__MAX_MESSAGE_BYTES", "10MiB")];
        given.set = vec!["topic_defaults.min_cleanable_dirty_ratio=0.1"];
        let wanted = [
            ("retention.ms", "86400000"),
            ("cleanup.policy", "compact"),
            ("max.message.bytes", "10485760"),
            ("min.cleanable.dirty.ratio", "0.1"),
        ];
        let wanted = Settings::new(wanted.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(given.load().unwrap().config.topic_defaults, wanted.unwrap());
        given.set = vec!["topic_defaults.compression_type=brotli"];
        given.refused(&["--set: topic_defaults.compression_type", "zstd"]);
        given.set = vec!["log.retention.hours=1"];
        given.refused(&["topic_defaults.retention_ms"]);
    }

    #[test]
    fn the_cache_is_prefaulted_only_on_request() {
        assert!(!given("").load().unwrap().config.engine.prefault_cache);
        let mut given = given("prefault_cache = true\n");
        assert!(given.load().unwrap().config.engine.prefault_cache);
        given.set = vec!["prefault_cache=all"];
        given.refused(&["--set: prefault_cache"]);
    }

    #[test]
    fn the_log_is_prepared_only_on_request() {
        assert!(!given("").load().unwrap().config.engine.prepare_log);
        assert!(given("prepare_log = true\n").load().unwrap().config.engine.prepare_log);
    }

    #[test]
    fn the_io_policy_comes_from_every_source_and_is_validated() {
        use thalweg::IoPolicy;
        assert_eq!(given("").load().unwrap().config.engine.io_policy, IoPolicy::Balanced);
        let mut given = given("io_policy = \"latency\"\n");
        assert_eq!(given.load().unwrap().config.engine.io_policy, IoPolicy::Latency);
        given.variables = vec![("THALWEG_IO_POLICY", "Throughput")];
        assert_eq!(given.load().unwrap().config.engine.io_policy, IoPolicy::Throughput);
        given.set = vec!["io_policy=fast"];
        given.refused(&["--set: io_policy", "latency, balanced, throughput"]);
    }

    #[test]
    fn the_bounds_of_transactions_are_read_and_validated() {
        let mut given = given("[transactions]\ntimeout_max_ms = \"1h\"\nbytes_max = \"1MiB\"\n");
        let bounds = given.load().unwrap().config.transactions;
        assert_eq!((bounds.timeout_max_ms, bounds.bytes_max), (3_600_000, 1 << 20));
        given.set = vec!["transactions.open_max=0"];
        given.refused(&["--set: transactions.open_max=0", "at least 1"]);
        given.set = vec!["transaction.max.timeout.ms=1"];
        given.refused(&["transactions.timeout_max_ms"]);
    }

    #[test]
    fn a_part_of_the_tree_leaves_the_other_defaults_of_the_broker() {
        let effective = given("[engine.limits]\nqueue_requests_max = 100\n").load().unwrap();
        let defaults = BrokerConfig::default().engine.limits;
        assert_eq!(effective.config.engine.limits.name_bytes_max, defaults.name_bytes_max);
        assert_eq!(effective.config.engine.limits.queue_requests_max, 100);
    }

    #[test]
    fn listeners_are_those_of_the_file_and_may_be_changed_and_added() {
        let mut given =
            given("[[listeners]]\naddress = \"127.0.0.1:1\"\n[[listeners]]\nauthentication = true\n");
        given.variables = vec![("THALWEG_LISTENERS__1__ADDRESS", "127.0.0.1:2")];
        given.set =
            vec!["listeners.2.address=127.0.0.1:3", "listeners.2.tls.certificate=c", "listeners.2.tls.key=k"];
        let listeners = given.load().unwrap().config.listeners;
        assert_eq!(listeners.iter().map(|each| each.address.port()).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(listeners[1].authentication && listeners[2].tls.is_some());
        given.set = vec!["listeners.5.address=127.0.0.1:3"];
        given.refused(&["--set: listeners.5.address", "the next is number 2"]);
    }

    #[test]
    fn what_is_no_setting_is_refused_with_its_place_and_the_one_that_was_meant() {
        given("[limits]\nidle_ms = 5\n  connection_max = 1\n").refused(&[
            "broker.toml:3:3",
            "`limits.connection_max`",
            "did you mean `limits.connections_max`?",
        ]);
        given("[wal]\n").refused(&["broker.toml:1:2", "did you mean `engine.wal`?"]);
        given("[[listeners]]\nadress = 1\n").refused(&["broker.toml:2:1", "`listeners.0.address`?"]);
        given("\"limits.idle_ms\" = 1\n").refused(&["broker.toml:1:1", "there is no setting"]);
        let mut wrong = given("");
        wrong.variables = vec![("THALWEG_PORT", "tcp://127.0.0.1"), ("THALWEG_LIMIT__IDLE_MS", "1")];
        wrong
            .refused(&["THALWEG_LIMIT__IDLE_MS", "did you mean `limits.idle_ms` (THALWEG_LIMITS__IDLE_MS)?"]);
    }

    #[test]
    fn a_value_that_cannot_be_is_refused_with_its_place() {
        given("[limits]\nidle_ms = \"long\"\n").refused(&["broker.toml:2:1", "limits.idle_ms", "a duration"]);
        given("[limits]\nidle_ms = -1\n").refused(&["broker.toml:2:1", "limits.idle_ms", "-1"]);
        given("node_id = -1\n").refused(&["broker.toml:1:1", "node_id=-1: must be 0 or more"]);
        given("[engine]\ngroup.bytes_max = 4097\n")
            .refused(&["broker.toml:2:7", "engine.group.bytes_max=4097"]);
        given("[[listeners]]\naddress = \"0.0.0.0:1\"\n").refused(&["broker.toml:2:1", "`advertised`"]);
        given("[[listeners]]\ntls = { key = \"a\" }\n").refused(&["broker.toml:2", "certificate"]);
        given("[limits]\nidle_ms = 1.000\n").refused(&["broker.toml:2:1", "is ambiguous"]);
        given("[limits]\nidle_ms = \"30M\"\n").refused(&["broker.toml:2:1", "30min for minutes"]);
        given("[limits]\nframe_bytes_max = \"8GiB\"\n").refused(&["broker.toml:2:1", "too large"]);
        given("[limits]\nidle_ms = 5min # five\n").refused(&["broker.toml:2:", "idle_ms = \"5min\""]);
        given("[store]\nurl = \u{201c}a\u{201d}\n").refused(&["broker.toml:2:", "typographic quotes"]);
        given("limits = 5\n").refused(&["broker.toml:1:1", "limits"]);
    }
}
