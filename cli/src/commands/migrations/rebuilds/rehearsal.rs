//! Runs a migration on an empty copy of a database's schema, so that SQLite shows what a rebuilt table loses.

use tidemark_protocol::sql::{
    Verb, external_content, first_statement, head, lower_name, statements,
};

use crate::commands::migrations::{LocalSchema, ledger::sql_literal};

/// Lists each trigger and index of a table or view that was dropped or renamed, under every name that this owner has had.
const CREATE: &str = "CREATE TABLE tidemark_at_risk (type, name, owner, affects_rows);";
/// Finds those whose owner still exists, but no longer has them. The owner is the first of its names that exists.
const LOSSES: &str = "SELECT format('the rebuild of %s loses %s: create again what is still needed', owner, \
        group_concat(type || ' ' || name, ', ' ORDER BY type, name)), \
        group_concat(format('DROP %s \"%w\";', upper(type), name), ' ' ORDER BY type, name) FILTER (WHERE affects_rows) \
    FROM (SELECT type, name, owner, affects_rows, min(rowid) FROM tidemark_at_risk \
        WHERE owner IN (SELECT lower(tbl_name) FROM sqlite_schema) GROUP BY type, name) \
    WHERE (type, lower(name), owner) NOT IN (SELECT type, lower(name), lower(tbl_name) FROM sqlite_schema) GROUP BY owner";

/// What a migration does to one schema.
#[derive(Clone, Default)]
pub(super) struct Effects {
    pub(super) warnings: Vec<String>,
    /// The statements that would remove the lost triggers and unique indexes on purpose.
    pub(super) missing_drops: String,
    /// Why the rehearsal has failed, if the schema has something to lose.
    pub(super) failure: Option<String>,
    /// The FTS5 tables whose external content may have been replaced, each with its name after and before the migration.
    pub(super) searches: Vec<(String, String)>,
}

/// Returns the kind and the name of what a statement drops or renames, and any new name, all in lower case.
pub(super) fn removal(statement: &str) -> Option<(String, String, Option<String>)> {
    let head = head(statement);
    let words = first_statement(head.rest).map(|it| lower_name(it.text));
    match (head.action(), &Vec::from_iter(words)[..]) {
        (Verb::Drop, [kind, .., name]) => Some((kind.clone(), name.clone(), None)),
        (Verb::Alter, [kind, .., name, verb, to, new]) if verb == "rename" && to == "to" => {
            Some((kind.clone(), name.clone(), Some(new.clone())))
        }
        _ => None,
    }
}

pub(super) fn rehearse(schema: String, changes: &str) -> anyhow::Result<Effects> {
    let (mut script, mut moves) = (CREATE.to_owned(), Vec::new());
    for statement in statements(changes) {
        if let Some((kind, name, new)) = removal(statement) {
            let old = sql_literal(&name);
            let heir = sql_literal(new.as_ref().unwrap_or(&name));
            script += &format!(
                "DELETE FROM tidemark_at_risk WHERE type = {} AND lower(name) = {old}; \
                 INSERT INTO tidemark_at_risk SELECT type, name, {old}, type = 'trigger' OR name IN ( \
                         SELECT name FROM pragma_index_list({old}) WHERE \"unique\") FROM sqlite_schema \
                     WHERE type IN ('index', 'trigger') AND sql NOTNULL AND lower(tbl_name) = {old}; \
                 INSERT INTO tidemark_at_risk SELECT DISTINCT type, name, {heir}, affects_rows FROM tidemark_at_risk WHERE owner = {old};",
                sql_literal(&kind)
            );
            moves.push((name, new));
        }
        script.extend([statement, ";\n"]);
    }
    let both = vec![("the present schema", Ok(schema)), ("the SQL", Ok(script))];
    let mut copy = LocalSchema::of_migrations(both)?;
    let losses = copy.query_strings(LOSSES).map_err(anyhow::Error::msg)?;

    let is_view = |name: &str| copy.views.iter().any(|it| it.0.eq_ignore_ascii_case(name));
    let has_moved = |name: &str| moves.iter().any(|(old, _)| old == name);
    let searches = copy.tables.iter().filter_map(|table| {
        // A view may read any table.
        external_content(&table.sql).filter(|it| has_moved(it) || is_view(it))?;
        let name = table.name.to_ascii_lowercase();
        let renamed = moves.iter().find(|(_, new)| new.as_ref() == Some(&name));
        let renamed = renamed.filter(|_| !has_moved(&name));
        Some((table.name.clone(), renamed.map_or(name, |it| it.0.clone())))
    });
    Ok(Effects {
        warnings: losses.iter().map(|it| it[0].clone()).collect(),
        missing_drops: losses.iter().map(|it| &*it[1]).collect(),
        failure: None,
        searches: searches.collect(),
    })
}
