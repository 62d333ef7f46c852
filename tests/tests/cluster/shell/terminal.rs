//! Drives the shell through a pseudo-terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use tidemark_tests::wait;

use crate::node_program;

/// Lines of the screen.
const LINES: u16 = 40;
/// A pager that marks what goes through it.
const PAGER: &str = "sed 's/^/paged: /'";

pub(super) struct Terminal {
    keyboard: File,
    screen: Arc<Mutex<Vec<u8>>>,
    process: Child,
    /// The number of output bytes that earlier waits have consumed.
    seen: usize,
}

impl Terminal {
    /// Starts the program on a new pseudo-terminal. Its history file goes to `home`.
    pub(super) fn start(words: &[&str], home: &Path) -> Self {
        Self::with_pager(PAGER, words, home)
    }

    pub(super) fn with_pager(pager: &str, words: &[&str], home: &Path) -> Self {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudo-terminal");
        grantpt(&master).expect("its other end");
        unlockpt(&master).expect("its other end");
        let name = ptsname(&master, Vec::new()).expect("its name");
        let open = || -> OwnedFd {
            let flags = OFlags::RDWR | OFlags::NOCTTY;
            rustix::fs::open(&name, flags, Mode::empty()).expect("open its other end")
        };
        let size = Winsize {
            ws_row: LINES,
            ws_col: 100,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(&master, size).expect("give it a size");
        let mut command = Command::new(node_program());
        command.args(words).env("TERM", "xterm").env("HOME", home);
        command.env("PAGER", pager);
        command.stdin(open()).stdout(open()).stderr(open());
        let process = command.spawn().expect("start the program");
        // The command's handles to the slave side would keep the terminal open.
        drop(command);

        let keyboard = File::from(master);
        let mut output = keyboard.try_clone().expect("a second handle");
        let screen = Arc::new(Mutex::new(Vec::new()));
        let shown = Arc::clone(&screen);
        std::thread::spawn(move || {
            let mut piece = [0; 4096];
            // The read fails when the program has exited.
            while let Ok(length @ 1..) = output.read(&mut piece) {
                let mut shown = shown.lock();
                shown.extend_from_slice(&piece[..length]);
            }
        });
        Self {
            keyboard,
            screen,
            process,
            seen: 0,
        }
    }

    pub(super) fn types(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("type");
    }

    /// Waits until `text` appears after the output that was already matched.
    pub(super) async fn shows(&mut self, text: &str) {
        let what = format!("the terminal shows {text:?}");
        let seen = wait::soon(&what, async || self.finds(text)).await;
        self.seen = seen;
    }

    /// Presses Tab until the input completes to `text`. The shell loads names in the background.
    pub(super) async fn completes(&mut self, text: &str) {
        let what = format!("Tab makes {text:?}");
        let seen = wait::soon(&what, async || {
            self.types("\t");
            self.finds(text)
        });
        self.seen = seen.await;
    }

    /// Whether this was on the screen at any time.
    pub(super) fn has_shown(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.screen.lock()).contains(text)
    }

    fn finds(&self, text: &str) -> Option<usize> {
        let screen = self.screen.lock();
        let mut places = screen[self.seen..].windows(text.len());
        let place = places.position(|place| place == text.as_bytes())?;
        Some(self.seen + place + text.len())
    }

    /// Waits for the end of the program.
    pub(super) async fn ends(mut self) -> ExitStatus {
        wait::soon("the shell ends", async || {
            self.process.try_wait().expect("look at a process")
        })
        .await
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let screen = self.screen.lock();
            eprintln!(
                "--- screen ---\n{}\n---",
                String::from_utf8_lossy(&screen).escape_debug()
            );
        }
    }
}
