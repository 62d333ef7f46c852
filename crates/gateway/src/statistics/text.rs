//! Replaces the literals in a request's SQL, so that one query with many values counts as one.
//!
//! SQLite treats a double-quoted word as a string if no column has that name. This module has no schema, so it guesses from context.
//! The word is an identifier next to a dot or after a keyword such as `FROM`. Otherwise it is a string if it follows a comparison, is
//! in a `VALUES` or `IN` list, or does not look like an identifier.

use tidemark_protocol::Statement;
use tidemark_protocol::sql::{Token, TokenKind, tokens};

/// Longest text that is kept, in bytes.
const TEXT_BYTES_MAX: usize = 2048;
/// The number of bytes that are examined, over all texts of a request.
pub(super) const SCANNED_BYTES_MAX: usize = 16 << 10;
/// This marks text that was left out.
const ELLIPSIS: &str = " …";

/// Joins the statements of a request into one text. Consecutive statements that differ only in literals appear once.
pub(crate) fn without_literals(statements: &[Statement]) -> String {
    let mut all = String::new();
    let mut before = None;
    let mut budget = SCANNED_BYTES_MAX;
    for statement in statements {
        let beyond = statement.sql.len() > budget || all.len() > TEXT_BYTES_MAX;
        if !all.is_empty() && beyond {
            all.push_str(ELLIPSIS);
            break;
        }
        let text = replace_literals(&statement.sql, &mut budget);
        if before.as_ref() == Some(&text) {
            continue;
        }
        if !all.is_empty() {
            all.push_str("; ");
        }
        all.push_str(&text);
        before = Some(text);
    }
    if all.len() > TEXT_BYTES_MAX {
        all.truncate(all.floor_char_boundary(TEXT_BYTES_MAX - ELLIPSIS.len()));
        all.push_str(ELLIPSIS);
    }
    all
}

/// Whether [`without_literals`] left out the end of this text.
pub fn is_cut(text: &str) -> bool {
    text.ends_with(ELLIPSIS)
}

/// Replaces each literal by `?`, and each comment or run of blanks by one blank. It drops what is not SQL or exceeds
/// the budget, since that may hold private data.
fn replace_literals(sql: &str, budget: &mut usize) -> String {
    let scanned = &sql[..sql.floor_char_boundary(*budget)];
    *budget -= scanned.len().min(*budget);
    if scanned.len() < sql.len() {
        *budget = 0;
    }
    let tokens: Vec<_> = tokens(scanned).collect();
    let is_closed = tokens
        .last()
        .is_none_or(|last| last.kind != TokenKind::Unclosed);
    // Drop the last token of a truncated text, since it may be incomplete.
    let whole = is_closed && scanned.len() == sql.len();
    let count = tokens.len().saturating_sub(usize::from(!whole));
    let mut text = write(&tokens[..count], scanned.len());
    if !whole {
        text.push_str(ELLIPSIS);
    }
    let text = text.trim_matches([' ', ';']);
    text.to_owned()
}

fn write(tokens: &[Token<'_>], bytes: usize) -> String {
    let mut text = String::with_capacity(bytes);
    let mut values = Values::default();
    for (index, token) in tokens.iter().enumerate() {
        let (before, after) = (tokens[..index].last(), tokens.get(index + 1));
        if before.is_some_and(|before| before.end() < token.start) {
            text.push(' ');
        }
        values.pass(token, before);
        let is_string = token.text.starts_with('"')
            && !is_name(token.text.trim_matches('"'), before, after, values.inside());
        let is_hidden = is_string || token.kind == TokenKind::Literal;
        text.push_str(if is_hidden { "?" } else { token.text });
    }
    text
}

/// Tracks the open lists of values, by the depth of parentheses at which each began.
#[derive(Default)]
struct Values {
    depth: usize,
    lists: Vec<usize>,
    /// A `VALUES` clause is open.
    rows: bool,
}

impl Values {
    fn pass(&mut self, token: &Token, before: Option<&Token>) {
        if token.is("(") {
            self.depth += 1;
            let is_in = before.is_some_and(|before| before.is("IN"));
            if is_in || self.rows {
                self.lists.push(self.depth);
            }
        } else if token.is(")") {
            self.lists.pop_if(|began| *began == self.depth);
            self.depth = self.depth.saturating_sub(1);
        } else if token.is(";") {
            *self = Self::default();
        } else if token.is("VALUES") {
            self.rows = true;
        } else if token.is_any(&["ON", "RETURNING", "SELECT"]) {
            self.rows = false;
        }
    }

    fn inside(&self) -> bool {
        !self.lists.is_empty()
    }
}

fn is_name(word: &str, before: Option<&Token>, after: Option<&Token>, in_values: bool) -> bool {
    const NAMES_FOLLOW: &[&str] = &[".", "FROM", "INTO", "JOIN", "TABLE", "UPDATE", "EXISTS"];
    const COMPARISONS: &[&str] = &["=", "<", ">", "LIKE", "GLOB", "MATCH", "IS", "BETWEEN"];
    let follows = |words| before.is_some_and(|before| before.is_any(words));
    if follows(NAMES_FOLLOW) || after.is_some_and(|after| after.is(".")) {
        return true;
    }
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !follows(COMPARISONS) && !in_values && word.len() <= 64 && word.bytes().all(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(sql: &str, want: &str) {
        assert_eq!(
            replace_literals(sql, &mut SCANNED_BYTES_MAX.clone()),
            want,
            "{sql}"
        );
    }

    #[test]
    fn literals_are_replaced_and_nothing_else() {
        check("SELECT * FROM t WHERE a = 1", "SELECT * FROM t WHERE a = ?");
        check(
            "INSERT INTO \"t 1\" VALUES (-1.5e3, 'it''s', x'00ff', NULL, ?1, :name);",
            "INSERT INTO \"t 1\" VALUES (-?, ?, ?, NULL, ?1, :name)",
        );
        check(
            "SELECT  a -- the answer 42\n, b /* 'x' */ FROM [t]\n",
            "SELECT a , b FROM [t]",
        );
        check(
            "SELECT json_extract(a, '$.b') FROM t LIMIT 5",
            "SELECT json_extract(a, ?) FROM t LIMIT ?",
        );
    }

    #[test]
    fn words_in_double_quotes_are_strings_where_values_stand() {
        check(
            "select \"id\", \"t\".\"e mail\" from \"t\" where \"name\" = ? order by \"id\"",
            "select \"id\", \"t\".\"e mail\" from \"t\" where \"name\" = ? order by \"id\"",
        );
        check(
            "INSERT INTO t (\"a\", \"b\") VALUES (\"x\", \"y\"), (\"z\", 1)",
            "INSERT INTO t (\"a\", \"b\") VALUES (?, ?), (?, ?)",
        );
        check(
            "SELECT a FROM t WHERE mail = \"hunter2\" AND b IN (\"c\", \"d\") AND e LIKE \"f\"",
            "SELECT a FROM t WHERE mail = ? AND b IN (?, ?) AND e LIKE ?",
        );
        check("SELECT \"x@y\"", "SELECT ?");
        check(
            "SELECT a FROM t JOIN u ON t.a = \"u\".\"b\"",
            "SELECT a FROM t JOIN u ON t.a = \"u\".\"b\"",
        );
    }

    #[test]
    fn nothing_of_an_open_literal_is_kept() {
        for sql in [
            "SELECT 1, 'secret".to_owned(),
            format!("SELECT '{}'", "secret".repeat(10_000)),
        ] {
            let text = replace_literals(&sql, &mut SCANNED_BYTES_MAX.clone());
            assert!(!text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn a_batch_is_one_query_and_only_so_much_of_it_is_looked_at() {
        let of = |sql: &str| Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        };
        let batch = [
            of("INSERT INTO t VALUES (1)"),
            of("INSERT INTO t VALUES (2)"),
            of("SELECT 3"),
        ];
        assert_eq!(
            without_literals(&batch),
            "INSERT INTO t VALUES (?); SELECT ?"
        );
        let long = vec![of("INSERT INTO t VALUES (1)"); 10_000];
        assert_eq!(without_literals(&long), "INSERT INTO t VALUES (?) …");
    }
}
