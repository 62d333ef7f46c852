//! SQL as SQLite splits it: into tokens, and into statements.
//!
//! For what has to be known of a text where no database is at hand, as in the gateway and the shell. Only SQLite knows
//! what a statement means. The engine's tests compare the ends of statements with `sqlite3_complete`.

/// What a token is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenKind {
    /// A keyword, or a name without quotes.
    Word,
    /// A name in double quotes, backticks or brackets.
    Quoted,
    /// A number, a string or a blob.
    Literal,
    /// `?`, `?1`, `:a`, `@a` or `$a`.
    Parameter,
    /// Any other character. An operator such as `<=` is two of them.
    Sign,
    /// A quote that does not close, with the rest of the text.
    Unclosed,
}

/// A piece of SQL that is no space and no comment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token<'t> {
    /// What it is.
    pub kind: TokenKind,
    /// Its offset in the text.
    pub start: usize,
    /// Its text, with the quotes.
    pub text: &'t str,
    /// Whether it is a semicolon that ends a statement. Those in the body of a trigger do not.
    pub ends_statement: bool,
}

impl Token<'_> {
    /// Whether it is this keyword or sign.
    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    /// Whether it is one of these keywords or signs.
    pub fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// The offset behind it.
    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }
}

/// The tokens of a text.
#[derive(Clone, Debug)]
pub struct Tokens<'t> {
    sql: &'t str,
    at: usize,
    state: State,
    in_comment: bool,
}

/// Splits a text into tokens.
pub fn tokens(sql: &str) -> Tokens<'_> {
    Tokens {
        sql,
        at: 0,
        state: State::Start,
        in_comment: false,
    }
}

/// Whether a text ends with the semicolon of a statement, apart from space and closed comments.
pub fn is_complete(sql: &str) -> bool {
    let mut tokens = tokens(sql);
    let last = tokens.by_ref().last();
    last.is_some_and(|last| last.ends_statement) && !tokens.in_comment
}

impl<'t> Iterator for Tokens<'t> {
    type Item = Token<'t>;

    fn next(&mut self) -> Option<Token<'t>> {
        self.skip_blank();
        let rest = &self.sql[self.at..];
        let (kind, bytes) = match rest.as_bytes() {
            [] => return None,
            [b'\'', ..] => quoted(rest, 1, '\'', TokenKind::Literal),
            [b'x' | b'X', b'\'', ..] => quoted(rest, 2, '\'', TokenKind::Literal),
            [b'"', ..] => quoted(rest, 1, '"', TokenKind::Quoted),
            [b'`', ..] => quoted(rest, 1, '`', TokenKind::Quoted),
            [b'[', ..] => quoted(rest, 1, ']', TokenKind::Quoted),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (TokenKind::Literal, number(rest)),
            [b'?', ..] => (TokenKind::Parameter, 1 + digits(&rest[1..])),
            [b'$' | b'@' | b':', ..] => variable(rest),
            [first, ..] if in_word(*first) => (TokenKind::Word, word(rest)),
            _ => (TokenKind::Sign, 1),
        };
        let mut token = Token {
            kind,
            start: self.at,
            text: &rest[..bytes],
            ends_statement: false,
        };
        self.at += bytes;
        self.state = self.state.after(&token);
        token.ends_statement = self.state == State::Start;
        Some(token)
    }
}

impl Tokens<'_> {
    fn skip_blank(&mut self) {
        let mut rest = &self.sql[self.at..];
        loop {
            rest = rest.trim_ascii_start();
            rest = if let Some(comment) = rest.strip_prefix("--") {
                comment.split_once('\n').map_or("", |(_, rest)| rest)
            } else if let Some(comment) = rest.strip_prefix("/*") {
                let closed = comment.split_once("*/");
                self.in_comment = closed.is_none();
                closed.map_or("", |(_, rest)| rest)
            } else if let Some(rest) = rest.strip_prefix('\u{feff}') {
                rest
            } else {
                break;
            };
        }
        self.at = self.sql.len() - rest.len();
    }
}

/// Where a statement stands. One ends at the next semicolon, but a CREATE TRIGGER at `; END ;`.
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
            // EXPLAIN QUERY PLAN.
            Self::Explain if !token.is_any(&["EXPLAIN", "TEMP", "TEMPORARY", "TRIGGER", "END"]) => {
                Self::Explain
            }
            Self::Create if token.is_any(&["TEMP", "TEMPORARY"]) => Self::Create,
            Self::Create if token.is("TRIGGER") => Self::Trigger,
            Self::Start | Self::Plain | Self::Explain | Self::Create => Self::Plain,
        }
    }
}

/// A token that reaches from byte `from` to the quote `close`. A doubled quote stands for itself, but not in brackets.
fn quoted(rest: &str, mut from: usize, close: char, kind: TokenKind) -> (TokenKind, usize) {
    while let Some(at) = rest[from..].find(close) {
        from += at + 1;
        if close == ']' || !rest[from..].starts_with(close) {
            return (kind, from);
        }
        from += 1;
    }
    (TokenKind::Unclosed, rest.len())
}

/// Bytes of a number in any notation, with the letters that stick to it.
fn number(rest: &str) -> usize {
    let bytes = rest.as_bytes();
    let is_hex = matches!(bytes, [b'0', b'x' | b'X', ..]);
    let goes_on = |at: usize| match bytes[at - 1..] {
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => !is_hex,
        _ => bytes[at] == b'.' || in_word(bytes[at]),
    };
    (1..bytes.len())
        .find(|at| !goes_on(*at))
        .unwrap_or(bytes.len())
}

fn digits(rest: &str) -> usize {
    rest.bytes().take_while(u8::is_ascii_digit).count()
}

fn in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
}

fn word(rest: &str) -> usize {
    rest.bytes().take_while(|byte| in_word(*byte)).count()
}

/// `:a`, `@a` or `$a`. SQLite also takes `$a::b` and `$a(b)` for one name.
fn variable(rest: &str) -> (TokenKind, usize) {
    let mut bytes = 1 + word(&rest[1..]);
    while rest[bytes..].starts_with("::") {
        bytes += 2 + word(&rest[bytes + 2..]);
    }
    if bytes == 1 {
        return (TokenKind::Sign, 1);
    }
    let after = &rest[bytes..];
    if after.starts_with('(') {
        let end = after.find(|c: char| c == ')' || c.is_ascii_whitespace());
        let closes = end.is_some_and(|at| after.as_bytes()[at] == b')');
        bytes += end.unwrap_or(after.len()) + usize::from(closes);
    }
    (TokenKind::Parameter, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            "'open",
        ];
        let sql = texts.join("/* ; */-- ;\n");
        let found: Vec<_> = tokens(&sql).map(|token| token.text).collect();
        assert_eq!(found, texts);
        assert_eq!(tokens("0x1e-3").count(), 3);
    }
}
