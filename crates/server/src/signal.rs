//! Signals that ask the process to stop or to reload.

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

/// Keeps the process running on SIGHUP, which operators send to reload a daemon, and logs what a node rereads.
///
/// The process then outlives its terminal, so only a node that runs as a process of its own calls this.
pub fn survive_hangups() -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::info!(
                "SIGHUP has no effect: the node rereads its files of secrets, tokens, token keys, apps and TLS certificates by \
                 itself. Any other change, also of the configuration file, needs a restart"
            );
        }
    });
    Ok(())
}
