//! Lets Ctrl-C stop the output of rows and return to the prompt.

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Records whether Ctrl-C was pressed since this value was created.
pub(crate) struct Interrupt {
    pressed: CancellationToken,
    watch: Option<JoinHandle<()>>,
}

impl Interrupt {
    /// Starts catching Ctrl-C, so that it does not end the program.
    pub(crate) fn watch() -> Self {
        let pressed = CancellationToken::new();
        let token = pressed.clone();
        let watch = tokio::spawn(async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                token.cancel();
            }
        });
        Self {
            pressed,
            watch: Some(watch),
        }
    }

    /// Returns an interrupt that never fires, so that Ctrl-C ends the program as usual.
    pub(crate) fn never() -> Self {
        Self {
            pressed: CancellationToken::new(),
            watch: None,
        }
    }

    pub(crate) fn is_pressed(&self) -> bool {
        self.pressed.is_cancelled()
    }

    /// Waits until Ctrl-C is pressed.
    pub(crate) async fn wait(&self) {
        self.pressed.cancelled().await;
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}
