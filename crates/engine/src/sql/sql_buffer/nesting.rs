//! Refuses statements that nest deeply enough to overflow SQLite's stack.
//!
//! SQLite's expression depth limit covers neither chains of common table expressions nor repeated `COLLATE` clauses. Some ten
//! thousand of either crash the process (CVE-2026-119371, CVE-2026-119376; fixed in SQLite 3.54.0).

use tidemark_protocol::sql::{TokenKind, first_token};

/// The limit on a statement's common table expressions plus nested `COLLATE`s. A 2 MiB stack can take twice as many.
/// The depth of parentheses and CASEs has the same limit.
const NESTED_MAX: usize = 2500;
/// Shorter text is not checked: it cannot contain `NESTED_MAX` `COLLATE` clauses.
const BYTES_MIN: usize = NESTED_MAX * "COLLATE x".len();
/// Overwrites the start of a statement that nests too deeply. SQLite then quotes it in a syntax error.
pub(super) const REFUSAL: &[u8] =
    b"\"more than 2500 levels of parentheses and CASE, or more than 2500 common table expressions and nested COLLATEs; split the statement\"";

/// Makes statements that nest too deeply begin with [`REFUSAL`]. `text` begins outside of literals.
pub(super) fn refuse(text: &mut [u8]) {
    if text.len() < BYTES_MIN {
        return;
    }
    let (mut at, mut start, mut nesting) = (0, None, Nesting::default());
    let (mut is_after_as, mut is_refused) = (false, false);
    while let Some((kind, bytes)) = first_token(&text[at..]) {
        let token = &text[at..at + bytes];
        if kind != TokenKind::Blank {
            let is = |word: &[u8]| token.eq_ignore_ascii_case(word);
            nesting.expressions += usize::from(is_after_as && is(b"("));
            // `AS (`, `AS MATERIALIZED (`, `AS NOT MATERIALIZED (`
            is_after_as = is(b"AS") || (is_after_as && (is(b"NOT") || is(b"MATERIALIZED")));
            let first = *start.get_or_insert(at);
            if !is_refused {
                nesting.take(token);
            }
            if token == b";" {
                (start, nesting, is_refused) = (None, Nesting::default(), false);
            } else if nesting.depth() > NESTED_MAX && !is_refused {
                is_refused = true;
                text[first..first + REFUSAL.len()].copy_from_slice(REFUSAL);
            }
        }
        at += bytes;
    }
}

/// The nesting depth of a statement so far. Comma-separated items do not nest, nor do the branches of a CASE.
#[derive(Default)]
struct Nesting {
    /// Common table expressions. Any of them may read any other.
    expressions: usize,
    /// The list within the innermost parentheses, and those around it.
    list: List,
    outer: Vec<List>,
    /// The deepest `COLLATE` nesting so far.
    collations: usize,
}

/// The `COLLATE` depths within one parenthesised list or CASE.
#[derive(Default)]
struct List {
    /// The `COLLATE`s in the current item, outside its parentheses.
    own: usize,
    /// The greatest depth within the current item's parentheses.
    inner: usize,
    /// The greatest depth of any item so far.
    deepest: usize,
    /// The list is a CASE, whose items are separated by WHEN, THEN and ELSE.
    is_case: bool,
}

impl Nesting {
    fn take(&mut self, token: &[u8]) {
        let is = |word: &[u8]| token.eq_ignore_ascii_case(word);
        let in_case = self.list.is_case;
        if is(b"(") || is(b"CASE") {
            let is_case = is(b"CASE");
            let inner = List {
                is_case,
                ..List::default()
            };
            self.outer.push(std::mem::replace(&mut self.list, inner));
        } else if is(b")") || (in_case && is(b"END")) {
            // A column named `end` closes a list too early, which only adds to the count.
            let inner = std::mem::replace(&mut self.list, self.outer.pop().unwrap_or_default());
            self.list.inner = self.list.inner.max(inner.deepest);
        } else if is(b",") || (in_case && (is(b"WHEN") || is(b"THEN") || is(b"ELSE"))) {
            (self.list.own, self.list.inner) = (0, 0);
        } else if is(b"COLLATE") {
            self.list.own += 1;
        }
        self.list.deepest = self.list.deepest.max(self.list.own + self.list.inner);
        self.collations = self.collations.max(self.list.deepest);
    }

    fn depth(&self) -> usize {
        // Limit nested parentheses too, because each level takes memory in `outer`.
        (self.expressions + self.collations).max(self.outer.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(sql: &str, refused: &[usize]) {
        let mut text = sql.as_bytes().to_vec();
        refuse(&mut text);
        let text = String::from_utf8(text).expect("still a text");
        let refusal = std::str::from_utf8(REFUSAL).expect("a text");
        let found: Vec<usize> = text.match_indices(refusal).map(|(at, _)| at).collect();
        assert_eq!(found, refused);
        assert_eq!(text.len(), sql.len());
    }

    #[test]
    fn only_a_statement_with_too_many_is_refused() {
        let chain = |count: usize| format!("SELECT a{}", " COLLATE x".repeat(count));
        let with = |count: usize, how: &str| {
            format!(
                "WITH {} SELECT 1",
                format!("a AS {how}(SELECT 1),").repeat(count)
            )
        };
        let many = NESTED_MAX + 1;
        check(&chain(many), &[0]);
        check(&chain(NESTED_MAX), &[]);
        check(
            &format!(" ;{}; {};", chain(NESTED_MAX), chain(many)),
            &[chain(NESTED_MAX).len() + 4],
        );
        let half = " COLLATE x".repeat(NESTED_MAX / 2 + 1);
        check(&format!("SELECT f(1, a{half}, 2){half}"), &[0]);
        check(
            &format!("VALUES (1){}", ", ('a' COLLATE x)".repeat(many)),
            &[],
        );
        let branches = " WHEN 1 THEN 'a' COLLATE x".repeat(many);
        check(&format!("SELECT CASE 1{branches} END"), &[]);
        check(
            &format!("SELECT CASE WHEN end THEN a{half} ELSE 1 END{half}"),
            &[0],
        );
        check(
            &format!("SELECT CASE WHEN 1 THEN a{half} ELSE 1 END{half}"),
            &[0],
        );
        let rows = |count: usize| {
            format!(
                "SELECT {}1{}",
                "((".repeat(count),
                ", 1000) = (1000, 1000))".repeat(count)
            )
        };
        check(&rows(NESTED_MAX / 2), &[]);
        check(&rows(NESTED_MAX / 2 + 1), &[0]);
        check(&with(many, ""), &[0]);
        check(&with(many, "NOT MATERIALIZED "), &[0]);
        check(&format!("SELECT '{}'", chain(many)), &[]);
        check(&"SELECT 1 AS a, (2) AS b;".repeat(many), &[]);
    }
}
