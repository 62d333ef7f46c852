//! A cheap timer for hyper's header read timeout.
//!
//! hyper starts a new timeout for every request, which would update Tokio's timer wheel thousands of times a second. Instead, each
//! connection reuses one timer. If it fires before the current timeout's deadline, it is reset to that deadline.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;

/// The timer of one connection. All its waits are equally long, so one that begins later ends later.
#[derive(Default)]
pub(crate) struct HeaderTimer {
    alarm: Arc<Mutex<Option<Alarm>>>,
}

/// The timer that the waits share. It never fires after the end of the current wait.
type Alarm = Pin<Box<tokio::time::Sleep>>;

struct Wait {
    alarm: Arc<Mutex<Option<Alarm>>>,
    until: Instant,
}

impl Timer for HeaderTimer {
    /// Uses the runtime's clock, which a simulation controls.
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, until: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(Wait {
            alarm: Arc::clone(&self.alarm),
            until,
        })
    }
}

impl Sleep for Wait {}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // The lock is uncontended: only the connection's own task takes it.
        let mut alarm = self.alarm.lock();
        let until = self.until.into();
        let alarm = alarm.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        loop {
            ready!(alarm.as_mut().poll(cx));
            if alarm.deadline() >= until {
                return Poll::Ready(());
            }
            alarm.as_mut().reset(until);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const WAIT: Duration = Duration::from_millis(40);

    async fn is_over(wait: &mut Pin<Box<dyn Sleep>>) -> bool {
        poll_fn(|cx| Poll::Ready(wait.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test]
    async fn a_wait_that_began_later_ends_later_and_not_with_the_first() {
        let timer = HeaderTimer::default();
        let mut first = timer.sleep(WAIT);
        assert!(!is_over(&mut first).await);
        drop(first);
        tokio::time::sleep(WAIT / 2).await;
        // The first round finds the alarm of the first wait, and the second an alarm that has fired.
        for _ in 0..2 {
            let begun = Instant::now();
            timer.sleep(WAIT).await;
            assert!(begun.elapsed() >= WAIT, "{:?}", begun.elapsed());
        }
    }
}
