//! Progress bars and spinners. They appear on standard error, and only if it is a terminal.

use std::io::IsTerminal as _;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::terminal;

/// Work that ends within this time shows no indicator.
const DELAY: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(150);

/// The indicators that are on the screen.
static SHOWN: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
/// Set while an indicator made with `hide_others` exists, which hides any new ones.
static HIDE_OTHERS: AtomicBool = AtomicBool::new(false);

/// A progress indicator. Dropping it removes it from the screen.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct Progress {
    /// The underlying bar, which provides `inc`, `set_position`, `set_length`, `wrap_read` and others.
    #[deref]
    bar: ProgressBar,
    /// The thread that draws the bar, since the work may block. It exits when the sender is dropped.
    drawing: Option<(Sender<()>, JoinHandle<()>)>,
    is_alone: bool,
}

impl Progress {
    /// Starts an indicator for work of unknown size.
    pub(crate) fn spinner(label: impl AsRef<str>) -> Self {
        Self::start("{spinner} {msg} {elapsed}", label.as_ref(), None)
    }

    /// Starts an indicator that counts bytes.
    pub(crate) fn bytes(label: impl AsRef<str>, total: u64) -> Self {
        let template = "{msg} {bar:30} {bytes}/{total_bytes}, {bytes_per_sec}";
        Self::start(template, label.as_ref(), Some(total))
    }

    /// Starts an indicator that counts rows, databases or other items.
    pub(crate) fn items(label: impl AsRef<str>, total: u64) -> Self {
        let template = "{msg} {bar:30} {pos}/{len}, {elapsed}";
        Self::start(template, label.as_ref(), Some(total))
    }

    /// Hides the indicators that start while this one lasts.
    pub(crate) fn hide_others(mut self) -> Self {
        HIDE_OTHERS.store(true, Ordering::Relaxed);
        self.is_alone = true;
        self
    }

    fn start(template: &str, label: &str, total: Option<u64>) -> Self {
        let style = ProgressStyle::with_template(template).expect("the templates are fixed");
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::hidden())
            .with_style(style)
            .with_message(terminal::escape_line(label));
        let is_shown = !HIDE_OTHERS.load(Ordering::Relaxed) && std::io::stderr().is_terminal();
        let drawing = is_shown.then(|| draw(bar.clone()));
        Self {
            bar,
            drawing: drawing.flatten(),
            is_alone: false,
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_alone {
            HIDE_OTHERS.store(false, Ordering::Relaxed);
        }
        if let Some((stop, thread)) = self.drawing.take() {
            drop(stop);
            // A failed indicator does not fail the work.
            let _ = thread.join();
        }
    }
}

fn draw(bar: ProgressBar) -> Option<(Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = channel();
    let thread = std::thread::Builder::new().spawn(move || {
        let runs_after = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        if !runs_after(DELAY) {
            return;
        }
        let bar = SHOWN.add(bar);
        while runs_after(REDRAW_INTERVAL) {
            bar.tick();
        }
        bar.finish_and_clear();
        SHOWN.remove(&bar);
    });
    Some((stop, thread.ok()?))
}

/// Shows a spinner while `work` runs.
pub(crate) async fn with_spinner<T>(label: impl AsRef<str>, work: impl Future<Output = T>) -> T {
    let _progress = Progress::spinner(label);
    work.await
}

/// Takes the indicators off the screen while `print` runs.
pub(crate) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    SHOWN.suspend(print)
}
