//! Passes long SQL text to SQLite through a NUL-terminated sliding window, to avoid copying all of it.
//!
//! An imported file may have 100 MB, but SQLite compiles only one statement at a time. The window starts small, and grows if a
//! statement does not fit. The copied text is also patched to work around SQLite's flaws: Unicode spaces become ASCII spaces, and
//! statements that nest too deeply are turned into errors.

mod binary_input;
mod nesting;
mod spaces;

use std::ffi::{CStr, CString, NulError};

use self::spaces::to_spaces;
use crate::ffi::tail;

/// The initial size of the window of SQL that SQLite sees.
const FIRST_BYTES: usize = 1 << 20;
/// Bytes copied beyond the longest statement, so that not every statement needs another copy.
const STRIDE_BYTES: usize = 1 << 20;

/// Extracts our message from SQLite's syntax error, if the buffer replaced a refused statement with that message.
pub(crate) fn refusal_in(message: &str) -> Option<&str> {
    let quoted = message
        .strip_prefix("near \"")?
        .strip_suffix("\": syntax error")?;
    let ours = [
        nesting::REFUSAL,
        binary_input::DATABASE.to_bytes(),
        binary_input::UTF_16.to_bytes(),
    ];
    ours.contains(&quoted.as_bytes())
        .then(|| quoted.trim_matches('"'))
}

/// A sliding, NUL-terminated window over a SQL text.
#[derive(Debug)]
pub(crate) struct SqlBuffer<'t> {
    text: &'t str,
    /// How many bytes from a statement's start the window covers at least.
    window_len: usize,
    /// The statement length limit plus one, since SQLite needs the extra byte to find a statement too long.
    window_max: usize,
    part: CString,
    /// The offset of `part` in the text.
    start: usize,
    end: usize,
}

impl<'t> SqlBuffer<'t> {
    /// Creates a window over `text`, whose statements may have up to `statement_bytes_max` bytes.
    pub(crate) fn new(text: &'t str, statement_bytes_max: usize) -> Self {
        let window_max = statement_bytes_max.saturating_add(1);
        Self {
            text,
            window_len: window_max.min(FIRST_BYTES),
            window_max,
            part: CString::default(),
            start: 0,
            end: 0,
        }
    }

    /// Enlarges the window. Returns false if it already reaches the end of the text or the statement length limit.
    pub(crate) fn grow(&mut self) -> bool {
        let can = self.end < self.text.len() && self.window_len < self.window_max;
        if can {
            self.window_len = self.window_len.saturating_mul(8).min(self.window_max);
        }
        can
    }

    /// Returns the window from `start`, where a statement begins. If the statement reaches the window's end, call [`SqlBuffer::grow`]
    /// and retry. Fails if the window contains a NUL byte.
    pub(crate) fn at(&mut self, start: usize) -> Result<&CStr, NulError> {
        let wanted = start.saturating_add(self.window_len).min(self.text.len());
        if start < self.start || wanted > self.end {
            let end = wanted.saturating_add(STRIDE_BYTES).min(self.text.len());
            // `end` may split a character, but lies beyond what SQLite reads.
            let mut part = Vec::with_capacity(end - start + 1);
            part.extend_from_slice(&self.text.as_bytes()[start..end]);
            to_spaces(&mut part);
            nesting::refuse(&mut part);
            (self.part, self.end) = match CString::new(part) {
                Ok(part) => (part, end),
                Err(zero) => {
                    let name = binary_input::name(self.text).ok_or(zero)?;
                    (name.to_owned(), self.text.len())
                }
            };
            self.start = start;
        }
        Ok(tail(&self.part, start - self.start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_place_shows_a_whole_statement_or_the_end() {
        let text = "\u{e9}x".repeat(STRIDE_BYTES);
        let window_len = 1001;
        let mut window = SqlBuffer::new(&text, window_len - 1);
        for start in (0..=text.len()).step_by(3 * 7919).chain([text.len()]) {
            let shown = window.at(start).expect("no zero").to_bytes();
            let rest = &text.as_bytes()[start..];
            assert!(shown.len() >= rest.len().min(window_len), "at {start}");
            assert_eq!(shown, &rest[..shown.len()], "at {start}");
        }
    }

    #[test]
    fn it_grows_to_the_longest_statement_or_the_end() {
        let text = "x".repeat(3 * STRIDE_BYTES);
        let mut window = SqlBuffer::new(&text, 10);
        assert_eq!(
            window.at(0).expect("no zero").to_bytes().len(),
            11 + STRIDE_BYTES
        );
        assert!(!window.grow(), "a longer one is refused");
        let mut window = SqlBuffer::new(&text, text.len() * 2);
        assert_eq!(
            window.at(1).expect("no zero").to_bytes().len(),
            FIRST_BYTES + STRIDE_BYTES
        );
        assert!(window.grow());
        assert_eq!(
            window.at(1).expect("no zero").to_bytes().len(),
            text.len() - 1
        );
        assert!(!window.grow(), "there is no more");
    }

    #[test]
    fn a_zero_is_noticed_when_it_comes_into_reach() {
        let text = format!("{}\0", "x".repeat(3 * STRIDE_BYTES));
        let mut window = SqlBuffer::new(&text, 10);
        assert!(window.at(0).is_ok());
        assert!(window.at(3 * STRIDE_BYTES - 5).is_err());
        let mut empty = SqlBuffer::new("", 10);
        assert_eq!(empty.at(0).expect("no zero"), c"");
    }
}
