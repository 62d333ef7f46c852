//! Applies a plan in one transaction.
//!
//! 1. It creates the dropped tables.
//! 2. It reverts the [`rows`] of each table, gives a dropped one its indexes and triggers, and checks the
//!    [foreign keys](crate::foreign_keys).
//! 3. It drops the created tables.
//! 4. It rebuilds the search indexes whose content has changed.
//!
//! Whether a row breaks a constraint may show only at the end of step 2. The transaction is then rolled back, and the next *pass*
//! leaves that row as it is.

mod rows;

use std::collections::HashMap;

use tidemark_engine::{Control, ExecuteError, Owner, Stamp};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::node::SchemaEditKind;
use tidemark_protocol::revert::RevertedTable;
use tidemark_protocol::sql::external_content;
use tidemark_protocol::{Failure, Rights, Transaction, ValueRef};

use self::rows::TablePass;
use crate::alterations::lacks;
use crate::foreign_keys::ForeignKeys;
use crate::plan::{Fate, Plan, TablePlan};
use crate::schema::{Object, is_among};
use crate::session::{Result, Session, Sql};
use crate::{Report, Resources, refusal};

/// Each further pass can find the rows that depend on those which the last one has left.
const PASSES_MAX: usize = 12;

/// What the passes have learned.
#[derive(Default)]
struct Obstacles {
    keys: Option<ForeignKeys>,
    /// SQLite's message for each entry that breaks a unique index, by its offset.
    entries: HashMap<usize, String>,
}

pub(crate) fn apply(
    plan: &Plan,
    owner: &mut Owner,
    (rights, stamp, control): (Rights, &Stamp, &Control),
    resources: &Resources,
    decide: impl Fn(&Report) -> std::result::Result<Option<Vec<u8>>, Failure>,
) -> Result<Option<Transaction>> {
    let mut obstacles = Obstacles::default();
    for _ in 0..PASSES_MAX {
        let done = owner.without_triggers(control, |owner| {
            let session = &mut Session::new(owner, rights, control);
            let Some(mut report) = revert_rows(plan, session, &mut obstacles, resources)? else {
                return Ok(None);
            };
            finish_tables(plan, session, &mut report)?;
            report
                .tables
                .retain(|it| it.changes() || !it.conflicts.is_empty());
            report
                .tables
                .sort_by(|one, other| one.name.cmp(&other.name));
            let Some(answer) = decide(&report).map_err(ExecuteError::Refused)? else {
                return Ok(Some(None));
            };
            rebuild_searches(session, &report.tables)?;
            session
                .owner
                .commit_with_answer(stamp, control, &answer)
                .map(Some)
        })?;
        if let Some(transaction) = done {
            return Ok(transaction);
        }
    }
    Err(ExecuteError::Refused(Failure::bad_request(
        "nothing was reverted, because each row that breaks a constraint makes further rows break one: undo the later changes of these tables first",
    )))
}

/// Steps 1 and 2. Returns `None` if another pass is needed.
fn revert_rows(
    plan: &Plan,
    session: &mut Session<'_>,
    obstacles: &mut Obstacles,
    resources: &Resources,
) -> Result<Option<Report>> {
    for table in &plan.tables {
        let (Fate::Dropped { sequence, .. }, name) = (&table.fate, &table.then.name) else {
            continue;
        };
        if !column_names(session, name)?.is_empty() {
            let problem = "a table of that name already exists. If this is not the dropped one, rename it first";
            return Err(ExecuteError::Refused(refusal(name, problem)));
        }
        define(session, name, &table.then.sql)?;
        if let Some(sequence) = sequence {
            let insert = Sql::new("INSERT INTO sqlite_sequence VALUES (")
                .value(ValueRef::Text(name.as_bytes()));
            session.run(
                insert
                    .text(", ")
                    .value(ValueRef::Integer(*sequence))
                    .text(")"),
            )?;
        }
    }
    let keys = match &mut obstacles.keys {
        Some(keys) => keys,
        none @ None => none.insert(ForeignKeys::read(session, plan, resources.memory())?),
    };
    keys.begin_pass(session)?;
    let (known, mut tables) = (obstacles.entries.len(), Vec::new());
    for table in &plan.tables {
        tables.push(
            TablePass::new(
                plan,
                table,
                session,
                keys,
                &mut obstacles.entries,
                resources.memory(),
            )
            .run()?,
        );
        if let Fate::Dropped { objects, needs, .. } = &table.fate {
            for need in needs {
                let present = column_names(session, &need.table)?;
                if present.is_empty() || !need.columns.iter().all(|it| is_among(it, &present)) {
                    return Err(ExecuteError::Refused(lacks(table, need)));
                }
            }
            objects
                .iter()
                .try_for_each(|sql| define(session, &table.then.name, sql))?;
        }
    }
    if obstacles.entries.len() > known {
        return Ok(None);
    }
    keys.end_pass(session)?;
    Ok((!keys.has_news).then(|| Report {
        later_transactions: plan.later_transactions,
        tables,
        notes: plan.notes.clone(),
    }))
}

/// Drops each created table, unless it has rows or a newer definition needs it.
fn finish_tables(plan: &Plan, session: &mut Session<'_>, report: &mut Report) -> Result<()> {
    let created = plan
        .tables
        .iter()
        .filter(|it| matches!(it.fate, Fate::Created));
    let created = Vec::from_iter(created.map(|it| it.now.name.clone()));
    let mut schema = read_schema(session)?;
    schema.retain(|it| !is_among(&it.name, &plan.old_names) && !is_among(&it.table, &created));
    for (table, reverted) in plan.tables.iter().zip(&mut report.tables) {
        let name = &quoted(&table.now.name);
        match table.fate {
            Fate::Kept => report.notes.extend(doubts_about_keys(table, reverted)),
            Fate::Dropped { .. } => {
                // This fails if a foreign key has lost its parent's unique index.
                define(
                    session,
                    &table.now.name,
                    &format!("PRAGMA foreign_key_check({name})"),
                )?;
                reverted.schema = Some(SchemaEditKind::Created);
            }
            Fate::Created => {
                let has_rows = table.now.has_rows()
                    && !session
                        .texts::<0>(&format!("SELECT 1 FROM {name} LIMIT 1"))?
                        .is_empty();
                let user = schema.iter().find(|it| it.mentions(&table.now.name));
                let user =
                    user.map(|it| format!("the {} {} may need it", it.kind, quoted(&it.name)));
                match user.or(has_rows.then(|| "it has later rows".to_owned())) {
                    Some(reason) => report
                        .notes
                        .push(format!("The new table {name} stays, because {reason}.")),
                    None => {
                        define(session, &table.now.name, &format!("DROP TABLE {name}"))?;
                        reverted.schema = Some(SchemaEditKind::Dropped);
                    }
                }
            }
        }
    }
    Ok(())
}

/// Names what the net changes leave open about a table's rows: one transaction may have given a key to another row.
fn doubts_about_keys(table: &TablePlan, reverted: &RevertedTable) -> impl Iterator<Item = String> {
    let name = quoted(&table.now.name);
    let rewritten = table.has_rewritten_row.then(|| format!(
        "One later transaction has changed all other values of a row of {name}. It counts as the same row, even if that transaction has deleted it and inserted another under its key."
    ));
    let may_be_doubled =
        table.has_deleted_rows && table.has_inserted_rows && reverted.counts.kept > 0;
    rewritten.into_iter().chain(may_be_doubled.then(|| format!(
        "The transaction has both deleted and inserted rows of {name}. If it has changed their keys, a row that stays for a conflict is then there under both keys."
    )))
}

/// Rebuilds each full-text table that was created again, or whose external content may have changed.
fn rebuild_searches(session: &mut Session<'_>, tables: &[RevertedTable]) -> Result<()> {
    let changed = Vec::from_iter(
        tables
            .iter()
            .filter(|it| it.changes())
            .map(|it| it.name.clone()),
    );
    let schema = read_schema(session)?;
    for index in &schema {
        let content = external_content(&index.sql);
        let content = content.and_then(|name| {
            schema
                .iter()
                .find(|it| it.kind != "trigger" && it.name.eq_ignore_ascii_case(&name))
        });
        if content.is_some_and(|it| {
            it.kind == "view" || is_among(&it.name, &changed) || is_among(&index.name, &changed)
        }) {
            let name = quoted(&index.name);
            define(
                session,
                &index.name,
                &format!("INSERT INTO {name} ({name}) VALUES ('rebuild')"),
            )?;
        }
    }
    Ok(())
}

fn read_schema(session: &mut Session<'_>) -> Result<Vec<Object>> {
    let rows = session.texts("SELECT type, name, tbl_name, sql FROM sqlite_schema")?;
    Ok(Vec::from_iter(rows.into_iter().map(
        |[kind, name, table, sql]| Object {
            kind,
            name,
            table,
            sql,
            place: (0, 0),
        },
    )))
}

/// Returns the names of a table's columns, or none if there is no such table.
fn column_names(session: &mut Session<'_>, table: &str) -> Result<Vec<String>> {
    let query = format!(
        "SELECT name FROM pragma_table_xinfo('{}')",
        table.replace('\'', "''")
    );
    Ok(session.texts::<1>(&query)?.into_iter().flatten().collect())
}

/// Runs a statement without which a table cannot be reverted.
fn define(session: &mut Session<'_>, table: &str, sql: &str) -> Result<()> {
    match session.run(Sql::new(sql)) {
        Err(ExecuteError::Sql(error)) => Err(ExecuteError::Refused(refusal(table, &error.message))),
        ran => ran,
    }
}
