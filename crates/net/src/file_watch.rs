//! Files that are read again when they change.

use std::path::Path;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

/// How often the files are reread. Change notifications would miss changes on network disks and replaced directories.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The content of each watched file, in the order of their paths.
pub type Content = Vec<Vec<u8>>;

/// Polls the files, and calls `on_change` when their content differs from the last known, initially `known`. A change must be stable
/// for two polls, so that a writer has time to update all the files.
pub async fn follow(paths: &[&Path], mut known: Content, mut on_change: impl FnMut(&Content)) -> ! {
    let mut seen = None;
    let mut missing = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let content = match read(paths).await {
            Ok(content) => content,
            Err((path, error)) => {
                if !missing {
                    let path = path.display();
                    warn!(%path, %error, "cannot read a file again; what it had counts on");
                }
                missing = true;
                continue;
            }
        };
        missing = false;
        if content == known {
            seen = None;
        } else if seen.as_ref() == Some(&content) {
            on_change(&content);
            known = content;
            seen = None;
        } else {
            seen = Some(content);
        }
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "settings are not on the node's disk"
)]
async fn read<'p>(paths: &[&'p Path]) -> Result<Content, (&'p Path, std::io::Error)> {
    let mut content = Vec::with_capacity(paths.len());
    for path in paths {
        let owned = path.to_path_buf();
        let file = tidemark_host::spawn_blocking(move || std::fs::read(owned)).await;
        let file = file.unwrap_or_else(|error| Err(error.into()));
        content.push(file.map_err(|error| (*path, error))?);
    }
    Ok(content)
}
