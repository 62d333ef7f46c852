//! Shows output that is longer than the screen in a pager: `$PAGER`, or else `less` or `more`.
//!
//! Output is buffered until it exceeds one screen. Then the pager starts, and gets the buffer and all further output.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::termios::tcgetwinsize;
use tokio::signal::unix::{SignalKind, signal};

use crate::terminal::Escaping;

/// Screen lines that are reserved for the summary and the prompt.
const RESERVED_LINES: usize = 2;
/// The default of `LESS`. Colours work, and the text stays on the screen afterwards.
const LESS_OPTIONS: &str = "FRX";
/// Shell code appended to `$PAGER`. It falls back to `cat` if the pager cannot be run (exit code 126 or 127).
const CAT_FALLBACK: &str = "\ncase $? in 126|127) exec cat;; esac";
/// Exit code of a program that Ctrl-C has ended.
const INTERRUPTED: i32 = 130;

/// The settings for paging long output.
#[derive(Debug, Default)]
pub(crate) struct Pager {
    pub(crate) is_on: bool,
    ctrl_c: Arc<CtrlC>,
}

impl Pager {
    /// Returns an enabled pager, for an interactive shell or a script that prints to a terminal.
    pub(crate) fn at_terminal(is_interactive: bool) -> Self {
        Self {
            is_on: true,
            ctrl_c: Arc::new(CtrlC {
                ends_program: !is_interactive,
                ..CtrlC::default()
            }),
        }
    }

    /// Returns the writer for the output of one command.
    pub(crate) fn screen<'o>(&self, out: &'o mut (dyn Write + Send)) -> Screen<'o> {
        let size = self.is_on.then(|| tcgetwinsize(io::stdout()).ok());
        // Some terminals report a height of zero.
        let size = size.flatten().filter(|size| size.ws_row > 0);
        Screen {
            out,
            room: size.map(|size| ScreenSpace {
                lines: usize::from(size.ws_row).saturating_sub(RESERVED_LINES),
                columns: usize::from(size.ws_col).max(1),
                column: 0,
            }),
            buffer: Vec::new(),
            pager: None,
            pager_input: None,
            was_quit: false,
            ctrl_c: Arc::clone(&self.ctrl_c),
        }
    }
}

/// What is left of the screen.
struct ScreenSpace {
    lines: usize,
    columns: usize,
    /// The cursor's column in the current line.
    column: usize,
}

impl ScreenSpace {
    /// Subtracts the text from the remaining space. Returns `false` if it does not fit.
    fn try_consume(&mut self, text: &[u8]) -> bool {
        for byte in text {
            // UTF-8 continuation bytes take no space.
            let is_character = byte & 0xc0 != 0x80;
            if *byte == b'\n' || (is_character && self.column == self.columns) {
                let Some(lines) = self.lines.checked_sub(1) else {
                    return false;
                };
                self.lines = lines;
                self.column = 0;
            }
            self.column += usize::from(is_character && *byte != b'\n');
        }
        true
    }
}

/// A writer that starts a pager on overflow. [`Screen::close`] prints the buffer, or waits for the pager to exit.
pub(crate) struct Screen<'o> {
    out: &'o mut (dyn Write + Send),
    /// The space left on the screen, or `None` if output is not being buffered.
    room: Option<ScreenSpace>,
    buffer: Vec<u8>,
    pager: Option<Child>,
    pager_input: Option<Escaping<ChildStdin>>,
    was_quit: bool,
    ctrl_c: Arc<CtrlC>,
}

impl Screen<'_> {
    /// Whether the user quit the pager before the end of the output. Writes fail from then on.
    pub(crate) fn was_quit(&self) -> bool {
        self.was_quit
    }

    pub(crate) fn close(&mut self) -> io::Result<()> {
        if let Some(mut pager) = self.pager.take() {
            // Close the pager's input to signal the end of the output.
            self.pager_input = None;
            let ended = pager.wait();
            self.ctrl_c.is_paging.store(false, Ordering::Relaxed);
            ended?;
        }
        self.room = None;
        self.out.write_all(&std::mem::take(&mut self.buffer))?;
        self.out.flush()
    }

    /// Starts the pager and sends it the buffered output. If there is no pager, prints directly.
    fn open(&mut self) -> io::Result<()> {
        self.room = None;
        let buffer = std::mem::take(&mut self.buffer);
        self.pager = start();
        if let Some(pager) = &mut self.pager {
            self.pager_input = pager.stdin.take().map(Escaping::new);
            self.ctrl_c.begin_paging();
        }
        self.write_all(&buffer)
    }
}

impl Write for Screen<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        if let Some(input) = &mut self.pager_input {
            let written = input.write(text);
            let is_gone = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
            self.was_quit |= written.as_ref().is_err_and(is_gone);
            return written;
        }
        let Some(room) = &mut self.room else {
            return self.out.write(text);
        };
        let fits = room.try_consume(text);
        self.buffer.extend_from_slice(text);
        if !fits {
            self.open()?;
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.room {
            Some(_) => Ok(()),
            // The pipe to the pager is unbuffered, so only `out` needs a flush.
            None => self.out.flush(),
        }
    }
}

impl Drop for Screen<'_> {
    fn drop(&mut self) {
        // Ignore the error: callers run `close` themselves, unless they are already returning another error.
        let _ = self.close();
    }
}

fn start() -> Option<Child> {
    let run = |mut command: Command| {
        if std::env::var_os("LESS").is_none() {
            command.env("LESS", LESS_OPTIONS);
        }
        command.stdin(Stdio::piped()).spawn().ok()
    };
    match std::env::var_os("PAGER") {
        Some(own) if own.to_string_lossy().trim().is_empty() => None,
        Some(mut own) => {
            own.push(CAT_FALLBACK);
            let mut shell = Command::new("sh");
            shell.args([OsStr::new("-c"), &own]);
            run(shell)
        }
        None => run(Command::new("less")).or_else(|| run(Command::new("more"))),
    }
}

/// Ctrl-C handling. The pager and this program both receive the signal, so this program ignores it while paging.
#[derive(Debug, Default)]
struct CtrlC {
    /// Whether a pager has the terminal.
    is_paging: AtomicBool,
    /// Whether Ctrl-C ends the program while no pager is running.
    ends_program: bool,
    watch: OnceLock<()>,
}

impl CtrlC {
    fn begin_paging(self: &Arc<Self>) {
        self.is_paging.store(true, Ordering::Relaxed);
        self.watch.get_or_init(|| {
            // This handler replaces Ctrl-C's default action for good. If it cannot be installed, the pager still works.
            let Ok(mut presses) = signal(SignalKind::interrupt()) else {
                return;
            };
            let ctrl_c = Arc::clone(self);
            tokio::spawn(async move {
                while presses.recv().await.is_some() {
                    if ctrl_c.ends_program && !ctrl_c.is_paging.load(Ordering::Relaxed) {
                        std::process::exit(INTERRUPTED);
                    }
                }
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_take_several_of_the_screen() {
        let room = || ScreenSpace {
            lines: 2,
            columns: 4,
            column: 0,
        };
        for (text, fits) in [
            ("", true),
            ("1\n2\n", true),
            ("1\n2\n3", true),
            ("1\n2\n3\n", false),
            ("1234\n5678\n", true),
            ("12345\n6\n", false),
            ("────\n────\n", true),
            ("123456789012", true),
            ("1234567890123", false),
        ] {
            assert_eq!(room().try_consume(text.as_bytes()), fits, "{text:?}");
            // Writing byte by byte gives the same result.
            let mut room = room();
            let takes = |byte: &u8| room.try_consume(&[*byte]);
            assert_eq!(text.as_bytes().iter().all(takes), fits, "{text:?}");
        }
    }
}
