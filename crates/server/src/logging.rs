//! Writes log lines to standard error, as text or JSON, and passes spans to an OpenTelemetry collector.
//!
//! A separate thread writes the lines, because standard error can block: a pipe may be full, or a disk busy. Blocking a Tokio worker
//! could delay Raft heartbeats and cost the leader its lease. When 16,384 lines are queued, further ones are dropped and counted.

mod fields;

use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use anyhow::Context;
use tidemark_host::redact;
use tidemark_protocol::trace::TARGET;
use tracing::Level;
use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, filter};

use self::fields::EscapedFields;
use crate::config::LogFormat;
use crate::telemetry::Telemetry;

/// The usual variable for the log filter of a Rust program.
const RUST_LOG: &str = "RUST_LOG";
/// Silences the consensus library unless a filter names it. It would log each step and each unanswered heartbeat, which fills a
/// disk. Tidemark logs each failure itself, once and with its cause.
const LIBRARY_FILTER: &str = "openraft=off";
/// The limit on queued log lines. They take a few megabytes.
const LINES_MAX: usize = 16_384;
/// The name of the thread that writes the lines.
const THREAD: &str = "log-lines";

/// Counts the lines that this process dropped.
static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();

/// Keeps logging alive. When it is dropped, it waits up to a second for the queued lines to be written.
#[must_use]
#[derive(Debug)]
pub struct Logging(#[expect(dead_code)] WorkerGuard);

/// Starts logging, once per process. The filter is `text`, or else `RUST_LOG`, or else `otherwise`. With `telemetry`, spans also
/// go to the collector, together with the warnings and errors that are logged within them.
pub fn start(
    text: Option<&str>,
    format: LogFormat,
    otherwise: &str,
    telemetry: Option<&Telemetry>,
) -> anyhow::Result<Logging> {
    let from_environment = std::env::var(RUST_LOG).ok().filter(|text| !text.is_empty());
    let text = text.or(from_environment.as_deref()).unwrap_or(otherwise);
    let wanted = filter(text)?;
    let (writer, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(LINES_MAX)
        .thread_name(THREAD)
        .finish(Redacted(io::stderr()));
    let dropped = writer.error_counter();
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(writer);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = match format {
        LogFormat::Human => lines.fmt_fields(EscapedFields).boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    let started = match telemetry {
        // This filters the whole subscriber, so a disabled line or span costs one comparison.
        None => lines
            .with_subscriber(Registry::default())
            .with(wanted)
            .try_init(),
        Some(telemetry) => {
            let spans = filter::filter_fn(|what| {
                what.target() == TARGET || (what.is_event() && *what.level() <= Level::WARN)
            });
            let spans = tracing_opentelemetry::layer()
                .with_tracer(telemetry.tracer())
                // Omit each span's source location and thread, which are of no use.
                .with_location(false)
                .with_threads(false)
                .with_tracked_inactivity(false)
                .with_context_activation(false)
                .with_filter(spans.with_max_level_hint(Level::DEBUG));
            Registry::default()
                .with(lines.with_filter(wanted))
                .with(spans)
                .try_init()
        }
    };
    started.map_err(|error| anyhow::anyhow!("start logging: {error}"))?;
    DROPPED.get_or_init(|| dropped);
    Ok(Logging(guard))
}

/// Hides the secrets in log lines, such as the password in a URL that a library's error names. Each write is a whole line.
struct Redacted<W>(W);

impl<W: Write> Write for Redacted<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let shown = redact::secrets(&String::from_utf8_lossy(line));
        self.0.write_all(shown.as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Builds the filter for `text`. A level without a module does not apply to [`LIBRARY_FILTER`].
fn filter(text: &str) -> anyhow::Result<EnvFilter> {
    // The user's directives come last, because the later of two directives for one module wins.
    let filter = EnvFilter::try_new(format!("{LIBRARY_FILTER},{text}"));
    filter.with_context(|| format!("log filter '{text}'"))
}

/// Returns the number of log lines that this process dropped.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED.get().map_or(0, ErrorCounter::dropped_lines) as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// Returns the lines that `log` writes under this filter.
    fn logged(text: &str, log: fn()) -> Vec<String> {
        #[derive(Clone, Default)]
        struct Written(Arc<Mutex<Vec<u8>>>);
        impl io::Write for Written {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0.lock().write(bytes)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let written = Written::default();
        let writer = written.clone();
        let layer = tracing_subscriber::fmt::layer()
            .fmt_fields(EscapedFields)
            .without_time()
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .with_writer(move || writer.clone());
        let subscriber = Registry::default().with(layer).with(filter(text).unwrap());
        tracing::subscriber::with_default(subscriber, log);
        let written = written.0.lock().clone();
        let written = String::from_utf8(written).unwrap();
        written.lines().map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn a_name_in_a_field_cannot_steer_the_terminal() {
        let lines = logged("info", || tracing::warn!(table = %"a\x1b[2J\r", "failed"));
        assert_eq!(lines, [r"failed table=a\u{1b}[2J\r"]);
    }

    #[test]
    fn a_level_selects_tidemark_and_libraries_must_be_named() {
        let lines = |text| {
            logged(text, || {
                tracing::info!(target: "tidemark_primary::voter", "ours");
                tracing::info!(target: "openraft::core", "consensus");
            })
        };
        for text in ["info", "trace", "info,tidemark_trace=debug"] {
            assert_eq!(lines(text), ["ours"], "{text}");
        }
        assert_eq!(lines("warn,openraft=info"), ["consensus"]);
        assert_eq!(lines("info,openraft=info"), ["ours", "consensus"]);
        assert!(filter("info,=").is_err());
    }
}
