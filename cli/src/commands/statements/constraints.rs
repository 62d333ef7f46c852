//! Reads the constraints of a schema: those that `-- conflict:` can name, and those that narrow a column's type.

use tidemark_apps::Conflict;
use tidemark_apps::syntax::{Item, parse, position, split};
use tidemark_protocol::dump::quote_text;
use tidemark_protocol::sql::{tokens, unquoted};

use crate::commands::migrations::LocalSchema;

/// Selects each unique key with its table. SQLite's errors name a key by its columns, or by its index if it has an expression.
const UNIQUE_KEYS: &str = "
    SELECT t.name, iif(count(c.name) < count(*), i.name, group_concat(t.name || '.' || c.name, ', ' ORDER BY c.seqno))
    FROM sqlite_schema t, pragma_index_list(t.name) i, pragma_index_info(i.name) c
    WHERE t.type = 'table' AND i.[unique] GROUP BY i.name
    UNION SELECT t.name, t.name || '.' || c.name FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND c.pk GROUP BY t.name HAVING count(*) = 1";

/// Returns the table of each constraint and each `RAISE`, and the text by which `-- conflict:` names it.
pub(super) fn all(schema: &mut LocalSchema) -> Result<Vec<(String, String)>, String> {
    let keys = schema.query_strings(UNIQUE_KEYS)?;
    let mut all = Vec::from_iter(keys.iter().map(|it| (it[0].clone(), it[1].clone())));
    for object in schema.tables.iter().chain(&schema.triggers) {
        let tokens = Vec::from_iter(tokens(&object.sql));
        // SQLite gives a name to all CHECKs that follow it, up to the next comma.
        let (mut name, mut check) = (None, None);
        for (at, token) in tokens.iter().enumerate() {
            let mut found = |text: &str| all.push((object.table.clone(), text.to_owned()));
            match &tokens[at + 1..] {
                [next, ..] if token.is("CONSTRAINT") => name = Some(next.text),
                [_, first, ..] if token.is("CHECK") => check = Some(first),
                [_, _, comma, text, ..] if token.is("RAISE") && comma.is(",") => {
                    found(&unquoted(text.text))
                }
                _ if token.is("REFERENCES") => found(Conflict::FOREIGN_KEY),
                _ if token.depth == 1 && token.is(",") => name = None,
                _ => match check.take_if(|_| token.depth == 1) {
                    // If an expression begins with a quote, SQLite's error has only what is inside that quote.
                    Some(first) if name.is_some() || unquoted(first.text) != first.text => {
                        found(&unquoted(name.unwrap_or(first.text)));
                    }
                    Some(first) => found(&object.sql[first.start..token.start]),
                    None => {}
                },
            }
        }
    }
    Ok(all)
}

/// Whether a table's column never holds NULL. A primary key may, unless it is the rowid, which has no index.
pub(super) fn is_not_null(schema: &mut LocalSchema, table: &str, column: &str) -> bool {
    let (table, column) = (quote_text(table), quote_text(column));
    let nullable = schema.query_strings(&format!(
        "SELECT 1 FROM pragma_table_xinfo({table}) WHERE name = {column} AND NOT [notnull] \
         AND (pk = 0 OR EXISTS (SELECT 1 FROM pragma_index_list({table}) WHERE origin = 'pk'))"
    ));
    nullable.is_ok_and(|rows| rows.is_empty())
}

/// Returns the strings of a `CHECK (column IN (…))` in a CREATE TABLE.
pub(super) fn choices(create: &str, column: &str) -> Option<Vec<String>> {
    let create = parse(create)?;
    let body = create.iter().find_map(Item::group)?;
    let parts = split(body, &[","]);
    let own = parts
        .iter()
        .find(|it| it.first().is_some_and(|name| name.names(column)))?;
    // With a collation, other spellings pass the check too.
    if position(own, &["COLLATE"]).is_some() {
        return None;
    }
    let string = |items: &[Item<'_>]| match items {
        [Item::Token(it)] if it.text.starts_with('\'') => Some(unquoted(it.text).into_owned()),
        _ => None,
    };
    let mut checks = body.windows(2).filter(|it| it[0].is("CHECK"));
    checks.find_map(|check| match check[1].group()? {
        [name @ .., keyword, Item::Group(list)]
            if keyword.is("IN") && Item::column(name).is_some_and(|it| it.1.names(column)) =>
        {
            split(list, &[","]).into_iter().map(string).collect()
        }
        _ => None,
    })
}
