//! Starts an engine from flags and settings.

use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg::config::Access;
use thalweg::internal::memory::resolved;
use thalweg::internal::{open_shared, store_url};
use thalweg::{Config, Engine};
use thalweg_remote::internal::tiered::{Attachment, absolute_url};
use thalweg_remote::tier::TierConfig;

use crate::settings;
use crate::status::{Failure, Status};

/// Settings for tests: a few MiB of memory and disk.
pub const THALWEG_SMALL: u32 = 1;
/// Opens an existing log for reading. It takes no lock, so a writer may run, stop or start at any time.
pub const THALWEG_READ_ONLY: u32 = 2;
/// Passes new records to readers in other processes through shared memory, which is faster than the files.
pub const THALWEG_SHARE_TAIL: u32 = 4;
/// Lets all processes that give this flag write. The first owns the log and serves the others, its guests, of
/// which one takes over when it ends. Only the owner can have appenders.
pub const THALWEG_SHARED: u32 = 8;
/// As `THALWEG_SHARED`, but this process never owns the log, and waits for one that does.
pub const THALWEG_GUEST: u32 = 16;

const HOW_TO_SHARE: &str = "If several processes write, open the log as shared in all of them";

/// The settings that are not in `Config`. A Rust program passes them to `Engine::open_on_cores` and to
/// `thalweg_remote::open_with`.
#[derive(Default, Serialize, Deserialize)]
struct Arguments {
    cores: Option<Vec<usize>>,
    store: Option<String>,
    recover: bool,
    tier: TierConfig,
}

fn invalid(error: impl ToString) -> Failure {
    Failure::new(Status::Invalid, error)
}

/// The checked arguments of a call that opens a log.
pub(crate) struct Request {
    config: Config,
    cores: Option<Vec<usize>>,
    /// The URL of the object store.
    pub(crate) store: Option<String>,
    recover: bool,
    tier: TierConfig,
    pub(crate) is_read_only: bool,
    shares_tail: bool,
}

impl Request {
    pub(crate) fn parse(directory: &Path, flags: u32, settings: &str) -> Result<Request, Failure> {
        if flags & !(THALWEG_SMALL | THALWEG_READ_ONLY | THALWEG_SHARE_TAIL | THALWEG_SHARED | THALWEG_GUEST)
            != 0
        {
            return Err(invalid(format!("unknown flags in {flags:#x}")));
        }
        let has = |flag| flags & flag != 0;
        let (is_read_only, shares_tail) = (has(THALWEG_READ_ONLY), has(THALWEG_SHARE_TAIL));
        if is_read_only && shares_tail {
            return Err(invalid("a read-only log has no tail to share"));
        }
        let preset = if has(THALWEG_SMALL) { Config::small("") } else { Config::new("") };
        let is_argument = |setting: &&str| {
            ["cores=", "store=", "recover=", "tier."].iter().any(|it| setting.starts_with(it))
        };
        let (arguments, settings): (Vec<_>, Vec<_>) = settings.split_whitespace().partition(is_argument);
        let Arguments { cores, store, recover, tier } =
            settings::apply(Arguments::default(), &arguments.join(" "))?;
        if recover && (is_read_only || store.is_none()) {
            return Err(invalid("`recover` needs a `store`, and a log that is not read-only"));
        }
        let store = store.as_deref().map(absolute_url).transpose()?;
        tier.validate().map_err(invalid)?;
        // The path comes last, because it need not be UTF-8.
        let mut config = settings::apply(preset, &settings.join(" "))?.with_data_dir(directory);
        config.access = match (has(THALWEG_GUEST), has(THALWEG_SHARED)) {
            (false, false) => Access::Exclusive,
            _ if is_read_only => {
                return Err(invalid("a read-only log takes no lock, and need not be shared"));
            }
            (true, _) => Access::Guest,
            (false, true) => Access::Shared,
        };
        Ok(Request { config, cores, store, recover, tier, is_read_only, shares_tail })
    }

    pub(crate) fn start_engine(self) -> Result<Engine, Failure> {
        let Request { config, cores, store, recover, tier, is_read_only, shares_tail } = self;
        let shared_bytes = resolved(&config).cache.bytes / 4;
        let attachment =
            store.map(|url| Attachment::new(&config.data_dir, &url, tier.clone())).transpose()?;
        let (is_shared, data_dir) = (config.access != Access::Exclusive, config.data_dir.clone());
        let recorded = || store_url(data_dir).ok().flatten();
        let url = attachment.as_ref().map(|it| it.url.clone()).or_else(|| is_shared.then(recorded).flatten());
        let start = move |config: Config| {
            let open = || match &cores {
                _ if is_read_only => Engine::open_read_only(config),
                Some(cores) => Engine::open_on_cores(config, cores),
                None => Engine::open(config),
            };
            match &attachment {
                _ if is_read_only => open().map_err(Failure::from),
                Some(attachment) if recover => attachment.open_or_recover(open).map_err(Failure::from),
                Some(attachment) => attachment.open(open).map_err(Failure::from),
                None => {
                    open().map_err(Failure::from).and_then(|engine| with_recorded_store(engine, tier.clone()))
                }
            }
        };
        let engine = if is_shared { open_shared(config, url, start) } else { start(config) };
        let engine = engine.map_err(|failure| match failure {
            Failure { status: Status::Locked, message, .. } if !is_read_only => {
                Failure::new(Status::Locked, format!("{message}. {HOW_TO_SHARE}"))
            }
            failure => failure,
        })?;
        if shares_tail {
            engine.share_tail(shared_bytes).map_err(|error| Failure::new(Status::Storage, error))?;
        }
        Ok(engine)
    }
}

/// The log goes on with the store that it was last opened with, if there is one.
fn with_recorded_store(mut engine: Engine, tier: TierConfig) -> Result<Engine, Failure> {
    let has_settings = tier != TierConfig::default();
    if !thalweg_remote::attach_recorded(&mut engine, tier)? && has_settings {
        return Err(invalid("the settings of `tier` need a store, and the log has none"));
    }
    Ok(engine)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: u32, settings: &str) -> Option<Config> {
        Request::parse(Path::new("log"), flags, settings).ok().map(|it| it.config)
    }

    #[test]
    fn a_setting_is_auto_until_it_is_set() {
        assert_eq!(parse(THALWEG_SMALL, "io_policy=balanced"), Some(Config::small("log")));
        assert_eq!(parse(0, "cache.bytes=1 cache.bytes=auto threads.pin=auto"), Some(Config::new("log")));
        let set = parse(0, "cache.bytes=134217728 threads.pin=true maintenance.disk_iops=99").unwrap();
        assert_eq!((set.cache.bytes, set.threads.pin, set.maintenance.disk_iops), (128 << 20, true, 99));
        assert_eq!(
            ["cache.bytes=true", "cache.bytes=-1", "threads.pin=2"].map(|it| parse(0, it)),
            [None, None, None]
        );
    }
}
