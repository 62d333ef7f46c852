//! Splits SQL into tokens and statements by SQLite's rules, without parsing it.
//!
//! The engine, the gateway and the shell share this tokenizer, so they agree on where a statement ends. The engine's tests compare it
//! with `sqlite3_complete`.
//!
//! Unlike SQLite, it treats Unicode spaces such as U+00A0 as whitespace, because SQL copied from web pages often has them. The engine
//! replaces them with ASCII spaces before calling SQLite.

mod carry;
mod head;

use std::borrow::Cow;

pub use self::carry::Carry;
pub use self::head::{
    Head, NamedTable, SavepointOp, Verb, begins_with_write, first_statement, head, lower_name,
    only_reads,
};

/// The names of all aggregate functions, sorted for binary search.
pub const AGGREGATES: [&str; 25] = [
    "avg",
    "count",
    "group_concat",
    "json_group_array",
    "json_group_object",
    "jsonb_group_array",
    "jsonb_group_object",
    "max",
    "median",
    "min",
    "percentile",
    "percentile_25",
    "percentile_75",
    "percentile_90",
    "percentile_95",
    "percentile_99",
    "stddev",
    "stddev_pop",
    "stddev_samp",
    "string_agg",
    "sum",
    "total",
    "var_pop",
    "var_samp",
    "variance",
];

/// Returns the table or view from which a full-text table takes its content, in lower case, given that table's definition. FTS5 takes
/// any beginning of the option's name, and no other virtual table has options.
pub fn external_content(sql: &str) -> Option<String> {
    tokens(sql).nth(1).filter(|it| it.is("virtual"))?;
    let words = Vec::from_iter(tokens(sql).map(|it| lower_name(it.text)));
    let is_option = |it: &&[String]| "content".starts_with(&it[0]) && it[1] == "=";
    Some(words.windows(3).rfind(is_option)?[2].clone()).filter(|it| !it.is_empty())
}

/// The kind of a SQL token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenKind {
    /// Whitespace or a comment. Only [`first_token`] returns these. An unclosed comment extends to the end of the text.
    Blank,
    /// A keyword, or a name without quotes.
    Word,
    /// A name in double quotes, backticks or brackets.
    Quoted,
    /// A number, a string or a blob.
    Literal,
    /// `?`, `?1`, `:a`, `@a`, `#a` or `$a`.
    Parameter,
    /// Any other character. An operator such as `<=` is two of them.
    Sign,
    /// A quote that does not close, with the rest of the text.
    Unclosed,
}

/// A SQL token other than whitespace or a comment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token<'t> {
    /// The token's kind.
    pub kind: TokenKind,
    /// The token's byte offset in the SQL.
    pub start: usize,
    /// The token's text, including any quotes.
    pub text: &'t str,
    /// Whether the token is a semicolon that ends a statement. Those in the body of a trigger do not.
    pub ends_statement: bool,
    /// The number of parentheses that are open after the token, in its statement.
    pub depth: u32,
}

impl Token<'_> {
    /// Whether the token is this keyword or punctuation, ignoring case.
    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    /// Whether the token is one of `words`, ignoring case.
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// Returns the byte offset just past the token.
    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }
}

/// The tokens of a text.
#[derive(Clone, Debug)]
pub struct Tokens<'t> {
    sql: &'t str,
    at: usize,
    depth: u32,
    state: State,
}

/// Splits a text into tokens.
pub fn tokens(sql: &str) -> Tokens<'_> {
    Tokens {
        sql,
        at: 0,
        depth: 0,
        state: State::Start,
    }
}

/// Returns the statements of a text, without empty ones, and without the semicolons and comments between them.
pub fn statements(sql: &str) -> impl Iterator<Item = &str> {
    let mut tokens = tokens(sql);
    std::iter::from_fn(move || {
        let first = tokens.find(|token| !token.ends_statement)?;
        let rest = tokens.by_ref().take_while(|token| !token.ends_statement);
        Some(&sql[first.start..rest.last().unwrap_or(first).end()])
    })
}

/// Whether a text ends with the semicolon of a statement, apart from space and closed comments.
pub fn is_complete(sql: &str) -> bool {
    let last = tokens(sql).last().filter(|last| last.ends_statement);
    last.is_some_and(|last| comment_closer(&sql[last.end()..]) != Some("*/"))
}

/// Returns the text from its first token on, without the spaces and comments before it.
#[inline]
pub fn skip_blank(mut sql: &str) -> &str {
    while let Some(bytes) = blank_len(sql.as_bytes()) {
        sql = &sql[bytes..];
    }
    sql
}

/// Returns the text from its first statement on. Like [`skip_blank`], but it also skips semicolons.
#[inline]
pub fn skip_to_statement(sql: &str) -> &str {
    let mut rest = skip_blank(sql);
    while let Some(after) = rest.strip_prefix(';') {
        rest = skip_blank(after);
    }
    rest
}

/// If a text ends inside a comment, returns what would close that comment.
pub fn comment_closer(sql: &str) -> Option<&'static str> {
    let mut rest = &sql.as_bytes()[tokens(sql).last().map_or(0, |last| last.end())..];
    while let Some(bytes) = blank_len(rest).filter(|bytes| *bytes < rest.len()) {
        rest = &rest[bytes..];
    }
    match rest {
        [b'-', b'-', inside @ ..] if !inside.ends_with(b"\n") => Some("\n"),
        [b'/', b'*', inside @ ..] if !inside.ends_with(b"*/") => Some("*/"),
        _ => None,
    }
}

/// Returns the name or string that a token stands for, without its quotes.
pub fn unquoted(token: &str) -> Cow<'_, str> {
    let mut inner = token.chars();
    match inner.next() {
        Some('[') => Cow::Borrowed(inner.as_str().trim_end_matches(']')),
        Some(quote @ ('\'' | '"' | '`')) => {
            let inner = inner.as_str();
            let inner = inner.strip_suffix(quote).unwrap_or(inner);
            Cow::Owned(inner.replace(&format!("{quote}{quote}"), &quote.to_string()))
        }
        _ => Cow::Borrowed(token),
    }
}

/// Returns the kind and the length in bytes of the token that `text` begins with, or `None` if it is empty.
///
/// It takes bytes, so that a caller can change the text between two tokens.
pub fn first_token(text: &[u8]) -> Option<(TokenKind, usize)> {
    if let Some(bytes) = blank_len(text) {
        return Some((TokenKind::Blank, bytes));
    }
    Some(match text {
        [] => return None,
        [b'\'', ..] => scan_quoted(text, 1, b'\'', TokenKind::Literal),
        [b'x' | b'X', b'\'', ..] => scan_quoted(text, 2, b'\'', TokenKind::Literal),
        [quote @ (b'"' | b'`'), ..] => scan_quoted(text, 1, *quote, TokenKind::Quoted),
        [b'[', ..] => scan_quoted(text, 1, b']', TokenKind::Quoted),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (TokenKind::Literal, number_len(text)),
        [b'?', rest @ ..] => (TokenKind::Parameter, 1 + digits(rest)),
        [b'$' | b'@' | b':' | b'#', ..] => scan_variable(text),
        _ if begins_word(text) => (TokenKind::Word, word_len(text)),
        _ => (TokenKind::Sign, 1),
    })
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        let rest = skip_blank(&self.sql[self.at..]);
        let (kind, bytes) = first_token(rest.as_bytes())?;
        self.depth = match rest.as_bytes()[0] {
            b'(' => self.depth.saturating_add(1),
            b')' => self.depth.saturating_sub(1),
            b';' => 0,
            _ => self.depth,
        };
        let mut token = Token {
            kind,
            start: self.sql.len() - rest.len(),
            text: &rest[..bytes],
            ends_statement: false,
            depth: self.depth,
        };
        self.at = token.end();
        self.state = self.state.after(&token);
        token.ends_statement = self.state == State::Start;
        Some(token)
    }
}

/// The state machine that finds a statement's end: the next semicolon, or `; END ;` for a CREATE TRIGGER.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Start,
    Plain,
    Explain,
    Create,
    Trigger,
    TriggerSemicolon,
    TriggerEnd,
}

impl State {
    fn after(self, token: &Token<'_>) -> Self {
        match self {
            Self::Trigger | Self::TriggerSemicolon if token.is(";") => Self::TriggerSemicolon,
            _ if token.is(";") => Self::Start,
            Self::TriggerSemicolon if token.is("END") => Self::TriggerEnd,
            Self::Trigger | Self::TriggerSemicolon | Self::TriggerEnd => Self::Trigger,
            Self::Start if token.is("EXPLAIN") => Self::Explain,
            Self::Start | Self::Explain if token.is("CREATE") => Self::Create,
            // Stay in this state through the words of EXPLAIN QUERY PLAN.
            Self::Explain if !token.is_any(&["EXPLAIN", "TEMP", "TEMPORARY", "TRIGGER", "END"]) => {
                Self::Explain
            }
            Self::Create if token.is_any(&["TEMP", "TEMPORARY"]) => Self::Create,
            Self::Create if token.is("TRIGGER") => Self::Trigger,
            Self::Start | Self::Plain | Self::Explain | Self::Create => Self::Plain,
        }
    }
}

/// Returns the length of the space or comment that `text` begins with.
#[inline]
fn blank_len(text: &[u8]) -> Option<usize> {
    match text {
        [b' ' | b'\t' | b'\n' | b'\x0c' | b'\r', ..] => Some(1),
        [b'-', b'-', ..] => {
            let end = text.iter().position(|byte| *byte == b'\n');
            Some(end.map_or(text.len(), |end| end + 1))
        }
        [b'/', b'*', inside @ ..] => {
            let end = inside.windows(2).position(|pair| pair == b"*/");
            Some(end.map_or(text.len(), |end| end + 4))
        }
        _ => unicode_space_len(text),
    }
}

/// Returns the length of the non-ASCII space that `text` begins with.
#[inline]
fn unicode_space_len(text: &[u8]) -> Option<usize> {
    match text {
        // U+0085, U+00A0
        [0xc2, 0x85 | 0xa0, ..] => Some(2),
        // U+1680; U+2000 to U+200B, U+2028, U+2029, U+202F; U+205F, U+2060; U+3000; U+FEFF
        [0xe1, 0x9a, 0x80, ..]
        | [0xe2, 0x80, 0x80..=0x8b | 0xa8 | 0xa9 | 0xaf, ..]
        | [0xe2, 0x81, 0x9f | 0xa0, ..]
        | [0xe3, 0x80, 0x80, ..]
        | [0xef, 0xbb, 0xbf, ..] => Some(3),
        _ => None,
    }
}

/// Reads a token from byte `from` to the quote `close`. A doubled quote stands for itself, but not in brackets.
fn scan_quoted(text: &[u8], mut from: usize, close: u8, kind: TokenKind) -> (TokenKind, usize) {
    while let Some(at) = text[from..].iter().position(|byte| *byte == close) {
        from += at + 1;
        if close == b']' || text.get(from) != Some(&close) {
            return (kind, from);
        }
        from += 1;
    }
    (TokenKind::Unclosed, text.len())
}

/// Returns the length of a number in any notation, including any letters that directly follow it.
fn number_len(text: &[u8]) -> usize {
    let is_hex = matches!(text, [b'0', b'x' | b'X', ..]);
    let goes_on = |at: usize| match text[at - 1..] {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => !is_hex,
        _ => text[at] == b'.' || begins_word(&text[at..]),
    };
    (1..text.len())
        .find(|at| !goes_on(*at))
        .unwrap_or(text.len())
}

fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Whether the first byte of `text` can be part of a word.
#[inline]
fn begins_word(text: &[u8]) -> bool {
    match text {
        [] => false,
        [b'_' | b'$', ..] => true,
        [first, ..] if first.is_ascii() => first.is_ascii_alphanumeric(),
        _ => unicode_space_len(text).is_none(),
    }
}

fn word_len(text: &[u8]) -> usize {
    (0..text.len())
        .take_while(|at| begins_word(&text[*at..]))
        .count()
}

/// Reads `:a`, `@a`, `#a` or `$a`. SQLite also takes `$a::b` and `$a(b)` for one name.
fn scan_variable(text: &[u8]) -> (TokenKind, usize) {
    let mut bytes = 1 + word_len(&text[1..]);
    while text[bytes..].starts_with(b"::") {
        bytes += 2 + word_len(&text[bytes + 2..]);
    }
    if bytes == 1 {
        return (TokenKind::Sign, 1);
    }
    if text.get(bytes) == Some(&b'(') {
        let is_space =
            |at: usize| text[at].is_ascii_whitespace() || unicode_space_len(&text[at..]).is_some();
        let end = (bytes..text.len()).find(|at| text[*at] == b')' || is_space(*at));
        bytes = end.map_or(text.len(), |end| end + usize::from(text[end] == b')'));
    }
    (TokenKind::Parameter, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(sql: &str, rest: &str) {
        assert_eq!(skip_to_statement(sql), rest, "{sql:?}");
    }

    #[test]
    fn blank_space_comments_and_semicolons_are_skipped() {
        check("", "");
        check("  ;;\n\t", "");
        check("-- nothing", "");
        check("-- one\r\nSELECT 1", "SELECT 1");
        check("/* a ; b */ ; -- c\n /* d", "");
        check("/* a */SELECT '--'", "SELECT '--'");
        check("/*/ a */SELECT 1", "SELECT 1");
        check("\u{feff}SELECT 1", "SELECT 1");
        check("\u{a0}\u{2003}\u{3000}SELECT\u{a0}1", "SELECT\u{a0}1");
    }

    #[test]
    fn an_operator_that_looks_like_a_comment_is_kept() {
        check("-1", "-1");
        check("/ 2", "/ 2");
    }

    #[test]
    fn unicode_spaces_end_words_numbers_and_parameters() {
        let found = tokens("BEGIN\u{a0}1\u{202f}:a\u{3000}$b(c\u{a0}é").map(|token| token.text);
        assert_eq!(found.collect::<Vec<_>>(), ["BEGIN", "1", ":a", "$b(c", "é"]);
    }

    #[test]
    fn literals_names_and_parameters_are_one_token_each() {
        let texts = [
            "1.5e-3",
            ".5",
            "0x1e",
            "1_000",
            "'it''s'",
            "x'00'",
            "\"a\"\"b\"",
            "[a'b]",
            "größe",
            "?12",
            "$a::b(c)",
            "#a(')",
            "'open",
        ];
        let sql = texts.join("/* ; */-- ;\n");
        let found: Vec<_> = tokens(&sql).map(|token| token.text).collect();
        assert_eq!(found, texts);
        assert_eq!(tokens("0x1e-3").count(), 3);
    }
}
