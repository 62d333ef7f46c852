//! Classifies disk errors.

use std::error::Error;
use std::io::{self, ErrorKind};

/// Whether `error` is an I/O error other than a full disk.
///
/// Retrying such an error is unsafe, because earlier writes may be lost too. A full disk is recoverable:
/// [`replace`](crate::DiskPath::replace) leaves the old file intact.
pub fn is_disk_broken(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let mut of_io = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    of_io.any(|error| {
        !matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        )
    })
}

/// Turns the error for a missing file or folder into `None`.
pub fn if_exists<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("above")]
    struct Above(#[source] io::Error);

    #[test]
    fn a_full_disk_is_not_broken_and_one_with_io_errors_is() {
        let [input_output, no_space, over_quota] =
            [Errno::IO, Errno::NOSPC, Errno::DQUOT].map(io::Error::from);
        assert!(is_disk_broken(&Above(input_output)));
        assert!(!is_disk_broken(&Above(no_space)));
        assert!(!is_disk_broken(&over_quota));
        assert!(!is_disk_broken(&std::fmt::Error), "no disk in it");
    }
}
