//! The file `clock`, in which a voter keeps the state of its [`SteadyClock`] for its next start.
//!
//! The file has a magic, the state as JSON, and the CRC-32 of both. If it is missing, the time of the last run is estimated from the
//! modification times of other files.

use std::io;
use std::sync::Arc;

use tidemark_host::data_directory::{APPLIED, CLOCK, DATABASES};
use tidemark_host::{ClockState, DiskPath, LastRun, SteadyClock};
use tidemark_protocol::checked_json::{decode, encode};
use tidemark_protocol::env::Clock;

const MAGIC: &[u8; 8] = b"TMCLK\0\0\x01";

/// Returns the clock of a voter that starts in `directory`.
pub(crate) fn load(directory: &DiskPath, machine: Arc<dyn Clock>) -> Arc<SteadyClock> {
    let bytes = directory.join(CLOCK).read().unwrap_or_default();
    let last_run = match decode(MAGIC, &bytes) {
        Some(state) => LastRun::Stored(state),
        None => last_written_ms(directory).map_or(LastRun::None, LastRun::Files),
    };
    Arc::new(SteadyClock::new(machine, last_run))
}

fn last_written_ms(directory: &DiskPath) -> Option<u64> {
    let files = [APPLIED, DATABASES]
        .into_iter()
        .filter_map(|name| directory.join(name).metadata().ok());
    let seconds = files.map(|it| it.modified.0).max()?;
    u64::try_from(seconds).ok()?.checked_mul(1000)
}

/// Replaces the file durably. Blocks.
pub(crate) fn store(directory: &DiskPath, state: &ClockState) -> io::Result<()> {
    let bytes = encode(MAGIC, state);
    directory
        .join(CLOCK)
        .try_replace_with(|file| file.write_all(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/clock-1");

    #[test]
    fn version_1_is_read_whole_or_not_at_all() {
        let decode = |bytes: &[u8]| decode::<ClockState>(MAGIC, bytes);
        assert_eq!(
            decode(GOLDEN).map(|it| encode(MAGIC, &it)).as_deref(),
            Some(GOLDEN)
        );
        for at in 0..GOLDEN.len() {
            let mut damaged = GOLDEN.to_vec();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&GOLDEN[..at])), (None, None));
        }
    }
}
