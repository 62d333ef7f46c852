//! The SQL of a request: its statements, or a file of them.

use std::slice;

use tidemark_protocol::{Statement, Value};

/// One SQL string, with the parameters of its last statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text<'t> {
    pub(crate) sql: &'t str,
    pub(crate) params: &'t [Value],
}

/// Iterates over the SQL strings of a request.
#[derive(Clone, Debug)]
pub(crate) struct Texts<'t> {
    statements: slice::Iter<'t, Statement>,
    file: Option<&'t str>,
}

impl<'t> Texts<'t> {
    pub(crate) fn of(statements: &'t [Statement]) -> Self {
        Self {
            statements: statements.iter(),
            file: None,
        }
    }

    pub(crate) fn of_file(text: &'t str) -> Self {
        Self {
            statements: [].iter(),
            file: Some(text),
        }
    }
}

impl<'t> Iterator for Texts<'t> {
    type Item = Text<'t>;

    fn next(&mut self) -> Option<Text<'t>> {
        let statement = self.statements.next().map(|statement| Text {
            sql: &statement.sql,
            params: &statement.params,
        });
        let file = || self.file.take().map(|sql| Text { sql, params: &[] });
        statement.or_else(file)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = self.statements.len() + usize::from(self.file.is_some());
        (count, Some(count))
    }
}

impl ExactSizeIterator for Texts<'_> {}
