//! Finds the corrected SQL functions that a schema's views, triggers and generated columns call.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::sql::{tokens, unquoted};

use crate::ffi::Connection;

/// The SQL of each table and view, by its name in lower case.
pub(super) type Definitions = BTreeMap<String, String>;

/// Returns the groups of functions that compute the content of the FTS5 table that `sql` creates. It follows names without resolving
/// them, so it may find too many.
pub(super) fn groups_of_content(sql: &str, definitions: &Definitions) -> u16 {
    let (mut names, mut columns, mut groups) = (BTreeSet::new(), Vec::new(), 0);
    let mut unread = vec![sql];
    while let Some(sql) = unread.pop() {
        for name in tokens(sql).map(|it| unquoted(it.text).to_ascii_lowercase()) {
            match definitions
                .get(&name)
                .filter(|_| names.insert(name.clone()))
            {
                Some(view) if view.starts_with("CREATE VIEW") => {
                    groups |= groups_called(view);
                    unread.push(view);
                }
                Some(table) => columns.extend(generated_columns(table)),
                None => _ = names.insert(name),
            }
        }
        for (_, expression) in
            columns.extract_if(.., |it: &mut (String, &str)| names.contains(&it.0))
        {
            groups |= groups_called(expression);
            unread.push(expression);
        }
    }
    groups
}

/// Returns the groups of functions that the generated columns in a `CREATE TABLE` call.
pub(super) fn groups_of_table(sql: &str) -> u16 {
    let columns = generated_columns(sql);
    columns.iter().fold(0, |all, it| all | groups_called(it.1))
}

/// Returns the groups of functions that a trigger calls in the statements that insert into `table`, also through views.
pub(super) fn groups_of_inserts(trigger: &str, table: &str, definitions: &Definitions) -> u16 {
    let (mut groups, mut start) = (0, None);
    for (token, next) in tokens(trigger).zip(tokens(trigger).skip(1)) {
        if token.is("INTO") && unquoted(next.text).eq_ignore_ascii_case(table) {
            start = Some(next.end());
        } else if let Some(start) = start.take_if(|_| token.is(";")) {
            let values = &trigger[start..token.start];
            groups |= groups_called(values) | groups_in_views(values, definitions);
        }
    }
    groups
}

fn groups_in_views(sql: &str, definitions: &Definitions) -> u16 {
    let is_view = |name: &str| {
        let definition = definitions.get(&unquoted(name).to_ascii_lowercase());
        definition.is_some_and(|it| it.starts_with("CREATE VIEW"))
    };
    let views = tokens(sql).filter(|it| is_view(it.text));
    views.fold(0, |all, it| all | groups_of_content(it.text, definitions))
}

/// Returns each generated column's name in lower case, and its expression.
fn generated_columns(sql: &str) -> Vec<(String, &str)> {
    let (mut columns, mut depth, mut name, mut start) = (Vec::new(), 0, "", None);
    for (token, next) in tokens(sql).zip(tokens(sql).skip(1)) {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        if depth != 1 {
            continue;
        }
        if token.is_any(&["(", ","]) {
            name = next.text;
        } else if token.is("AS") {
            start = Some(next.start);
        } else if let Some(start) = start.take() {
            columns.push((
                unquoted(name).to_ascii_lowercase(),
                &sql[start..token.end()],
            ));
        }
    }
    columns
}

fn groups_called(sql: &str) -> u16 {
    let mut groups = 0;
    for (token, next) in tokens(sql).zip(tokens(sql).skip(1)) {
        if sql[token.start..].starts_with("->") {
            groups |= Connection::function_group("->");
        } else if next.is("(") {
            groups |= Connection::function_group(&unquoted(token.text));
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_that_the_content_depends_on_count() {
        let table = "CREATE TABLE t(a DEFAULT (date()) CHECK (abs(CAST(a AS INT))), \"B\" AS (a ->> 'x') STORED, c AS (round(b, 1)))";
        let view = "CREATE VIEW v AS SELECT substr(a, 2) AS date FROM T";
        let definitions = Definitions::from(
            [("t", table), ("v", view)].map(|it| (it.0.to_owned(), it.1.to_owned())),
        );
        for (options, groups) in [
            ("a, content=t", 0),
            ("c, content='t'", 128 | 8),
            ("date, content=v", 2),
        ] {
            let sql = format!("CREATE VIRTUAL TABLE f USING fts5({options})");
            assert_eq!(groups_of_content(&sql, &definitions), groups, "{options}");
        }
        assert_eq!(groups_of_table(table), 128 | 8);
    }
}
