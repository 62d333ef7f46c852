//! The real system clock and random number source.

use std::time::{SystemTime, UNIX_EPOCH};

use tidemark_protocol::env::{Clock, Random};

#[derive(Debug)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        #[allow(clippy::disallowed_methods)] // this is the handle that all others take
        let now = SystemTime::now();
        // Treat a time before 1970 as 1970: both are wrong anyway.
        let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(crate::os::time_since_boot().as_millis()).unwrap_or(u64::MAX)
    }
}

#[derive(Debug)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn bytes16(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the system gives random bytes from early boot on");
        bytes
    }
}
