//! Prints text so that it cannot inject terminal escape sequences.
//!
//! Cells, names and error messages may hold control characters, or characters that reorder a line. All commands therefore print
//! through [`stdout`] and [`note!`], which escape them. Data that goes to a pipe or a file stays as it is.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _, Write};
use std::sync::LazyLock;

use parking_lot::Mutex;
use tidemark_host::redact;
use tidemark_protocol::terminal::{needs_escaping, reorders_text};
use tidemark_recovery::Output;

use crate::progress;

/// Prints a line on standard error, like `eprintln!`.
macro_rules! note {
    ($($argument:tt)*) => {
        $crate::terminal::print_note(format_args!($($argument)*))
    };
}
pub(crate) use note;

/// Prints what a recovery or a repair reports.
pub(crate) const OUTPUT: Output = Output {
    report: |text| stdout().write_fmt(text),
    note: print_note,
};

/// Whether duplicate notes are suppressed, and the notes that were printed while they were.
static REPEATS: Mutex<(bool, BTreeSet<String>)> = Mutex::new((false, BTreeSet::new()));

/// Ends [`deduplicate_notes`] when it is dropped.
#[derive(Debug)]
pub(crate) struct NoteDedupGuard(());

/// Suppresses duplicate notes, for work that would print the same ones for thousands of databases.
pub(crate) fn deduplicate_notes() -> NoteDedupGuard {
    REPEATS.lock().0 = true;
    NoteDedupGuard(())
}

impl Drop for NoteDedupGuard {
    fn drop(&mut self) {
        REPEATS.lock().0 = false;
    }
}

pub(crate) fn print_note(text: fmt::Arguments<'_>) {
    // Messages are escaped in a pipe too: they are for people, and often reach a terminal through a log.
    let mut line = String::new();
    push_escaped(&mut line, &redact::secrets(&format!("{text}\n")));
    if let (true, printed) = &mut *REPEATS.lock()
        && !printed.insert(line.clone())
    {
        return;
    }
    // Ignore the error: with standard error closed, it cannot be reported.
    let _ = progress::suspend(|| io::stderr().write_all(line.as_bytes()));
}

/// Returns standard output. It escapes control characters if it is a terminal.
pub(crate) fn stdout() -> Stdout {
    if io::stdout().is_terminal() {
        Stdout::Terminal(Escaping::new(io::stdout()))
    } else {
        Stdout::Data(io::stdout())
    }
}

/// Where a command of the shell writes its results.
pub(crate) type Out<'o> = dyn Write + Send + 'o;

#[derive(Debug)]
pub(crate) enum Stdout {
    Terminal(Escaping<io::Stdout>),
    Data(io::Stdout),
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Terminal(out) => progress::suspend(|| out.write(bytes)),
            Self::Data(out) => out.write(bytes),
        }
    }

    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        // One write keeps a progress indicator out of the middle of a line.
        self.write_all(text.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// A writer that escapes control characters and invalid UTF-8. Tabs and line ends stay.
#[derive(Debug)]
pub(crate) struct Escaping<W> {
    out: W,
    /// Bytes held back from the last write: an incomplete UTF-8 character, or a CR that an LF may follow.
    unfinished: Vec<u8>,
}

impl<W> Escaping<W> {
    pub(crate) fn new(out: W) -> Self {
        Self {
            out,
            unfinished: Vec::new(),
        }
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut input = std::mem::take(&mut self.unfinished);
        input.extend_from_slice(bytes);
        let held = match input.utf8_chunks().last() {
            Some(_) if input.ends_with(b"\r") => 1,
            Some(last) => last.invalid().len(),
            None => 0,
        };
        self.unfinished = input.split_off(input.len() - held);
        let mut text = String::with_capacity(input.len());
        for chunk in input.utf8_chunks() {
            push_escaped(&mut text, chunk.valid());
            let _ = write!(text, "{}", chunk.invalid().escape_ascii()); // Writing to a String cannot fail.
        }
        self.out.write_all(text.as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn push_escaped(out: &mut String, mut text: &str) {
    while let Some((at, control)) = text.match_indices(needs_escaping).next() {
        if let Some(rest) = skip_harmless(&text[at..]) {
            out.push_str(&text[..text.len() - rest.len()]);
            text = rest;
        } else {
            out.push_str(&text[..at]);
            out.extend(control.escape_default());
            text = &text[at + control.len()..];
        }
    }
    out.push_str(text);
}

/// Skips a harmless control sequence: CSV's CRLF, or a dimmed NULL, which is the only styling in tables.
fn skip_harmless(text: &str) -> Option<&str> {
    text.strip_prefix("\r\n").or_else(|| {
        let cell = text.strip_prefix("\x1b[2m")?.trim_start_matches(' ');
        let rest = cell.strip_prefix("NULL").unwrap_or(cell);
        rest.trim_start_matches(' ').strip_prefix("\x1b[0m")
    })
}

/// Escapes all control characters but line breaks. The cells of a table need this before they are measured.
///
/// Bidirectional controls are escaped only if standard output is a terminal. A file should keep them.
pub(crate) fn escape(text: &str) -> String {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    escape_if(text, |it| {
        it.is_control() && it != '\n' || reorders_text(it) && *IS_TERMINAL
    })
}

/// Escapes all control characters, including bidirectional ones, for text that must stay on one line.
pub(crate) fn escape_line(text: &str) -> String {
    escape_if(text, |it| it.is_control() || reorders_text(it))
}

fn escape_if(text: &str, is_unsafe: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn shown(bytes: &[u8], write_size: usize) -> String {
        let mut writer = Escaping::new(Vec::new());
        for piece in bytes.chunks(write_size) {
            writer.write_all(piece).unwrap();
        }
        String::from_utf8(writer.out).unwrap()
    }

    #[test]
    fn ordinary_text_stays_and_controls_are_spelt_out() {
        let ordinary = "größe\t東京 🌊\r\n│\x1b[2m NULL  \x1b[0m│\n";
        assert_eq!(shown(ordinary.as_bytes(), 100), ordinary);
        assert_eq!(
            shown(b"\x1b]0;x\x07 a\rb \xc2\x9b \x9b \x1b[2mdim\n", 100),
            "\\u{1b}]0;x\\u{7} a\\rb \\u{9b} \\x9b \\u{1b}[2mdim\n"
        );
    }

    #[test]
    fn changes_of_direction_are_spelt_out_and_scripts_stay_readable() {
        let readable = "שלום مرحبا می\u{200c}خواهم 👩\u{200d}💻 ❤\u{fe0f}\n";
        assert_eq!(shown(readable.as_bytes(), 1), readable);
        let kinds = [
            '\u{202a}'..='\u{202e}',
            '\u{2066}'..='\u{2069}',
            '\u{200e}'..='\u{200f}',
        ];
        for character in kinds.into_iter().flatten() {
            let text = format!("a{character}b");
            let spelt = format!("a\\u{{{:x}}}b", u32::from(character));
            assert_eq!(shown(text.as_bytes(), 1), spelt);
            assert_eq!(escape_line(&text), spelt);
        }
    }

    #[test]
    fn no_control_passes_however_the_writes_are_cut() {
        let mut random = fastrand::Rng::with_seed(1);
        let alphabet = b"a\r\n\x1b[\x00\x7f\xc2\x9b\xe2\x82\xac\xf0\xff";
        for _ in 0..2000 {
            let bytes = (0..20).map(|_| *random.choice(alphabet).unwrap());
            let bytes: Vec<u8> = bytes.chain(*b"\n").collect();
            let whole = shown(&bytes, bytes.len());
            assert_eq!(shown(&bytes, random.usize(1..5)), whole);
            let has_control = |line: &str| line.contains(char::is_control);
            assert!(!whole.lines().any(has_control), "{whole:?}");
        }
    }
}
