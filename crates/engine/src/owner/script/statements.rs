//! Where the statements of a file begin and end.

use tidemark_protocol::sql::{skip_to_statement, tokens};

use crate::sql::Texts;

/// Iterates over the statements in SQL text with their offsets, without leading whitespace or the final semicolon.
#[derive(Debug)]
pub(super) struct Statements<'t> {
    text: &'t str,
    rest: &'t str,
}

impl<'t> Statements<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        Self { text, rest: text }
    }
}

impl<'t> Iterator for Statements<'t> {
    type Item = (usize, &'t str);

    fn next(&mut self) -> Option<Self::Item> {
        let first = skip_to_statement(self.rest);
        if first.is_empty() {
            return None;
        }
        let end = tokens(first).find(|token| token.ends_statement);
        let (statement, rest) = first.split_at(end.map_or(first.len(), |end| end.start));
        self.rest = rest;
        Some((self.text.len() - first.len(), statement))
    }
}

/// A statement, and the line on which it begins, from 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Located<'t> {
    pub(super) line: usize,
    pub(super) statement: &'t str,
}

/// Finds a statement by its 0-based index across all SQL strings.
pub(super) fn locate(texts: Texts<'_>, number: usize) -> Option<Located<'_>> {
    let mut all = texts.flat_map(|text| Statements::new(text.sql).map(move |it| (text.sql, it)));
    let (text, (start, statement)) = all.nth(number)?;
    let ends = text.as_bytes()[..start].iter();
    Some(Located {
        line: ends.filter(|byte| **byte == b'\n').count() + 1,
        statement,
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::Statement;

    use super::*;

    #[test]
    fn semicolons_of_literals_comments_and_triggers_end_no_statement() {
        let trigger = "CREATE TEMP TRIGGER \"a;b\" AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; SELECT ';'; END";
        let expected = [
            "SELECT ';' /* ; */, [;]",
            trigger,
            "CREATE TABLE trigger_(a) -- ;\n",
            "EXPLAIN QUERY PLAN SELECT 1",
            "SELECT 'open;",
        ];
        let text = format!(";; -- first\n{}", expected.join(";\n;"));
        let found: Vec<&str> = Statements::new(&text)
            .map(|(start, statement)| {
                assert!(text[start..].starts_with(statement));
                statement
            })
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_statement_is_found_by_its_number_over_all_texts() {
        let texts = ["SELECT 1;\n\nSELECT\n2;", "\n SELECT 3"].map(|sql| Statement {
            sql: sql.to_owned(),
            params: Vec::new(),
        });
        let found =
            |number| locate(Texts::of(&texts), number).map(|place| (place.line, place.statement));
        assert_eq!(found(1), Some((3, "SELECT\n2")));
        assert_eq!(found(2), Some((2, "SELECT 3")));
        assert_eq!(found(3), None);
    }
}
