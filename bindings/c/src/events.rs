//! Passes the engine's `tracing` warnings and errors to a host that has no subscriber of its own.

use std::fmt::{Debug, Write};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::status::{Failure, Status};

/// How serious a message of the engine is. The values are those of syslog.
#[repr(C)]
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Severity {
    /// Data is corrupt, or a shard has stopped.
    Error = 3,
    /// The log goes on, but may need attention.
    Warning = 4,
}

struct Forwarder(fn(Severity, String));

/// Calls `sink` with every later message, on the thread that reports it. Only the first call sets the sink.
pub fn forward_to(sink: fn(Severity, String)) -> Result<(), Failure> {
    let is_new = tracing::subscriber::set_global_default(Forwarder(sink)).is_ok();
    match is_new || tracing::dispatcher::get_default(tracing::Dispatch::is::<Forwarder>) {
        true => Ok(()),
        false => Err(Failure::new(Status::Invalid, "the program's own tracing subscriber gets the warnings")),
    }
}

impl Subscriber for Forwarder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let (mut message, mut fields) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        let is_error = *event.metadata().level() == Level::ERROR;
        self.0(if is_error { Severity::Error } else { Severity::Warning }, message + &fields);
    }

    // No span is enabled.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
