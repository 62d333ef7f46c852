//! Signals that ask the process to stop.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The exit code after a second signal: 128 plus SIGINT, as in shells.
const EXIT_SECOND_SIGNAL: i32 = 130;
/// How long to wait for the last log line to be written.
const LOG_FLUSH_DELAY: Duration = Duration::from_millis(20);

/// A token that is cancelled by the first SIGTERM or SIGINT. A second one ends the process at once.
pub fn stop_token() -> io::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = CancellationToken::new();
    let signalled = stop.clone();
    tokio::spawn(async move {
        loop {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            };
            if signalled.is_cancelled() {
                tracing::warn!(
                    signal = name,
                    "told twice to stop: not waiting for requests in flight"
                );
                tokio::time::sleep(LOG_FLUSH_DELAY).await;
                std::process::exit(EXIT_SECOND_SIGNAL);
            }
            tracing::info!(signal = name, "stopping");
            signalled.cancel();
        }
    });
    Ok(stop)
}
