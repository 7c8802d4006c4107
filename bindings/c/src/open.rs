//! Opens a data directory from flags and settings.

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::{AppendError, Config, Engine, IoPolicy, MaintenanceConfig};

use crate::handles::LogHandle;
use crate::log::{THALWEG_READ_ONLY, THALWEG_SHARE_TAIL, THALWEG_SMALL};
use crate::read_only::ReadOnlyLog;
use crate::settings;
use crate::status::{Failure, Status};

/// What a Rust program sets with calls, and not in `Config`.
#[derive(Default, Serialize, Deserialize)]
struct Options {
    cores: Option<Vec<usize>>,
    io_policy: IoPolicy,
    maintenance: MaintenanceConfig,
    prefault_cache: bool,
}

fn is_option(setting: &&str) -> bool {
    matches!(setting.split(['.', '=']).next(), Some("cores" | "io_policy" | "maintenance" | "prefault_cache"))
}

fn invalid(error: impl ToString) -> Failure {
    Failure::new(Status::Invalid, error)
}

/// The checked arguments of a call that opens a log.
pub(crate) struct Request {
    config: Config,
    options: Options,
    is_read_only: bool,
    shares_tail: bool,
    /// Whether pinning was asked for explicitly, so that it applies in a container too.
    always_pins: bool,
}

impl Request {
    pub(crate) fn parse(directory: &Path, flags: u32, settings: &str) -> Result<Request, Failure> {
        if flags & !(THALWEG_SMALL | THALWEG_READ_ONLY | THALWEG_SHARE_TAIL) != 0 {
            return Err(invalid(format!("unknown flags in {flags:#x}")));
        }
        let has = |flag| flags & flag != 0;
        let (is_read_only, shares_tail) = (has(THALWEG_READ_ONLY), has(THALWEG_SHARE_TAIL));
        if is_read_only && shares_tail {
            return Err(invalid("a read-only log has no tail to share"));
        }
        let preset = if has(THALWEG_SMALL) { Config::small("") } else { Config::new("") };
        let (options, settings): (Vec<_>, Vec<_>) = settings.split_whitespace().partition(is_option);
        let options = settings::apply(Options::default(), &options.join(" "))?;
        options.maintenance.validate().map_err(invalid)?;
        // The path comes last, because it need not be UTF-8.
        let config = Config { data_dir: directory.into(), ..settings::apply(preset, &settings.join(" "))? };
        let always_pins = config.threads.pin && settings.iter().any(|it| it.starts_with("threads.pin="));
        Ok(Request { config, options, is_read_only, shares_tail, always_pins })
    }

    pub(crate) fn start_engine(self) -> Result<Engine, Failure> {
        let Request { config, options, is_read_only, shares_tail, always_pins } = self;
        let shared_bytes = config.cache.bytes / 4;
        let engine = match &options.cores {
            _ if is_read_only => Engine::open_read_only(config),
            Some(cores) => Engine::open_on_cores(config, cores),
            None if always_pins => Engine::open_pinned(config),
            None => Engine::open(config),
        }?;
        engine.configure_maintenance(options.maintenance).map_err(invalid)?;
        engine.set_io_policy(options.io_policy);
        if options.prefault_cache {
            for ticket in engine.prefault_cache() {
                ticket.wait().ok_or_else(|| engine.ended().unwrap_or(AppendError::Closed))?;
            }
        }
        if shares_tail {
            engine.share_tail(shared_bytes).map_err(|error| Failure::new(Status::Storage, error))?;
        }
        Ok(engine)
    }
}

/// The owner of an open log.
#[non_exhaustive]
pub struct OpenLog {
    pub handle: LogHandle,
    /// None if the log is read-only.
    engine: Option<Engine>,
}

impl OpenLog {
    pub fn open(directory: &Path, flags: u32, settings: &str) -> Result<OpenLog, Failure> {
        let request = Request::parse(directory, flags, settings)?;
        if request.is_read_only {
            let handle = LogHandle::ReadOnly(Arc::new(ReadOnlyLog::open(directory)?));
            return Ok(OpenLog { handle, engine: None });
        }
        let engine = request.start_engine()?;
        Ok(OpenLog { handle: LogHandle::Writer(engine.log().clone()), engine: Some(engine) })
    }

    pub fn close(self) -> Result<(), Failure> {
        if let LogHandle::ReadOnly(log) = &self.handle {
            log.close()?;
        }
        Ok(self.engine.map_or(Ok(()), Engine::close)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_setting_pins_in_a_container() {
        let pins = |settings| Request::parse(Path::new("log"), 0, settings).ok().map(|it| it.always_pins);
        assert_eq!(["", "threads.pin=false", "threads.pin=true"].map(pins), [false, false, true].map(Some));
    }
}
