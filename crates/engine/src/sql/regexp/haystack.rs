//! The text of a search, through which the deadline reaches the backtracking matcher.

use std::panic::resume_unwind;

use fancy_regex::{Input, Match};

use crate::ffi::{CHECK_UNITS, spend};

/// A text that counts each look at its bytes as work. The library has no way to stop a search, so a
/// look unwinds with a [`Failure`](crate::ffi::Failure) once the statement must stop.
pub(crate) struct Haystack<'t>(pub(crate) &'t str);

impl Input for Haystack<'_> {
    type Match<'t>
        = Match<'t>
    where
        Self: 't;

    fn as_bytes(&self) -> &[u8] {
        // Most looks are at one character, but any may be a scan of the whole text.
        if let Err(failure) = spend((8 + self.0.len() / 256).min(CHECK_UNITS)) {
            resume_unwind(Box::new(failure));
        }
        self.0.as_bytes()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn is_char_boundary(&self, at: usize) -> bool {
        self.0.is_char_boundary(at)
    }

    fn is_ascii(&self) -> bool {
        self.0.is_ascii()
    }

    fn prev_codepoint_ix(&self, at: usize) -> usize {
        Input::prev_codepoint_ix(self.0, at)
    }

    fn make_match(&self, start: usize, end: usize) -> Match<'_> {
        Input::make_match(self.0, start, end)
    }

    fn advance_position(&self, at: usize) -> usize {
        Input::advance_position(self.0, at)
    }
}
