//! Rewrites a pattern of PCRE2 where `fancy-regex` would read it differently.
//!
//! | pattern | PCRE2 | `fancy-regex` |
//! |---|---|---|
//! | `$`, `\Z` | the end, or before a newline at the end | the end; before any number of newlines |
//! | `\h`, `\v` | horizontal and vertical space | a hexadecimal digit; one control character |
//! | `\<`, `\>` | these characters | the edges of a word |
//! | `[`, `&&`, `~~`, `--` in a class | these characters | operations on classes |
//! | `[:alpha:]` and its like | all of Unicode | ASCII |
//! | `\Q…\E` | literal text | an error |

use std::fmt::Write as _;

const HORIZONTAL_SPACE: &str =
    r"\t\x20\x{a0}\x{1680}\x{180e}\x{2000}-\x{200a}\x{202f}\x{205f}\x{3000}";
const VERTICAL_SPACE: &str = r"\n-\r\x{85}\x{2028}\x{2029}";

/// The classes of POSIX that PCRE2 extends to Unicode.
const NAMED_CLASSES: [(&str, &str); 9] = [
    ("alnum", r"\p{L}\p{N}"),
    ("alpha", r"\p{L}"),
    ("blank", HORIZONTAL_SPACE),
    ("digit", r"\d"),
    ("lower", r"\p{Ll}"),
    ("print", r"\P{C}"),
    ("space", r"\s"),
    ("upper", r"\p{Lu}"),
    ("word", r"\w"),
];

/// A pattern for `fancy-regex`.
pub(super) struct Rewritten {
    pub(super) text: String,
    /// The pattern has `$` or `\Z`, so its rewritten form depends on whether the text ends in a newline.
    pub(super) has_end: bool,
}

/// Rewrites `pattern` for texts that end in a newline, or for the others. Only the former need the slower lookahead.
pub(super) fn rewrite(pattern: &str, ends_in_newline: bool) -> Rewritten {
    let mut out = String::with_capacity(pattern.len());
    let mut has_end = false;
    let mut in_class = false;
    let mut rest = pattern;
    while let Some(next) = take(&mut rest) {
        let end = match next {
            '$' if !in_class => Some("$"),
            '\\' if !in_class && skip(&mut rest, "Z") => Some(r"\z"),
            _ => None,
        };
        if let Some(end) = end {
            has_end = true;
            if ends_in_newline {
                let _ = write!(out, r"(?:{end}|(?=\n\z))");
            } else {
                out.push_str(end);
            }
            continue;
        }
        match (next, in_class) {
            ('\\', _) => escape(&mut rest, &mut out),
            ('[', false) => {
                in_class = true;
                out.push('[');
                if skip(&mut rest, "^") {
                    out.push('^');
                }
                // At the start of a class, `]` and `-` are literal.
                if skip(&mut rest, "]") {
                    out.push_str(r"\]");
                } else if skip(&mut rest, "-") {
                    out.push_str(r"\-");
                }
            }
            ('[', true) => named_class(&mut rest, &mut out),
            (']', true) => {
                in_class = false;
                out.push(']');
            }
            ('&' | '~', true) => literal(next, &mut out),
            ('-', true) if skip(&mut rest, "-") => out.push_str(r"-\-"),
            _ => out.push(next),
        }
    }
    Rewritten { text: out, has_end }
}

/// Rewrites what follows a backslash.
fn escape(rest: &mut &str, out: &mut String) {
    let _ = match take(rest) {
        Some('h') => write!(out, "[{HORIZONTAL_SPACE}]"),
        Some('H') => write!(out, "[^{HORIZONTAL_SPACE}]"),
        Some('v') => write!(out, "[{VERTICAL_SPACE}]"),
        Some('V') => write!(out, "[^{VERTICAL_SPACE}]"),
        Some(plain @ ('<' | '>')) => write!(out, "{plain}"),
        Some('E') => Ok(()),
        Some('Q') => {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            *rest = after;
            quoted.chars().for_each(|plain| literal(plain, out));
            Ok(())
        }
        Some(other) => write!(out, "\\{other}"),
        None => write!(out, "\\"),
    };
}

/// Rewrites what follows a bracket inside of a class: `:name:]`, or else the bracket is a character.
fn named_class(rest: &mut &str, out: &mut String) {
    let is_name = |name: &str| name.bytes().all(|it| it == b'^' || it.is_ascii_lowercase());
    let named = rest.strip_prefix(':').and_then(|it| it.split_once(":]"));
    let Some((name, after)) = named.filter(|(name, _)| is_name(name)) else {
        return literal('[', out);
    };
    *rest = after;
    let (not, plain) = name.strip_prefix('^').map_or(("", name), |it| ("^", it));
    let _ = match NAMED_CLASSES.iter().find(|(known, _)| *known == plain) {
        Some((_, class)) => write!(out, "[{not}{class}]"),
        None => write!(out, "[:{name}:]"),
    };
}

fn literal(plain: char, out: &mut String) {
    if (plain.is_ascii_punctuation() && !matches!(plain, '<' | '>')) || plain == ' ' {
        out.push('\\');
    }
    out.push(plain);
}

/// Removes the first character.
pub(super) fn take(rest: &mut &str) -> Option<char> {
    let first = rest.chars().next()?;
    *rest = &rest[first.len_utf8()..];
    Some(first)
}

/// Removes `prefix` if it is there, and says whether it was.
pub(super) fn skip(rest: &mut &str, prefix: &str) -> bool {
    let after = rest.strip_prefix(prefix);
    *rest = after.unwrap_or(rest);
    after.is_some()
}
