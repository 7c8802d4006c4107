//! Settings from the environment: `THALWEG_LIMITS__CONNECTIONS_MAX` is `limits.connections_max`.

use std::ffi::OsString;

use anyhow::{Context, bail};

use crate::config::kafka;
use crate::config::keys::Keys;
use crate::config::layers::{Layers, Source};
use crate::config::layout;
use crate::terminal::output::warn;

const PREFIX: &str = "THALWEG_";
/// Separates the parts of a key, which contain single underscores.
const DOT: &str = "__";
/// The variables that are not settings, without the prefix.
const OTHER_VARIABLES: [&str; 16] = [
    "BROKER",
    "CA",
    "CERT",
    "CLIENT_CONFIG",
    "CONFIG",
    "DATA_DIR",
    "KEY",
    "LOG",
    "NEW_PASSWORD",
    "PASSWORD",
    "PASSWORD_FILE",
    "SASL",
    "TIMEOUT",
    "TLS",
    "TOKEN_FILE",
    "USER",
];
/// Plausible guesses that no spelling rule leads to the right variable.
const GUESSES: [(&str, &str); 9] = [
    ("ADVERTISED", "LISTENERS__0__ADVERTISED"),
    ("BOOTSTRAP_SERVER", "BROKER"),
    ("BOOTSTRAP_SERVERS", "BROKER"),
    ("CONFIG_FILE", "CONFIG"),
    ("DATA", "DATA_DIR"),
    ("DIR", "DATA_DIR"),
    ("LISTEN", "LISTENERS__0__ADDRESS"),
    ("LOG_LEVEL", "LOG"),
    ("USERNAME", "USER"),
];

/// The variable that sets a key of the broker.
pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.to_uppercase().replace('.', DOT))
}

/// The key, name and value of each variable with the prefix, sorted so that a list is filled in order.
fn prefixed(variables: &[(OsString, OsString)]) -> Vec<(String, &str, &OsString)> {
    let ours = variables.iter().filter_map(|(name, value)| {
        let name = name.to_str()?;
        Some((name.strip_prefix(PREFIX)?.to_lowercase().replace(DOT, "."), name, value))
    });
    let mut ours: Vec<_> = ours.collect();
    ours.sort();
    ours
}

fn put(layers: &mut Layers, key: &str, name: &str, value: &OsString) -> anyhow::Result<()> {
    if layers.keys.example(key).is_some_and(|example| example.is_object()) {
        bail!("{name}: `{key}` is a table of settings: add {DOT} and the name of one");
    }
    let text = value.to_str().with_context(|| format!("{name} is not valid UTF-8"))?;
    layers.put_text(key, text, Source::Environment(name.to_owned()))
}

/// Applies the environment to the broker's settings.
///
/// A variable with two underscores in a row is meant for a setting, so it is refused if there is none. Others
/// may belong to something else: Kubernetes defines `THALWEG_PORT` for a service of that name.
pub(super) fn apply(layers: &mut Layers, variables: &[(OsString, OsString)]) -> anyhow::Result<()> {
    for (key, name, value) in prefixed(variables) {
        if key.contains('.') || layers.keys.example(&key).is_some() || layers.keys.renamed(&key).is_some() {
            put(layers, &key, name, value)?;
        }
    }
    // Kafka's container images are configured with these.
    for name in variables.iter().filter_map(|(name, _)| name.to_str()) {
        let setting = name.strip_prefix("KAFKA_CFG_").or_else(|| name.strip_prefix("KAFKA_"));
        if let Some(setting) = setting.filter(|setting| kafka::equivalent(setting).is_some()) {
            warn(format_args!("{name} is ignored: {}", layers.keys.hint(&setting.to_lowercase(), true)));
        }
    }
    Ok(())
}

/// Applies the engine's variables to its settings. As in its own file, `ENGINE__` may be left out.
pub(super) fn apply_to_engine(layers: &mut Layers, variables: &[(OsString, OsString)]) -> anyhow::Result<()> {
    let broker = Keys::broker();
    let is_read = |key: &str| key.contains('.') || layout::engine_key(key).is_some();
    for (key, name, value) in prefixed(variables).into_iter().filter(|(key, ..)| is_read(key)) {
        let own = key.strip_prefix("engine.").unwrap_or(&key);
        if layers.keys.example(own).is_some() || layers.keys.renamed(own).is_some() {
            put(layers, own, name, value)?;
        } else if broker.example(&key).is_none() {
            warn(format_args!("{name} is not a setting and is ignored: {}", broker.hint(&key, true)));
        }
    }
    Ok(())
}

/// Warns of variables that nothing reads but that resemble one of ours, or one of Kafka's settings.
pub(crate) fn warn_of_mistyped_variables() {
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if let Some(hint) = mistyped(&name) {
            warn(format_args!("{name} is not a setting and is ignored: {hint}"));
        }
    }
}

fn mistyped(name: &str) -> Option<String> {
    let upper = name.to_uppercase();
    let (rest, has_prefix) = (upper.strip_prefix(PREFIX)?, name.starts_with(PREFIX));
    let (keys, key) = (Keys::broker(), rest.to_lowercase().replace(DOT, "."));
    // The commands that load settings check those with two underscores.
    let is_read = key.contains('.') || keys.example(&key).is_some() || keys.renamed(&key).is_some();
    if has_prefix && (is_read || OTHER_VARIABLES.contains(&&name[PREFIX.len()..])) {
        return None;
    }
    let guess = GUESSES.iter().find(|guess| guess.0 == rest).map(|guess| guess.1);
    // Short names are too close to each other, and to those of other programs, for a typo to be recognised.
    let resembles = |other: &&str| strsim::damerau_levenshtein(other, rest) * 4 <= rest.len();
    if let Some(other) = guess.or_else(|| OTHER_VARIABLES.into_iter().find(resembles)) {
        return Some(format!("did you mean {PREFIX}{other}?"));
    }
    if kafka::equivalent(&key).is_some() {
        return Some(keys.hint(&key, true));
    }
    keys.nearest_value(&key).map(|key| format!("did you mean {}?", variable(&key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_variable_gets_the_right_name() {
        for (wrong, right) in [
            ("THALWEG_SECURITY_AUTHORIZATION", "THALWEG_SECURITY__AUTHORIZATION"),
            ("THALWEG_SECURITY_AUTHORISATION", "THALWEG_SECURITY__AUTHORIZATION"),
            ("thalweg_limits__idle_ms", "THALWEG_LIMITS__IDLE_MS"),
            ("THALWEG_WAL_FILE_BYTES", "THALWEG_ENGINE__WAL__FILE_BYTES"),
            ("THALWEG_SHARDS", "THALWEG_ENGINE__SHARDS"),
            ("THALWEG_LISTENERS_0_ADDRESS", "THALWEG_LISTENERS__0__ADDRESS"),
            ("THALWEG_NUM_PARTITIONS", "THALWEG_TOPICS__PARTITIONS"),
            ("THALWEG_DATADIR", "THALWEG_DATA_DIR"),
            ("thalweg_data_dir", "THALWEG_DATA_DIR"),
            ("THALWEG_BROKERS", "THALWEG_BROKER?"),
            ("THALWEG_LOG_LEVEL", "THALWEG_LOG?"),
        ] {
            assert!(
                mistyped(wrong).is_some_and(|hint| hint.contains(right)),
                "{wrong}: {:?}",
                mistyped(wrong)
            );
        }
    }

    #[test]
    fn right_variables_and_those_of_other_programs_get_no_warning() {
        let right = ["LOG", "DATA_DIR", "NODE_ID", "LIMITS__IDLE_MS"];
        let kubernetes = ["PORT", "SERVICE_HOST", "PORT_9092_TCP_ADDR", "BROKER_PORT", "ADMIN_PORT"];
        for rest in right.into_iter().chain(kubernetes).chain(["SEED", "STORES", "COMMIT", "TEST_DIR"]) {
            assert_eq!(mistyped(&format!("{PREFIX}{rest}")), None, "{rest}");
        }
    }
}
