//! Lets Ctrl-C stop the output of rows and return to the prompt.

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Whether Ctrl-C was pressed since this was made.
pub(crate) struct Interrupt {
    pressed: CancellationToken,
    watch: Option<JoinHandle<()>>,
}

impl Interrupt {
    /// Takes note of Ctrl-C, which does not end the program meanwhile.
    pub(crate) fn watch() -> Self {
        let pressed = CancellationToken::new();
        let told = pressed.clone();
        let watch = tokio::spawn(async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                told.cancel();
            }
        });
        Self {
            pressed,
            watch: Some(watch),
        }
    }

    /// Leaves Ctrl-C to end the program.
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
