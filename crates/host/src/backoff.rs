//! Exponential backoff between retries, up to a maximum delay.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tidemark_protocol::env::Random;

/// The delays of one series of retries. The series never ends: the caller decides when to give up.
#[derive(Debug)]
pub struct Backoff {
    builder: ExponentialBuilder,
    pauses: ExponentialBackoff,
}

impl Backoff {
    /// The first pause is `min`, and none is longer than `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        let builder = ExponentialBuilder::new()
            .with_min_delay(min.min(max))
            .with_max_delay(max)
            .without_max_times()
            // A fixed seed keeps the `backon` crate from reading system randomness, which it does even with jitter off.
            .with_jitter_seed(0);
        let pauses = builder.build();
        Self { builder, pauses }
    }

    pub fn pause(&mut self) -> Duration {
        self.pauses.next().expect("the series has no end")
    }

    /// Starts over with the shortest pause.
    pub fn reset(&mut self) {
        self.pauses = self.builder.build();
    }
}

/// Shortens a pause by up to half, so that nodes which failed together do not try again together.
pub fn jitter(pause: Duration, random: &dyn Random) -> Duration {
    let [a, b, c, d, ..] = random.bytes16();
    let draw = f64::from(u32::from_le_bytes([a, b, c, d])) / f64::from(u32::MAX);
    pause.mul_f64(0.5 + 0.5 * draw)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    struct Fixed(u8);

    impl Random for Fixed {
        fn bytes16(&self) -> [u8; 16] {
            [self.0; 16]
        }
    }

    #[test]
    fn pauses_double_up_to_the_bound_and_start_over_after_reset() {
        let mut backoff = Backoff::new(SECOND, 3 * SECOND);
        let pauses = [(); 5].map(|()| backoff.pause().as_secs());
        assert_eq!(pauses, [1, 2, 3, 3, 3]);
        backoff.reset();
        assert_eq!(backoff.pause(), SECOND);
    }

    #[test]
    fn jitter_leaves_between_half_and_all_of_a_pause() {
        assert_eq!(jitter(SECOND, &Fixed(0)), SECOND / 2);
        assert_eq!(jitter(SECOND, &Fixed(255)), SECOND);
    }
}
