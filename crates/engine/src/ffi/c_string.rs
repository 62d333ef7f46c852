//! Suffixes of C strings.

use std::ffi::CStr;

/// Returns `text` from byte `start` on. `CStr::from_bytes_with_nul` would scan for the NUL each time, which takes quadratic time over
/// a script of many statements.
pub(crate) fn tail(text: &CStr, start: usize) -> &CStr {
    let tail = &text.to_bytes_with_nul()[start..];
    assert!(!tail.is_empty(), "a tail holds the zero at least");
    // SAFETY: `tail` is a suffix of a text whose only zero is its last byte, and has that byte.
    unsafe { CStr::from_bytes_with_nul_unchecked(tail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_ends_where_the_text_does() {
        assert_eq!(tail(c"abc", 0), c"abc");
        assert_eq!(tail(c"abc", 1), c"bc");
        assert_eq!(tail(c"abc", 3), c"");
    }
}
