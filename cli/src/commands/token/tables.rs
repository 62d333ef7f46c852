//! Turns `--read shop:orders` and `--except shop:customers` into a token's rules for tables.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use tidemark_protocol::d1::is_name_or_id;
use tidemark_protocol::pattern::NamePattern;
use tidemark_protocol::table_rights::TableRule;
use tidemark_protocol::{Right, TableAction};

use super::connect;
use crate::terminal::{escape, note};

/// The databases, or `DATABASE:TABLE`, for which a token gets each right.
pub(super) type Granted = BTreeMap<Right, Vec<String>>;

/// Lists each table that can be named in a token, and whether it is a virtual one.
const TABLES: &str = "SELECT s.name, t.type = 'virtual'
    FROM sqlite_schema s JOIN pragma_table_list t ON t.name = s.name AND t.schema = 'main'
    WHERE s.type = 'table' AND t.type != 'shadow' AND s.name NOT GLOB 'sqlite_*' AND s.name != 'libsql_vector_meta_shadow'
        AND s.name NOT IN (SELECT name || '_shadow' FROM sqlite_schema WHERE type = 'index')
    ORDER BY s.name";

/// Parses `DATABASE:TABLE`.
pub(super) fn exception(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.trim().split_once(':');
    let parts = parts.filter(|(database, table)| is_name_or_id(database) && !table.is_empty());
    let (database, table) =
        parts.ok_or("name one database and its table, such as shop:customers")?;
    Ok((database.to_owned(), table.to_owned()))
}

/// Replaces each right on a database with exceptions by that right on its other tables, as they are now.
pub(super) async fn leave_out(
    granted: &mut Granted,
    exceptions: &[(String, String)],
) -> anyhow::Result<()> {
    let mut closed = BTreeMap::<_, Vec<_>>::new();
    for (database, table) in exceptions {
        closed
            .entry(database)
            .or_default()
            .push(table.to_ascii_lowercase());
    }
    for (database, closed) in closed {
        let mut all = granted.values().flatten();
        ensure!(
            all.any(|it| it == database),
            "--except names the database {database}, so name it in --read, --write or --schema too"
        );
        check_no_wider(granted, database, &[database], &closed)?;
        let found = connect()?.describe_database(database).await;
        let found = found.with_context(|| format!("look up the database {database}"))?;
        check_no_wider(granted, database, &[&found.name, &found.uuid], &closed)?;
        let query = connect()?.database(database).prepare(TABLES);
        let tables = query
            .raw()
            .await
            .with_context(|| format!("list the tables of {database}"))?;
        let tables = tables.typed::<(String, bool)>()?.rows;
        for name in &closed {
            ensure!(
                tables.iter().any(|it| it.0.eq_ignore_ascii_case(name)),
                "{database} has no table {name}"
            );
        }
        let [open, mut indexes] = [false, true].map(|is_virtual| {
            let others = (tables.iter()).filter(|it| !closed.contains(&it.0.to_ascii_lowercase()));
            Vec::from_iter(others.filter(|it| it.1 == is_virtual).map(|it| &*it.0))
        });
        indexes.retain(|index| {
            let named = format!("{database}:{index}");
            !(granted.values().flatten()).any(|it| it.eq_ignore_ascii_case(&named))
        });
        // No schema shows where the words of a search index have come from.
        if !indexes.is_empty() {
            note!(
                "a search index may have the words of a closed table, so these open only if you name them, as in --read {database}:INDEX: {}",
                escape(&indexes.join(", "))
            );
        }
        ensure!(!open.is_empty(), "--except leaves no table of {database}");
        note!(
            "besides the tables that you name, the token opens these of {database}, and none that is created later: {}",
            escape(&open.join(", "))
        );
        for names in granted.values_mut().filter(|it| it.contains(database)) {
            names.retain(|it| it != database);
            names.extend(open.iter().map(|table| format!("{database}:{table}")));
        }
    }
    Ok(())
}

/// Fails if a right other than that on `database` opens a closed table, under one of that database's `names`.
fn check_no_wider(
    granted: &Granted,
    database: &str,
    names: &[&String],
    closed: &[String],
) -> anyhow::Result<()> {
    for right in granted.values().flatten().filter(|it| *it != database) {
        let (pattern, table) = right.split_once(':').unwrap_or((right, &closed[0]));
        let pattern = pattern.parse::<NamePattern>();
        ensure!(
            !(pattern.is_ok_and(|it| names.iter().any(|name| it.fits(name)))
                && closed.contains(&table.to_ascii_lowercase())),
            "'{right}' opens the table {table} of {database}, in spite of --except"
        );
    }
    Ok(())
}

/// Takes the single tables out of `granted`, and returns the rules for each database.
pub(super) fn take_rules(granted: &mut Granted) -> BTreeMap<String, Vec<TableRule>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (right, names) in granted {
        let mut tables = BTreeMap::<_, Vec<_>>::new();
        for name in names.extract_if(.., |it| it.contains(':')) {
            let (database, table) = name.split_once(':').expect("it has a colon");
            tables
                .entry(database.to_owned())
                .or_default()
                .push(table.to_owned());
        }
        for (database, tables) in tables {
            all.entry(database).or_default().push(TableRule {
                tables: Some(tables),
                actions: TableAction::allowed_by((*right).into()).collect(),
            });
        }
    }
    all
}
