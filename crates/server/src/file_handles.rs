//! Finds out how many file handles the process may have.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidemark_host::os::FILE_HANDLES_MAX;

/// Raises the soft limit, which is often only 1024, to the hard limit, and returns it.
pub(crate) fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum.or(Some(FILE_HANDLES_MAX)),
        maximum: limit.maximum,
    };
    let current = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(%error, soft = ?limit.current, hard = ?limit.maximum, "the limit of file handles stays as it is");
            limit.current
        }
    };
    // None: unlimited.
    let handles = current.map_or(usize::MAX, |handles| {
        usize::try_from(handles).unwrap_or(usize::MAX)
    });
    tracing::debug!(handles, "file handles that this process may have");
    handles
}
