//! The third argument of `regexp_replace`, in the syntax of PCRE2.
//!
//! | text | stands for |
//! |---|---|
//! | `$1`, `${1}`, `$name`, `${name}` | a group |
//! | `$$`, and `\` before punctuation | that character |
//! | `\n`, `\r`, `\t`, `\f`, `\a`, `\e`, `\x41`, `\x{20ac}` | a character |
//! | `\U`, `\L`, `\E` | upper or lower case from here on; the end of that |
//! | `\u`, `\l` | the same for one character |
//! | `\Q…\E` | literal text |

use fancy_regex::Captures;

use super::haystack::Haystack;
use super::pattern::Pattern;
use super::syntax::{skip, take};
use crate::ffi::{Failure, FunctionMemory};

const MALFORMED: &str = r"in the replacement, write $1 or ${name} for a group that the pattern has, $$ for a dollar sign, and \\ for a backslash";
const UNMATCHED: &str = "in an index, a generated column or a CHECK, each group of the replacement must take part in the match: write (a|) for (a)?";

/// What to put in the place of each match.
pub(crate) struct Replacement<'r> {
    text: &'r str,
    pattern: &'r Pattern,
    /// The longest result.
    bytes_max: usize,
    /// Charges the result to the statement's memory.
    memory: FunctionMemory,
}

struct Output<'o> {
    result: &'o mut String,
    case: Option<Case>,
    /// The case holds for the next character only.
    is_once: bool,
}

#[derive(Clone, Copy)]
enum Case {
    Upper,
    Lower,
}

impl<'r> Replacement<'r> {
    pub(crate) fn new(text: &'r str, pattern: &'r Pattern, bytes_max: usize) -> Self {
        Self {
            text,
            pattern,
            bytes_max,
            memory: FunctionMemory::default(),
        }
    }

    /// Appends the replacement of one match. Returns the reason if that cannot be done. A group that did
    /// not match is empty, unless the result `is_stored`.
    pub(crate) fn append(
        &self,
        groups: &Captures<'_, Haystack<'_>>,
        is_stored: bool,
        result: &mut String,
    ) -> Result<Option<&'static str>, Failure> {
        let mut output = Output {
            result,
            case: None,
            is_once: false,
        };
        let mut rest = self.text;
        while let Some(next) = take(&mut rest) {
            let written = match next {
                '$' if !skip(&mut rest, "$") => match group(&mut rest, self.pattern, groups)? {
                    Group::Matched(text) => {
                        output.push_str(text);
                        Some(())
                    }
                    Group::Unmatched if is_stored => return Ok(Some(UNMATCHED)),
                    Group::Unmatched => Some(()),
                    Group::Unknown => None,
                },
                '\\' => output.escape(&mut rest),
                plain => {
                    output.push(plain);
                    Some(())
                }
            };
            if written.is_none() {
                return Ok(Some(MALFORMED));
            }
            if output.result.len() > self.bytes_max {
                return Err(Failure::TooLong);
            }
            if !self.memory.grow_to(output.result.len()) {
                return Err(Failure::NoMemory);
            }
        }
        Ok(None)
    }
}

enum Group<'t> {
    Matched(&'t str),
    Unmatched,
    Unknown,
}

/// Reads what follows a dollar sign, and returns that group.
fn group<'t>(
    rest: &mut &str,
    pattern: &Pattern,
    groups: &Captures<'t, Haystack<'_>>,
) -> Result<Group<'t>, Failure> {
    let has_braces = skip(rest, "{");
    let is_number = rest.starts_with(|first: char| first.is_ascii_digit());
    let belongs =
        |it: char| it.is_ascii_digit() || !is_number && (it.is_ascii_alphabetic() || it == '_');
    let (name, after) = rest.split_at(rest.find(|it| !belongs(it)).unwrap_or(rest.len()));
    *rest = after;
    if has_braces && (rest.starts_with(":-") || rest.starts_with(":+")) {
        return Err(Failure::Message(format!(
            "regexp_replace does not support the condition in ${{{name}:…}}; use CASE with regexp_capture"
        )));
    }
    if has_braces && !skip(rest, "}") {
        return Ok(Group::Unknown);
    }
    let (found, exists) = match name.parse() {
        Ok(number) => (groups.get(number), number < groups.len()),
        Err(_) => (groups.name(name), pattern.has_group_named(name)),
    };
    Ok(match found {
        Some(found) => Group::Matched(found.as_str()),
        None if exists => Group::Unmatched,
        None => Group::Unknown,
    })
}

impl Output<'_> {
    /// Reads and applies what follows a backslash.
    fn escape(&mut self, rest: &mut &str) -> Option<()> {
        match take(rest)? {
            'E' => self.case = None,
            letter @ ('U' | 'u') => (self.case, self.is_once) = (Some(Case::Upper), letter == 'u'),
            letter @ ('L' | 'l') => (self.case, self.is_once) = (Some(Case::Lower), letter == 'l'),
            'Q' => {
                let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                *rest = after;
                self.push_str(quoted);
            }
            'a' => self.push('\x07'),
            'e' => self.push('\x1b'),
            'f' => self.push('\x0c'),
            'n' => self.push('\n'),
            'r' => self.push('\r'),
            't' => self.push('\t'),
            'x' => {
                let (digits, after) = match rest.strip_prefix('{') {
                    Some(inside) => inside.split_once('}')?,
                    None => rest.split_at_checked(2)?,
                };
                *rest = after;
                self.push(char::from_u32(u32::from_str_radix(digits, 16).ok()?)?);
            }
            other if other.is_ascii_alphanumeric() => return None,
            plain => self.push(plain),
        }
        Some(())
    }

    fn push_str(&mut self, text: &str) {
        match self.case {
            None => self.result.push_str(text),
            Some(_) => text.chars().for_each(|plain| self.push(plain)),
        }
    }

    fn push(&mut self, plain: char) {
        // PCRE2 maps one character to one: `ß` does not become `SS`.
        let changed = match self.case {
            Some(Case::Upper) => single(plain.to_uppercase()),
            Some(Case::Lower) => single(plain.to_lowercase()),
            None => None,
        };
        self.result.push(changed.unwrap_or(plain));
        if self.is_once {
            self.case = None;
        }
    }
}

fn single(mut characters: impl ExactSizeIterator<Item = char>) -> Option<char> {
    characters.next().filter(|_| characters.len() == 0)
}
