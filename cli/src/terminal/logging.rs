//! The log on standard error: one line for each event, whatever its fields contain.

use std::fmt;
use std::io::{self, IsTerminal};

use thalweg_remote::internal::redact;
use tracing::field::Field;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};
use tracing_subscriber::{EnvFilter, Layer};

use crate::terminal::escape::escaped;
use crate::terminal::output::warn;

const VARIABLE: &str = "THALWEG_LOG";

/// Warnings, and two events that are none but that an operator looks for: the broker closed an idle
/// connection, and uploads succeed again.
// openraft warns of every missed heartbeat, and the node reports an unreachable peer itself.
const DEFAULT: &str =
    "warn,openraft=error,thalweg_broker::server::disconnects=info,thalweg_remote::tier::status=info";

/// This module warns when io_uring cannot register something, as under an ordinary user's default limits.
const NO_TUNING_ADVICE: &str = ",thalweg_io::uring::registered=error";

/// Logs warnings and errors, or what `THALWEG_LOG` asks for.
pub(crate) fn start(wants_tuning_advice: bool) {
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::util::SubscriberInitExt;
    let mut directives = directives(&std::env::var(VARIABLE).unwrap_or_default());
    if directives == DEFAULT && !wants_tuning_advice {
        directives += NO_TUNING_ADVICE;
    }
    let filter =
        EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).parse_lossy(directives);
    tracing_subscriber::registry().with(layer(io::stderr, io::stderr().is_terminal())).with(filter).init();
}

/// The filter's directives. It takes any unknown word for a crate's name, so a mistyped level would turn
/// the log off.
fn directives(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() {
        return DEFAULT.to_owned();
    }
    let is_word = text.chars().all(char::is_alphabetic);
    if !is_word || text == "thalweg" || text.parse::<LevelFilter>().is_ok() {
        return text.to_owned();
    }
    if !text.eq_ignore_ascii_case("warning") {
        warn(format_args!(
            "{VARIABLE}={text} is not a log level: use error, warn, info, debug, trace or off"
        ));
    }
    format!("warn,{text}")
}

fn layer<W>(writer: W, colours: bool) -> impl Layer<tracing_subscriber::Registry>
where
    W: for<'a> MakeWriter<'a> + 'static,
{
    tracing_subscriber::fmt::layer()
        .fmt_fields(fields())
        .with_writer(writer)
        .with_ansi(colours)
        .with_target(false)
        // It would report a failed write on standard error, and panic if that is what failed.
        .log_internal_errors(false)
}

/// Formats the message and the fields without secrets, and with their control characters escaped.
fn fields() -> impl for<'a> FormatFields<'a> + 'static {
    let field = |out: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug| {
        if field.name() != "message" {
            write!(out, "{}=", field.name().trim_start_matches("r#"))?;
        }
        out.write_str(&escaped(&redact::text(&format!("{value:?}"))))
    };
    debug_fn(field).delimited(" ")
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::registry().with(layer(file.reopen().unwrap(), false));
        let id = "a\n\x1b[2J\u{9b}\u{202e}";
        tracing::subscriber::with_default(subscriber, || {
            let _span = tracing::warn_span!("connection", client = %id).entered();
            tracing::warn!(group = %id, count = 2, "{id} left");
        });
        let (line, id) = (std::fs::read_to_string(file.path()).unwrap(), r"a\n\u{1b}[2J\u{9b}\u{202e}");
        let want = format!(" WARN connection{{client={id}}}: {id} left group={id} count=2\n");
        assert!(line.ends_with(&want), "{line}");
    }

    #[test]
    fn a_mistyped_level_leaves_warnings_on() {
        assert_eq!(["verbose", "WARNING"].map(directives), ["warn,verbose", "warn,WARNING"]);
        assert_eq!(["INFO\r", "", "thalweg=debug"].map(directives), ["INFO", DEFAULT, "thalweg=debug"]);
    }
}
