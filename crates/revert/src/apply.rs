//! Applies a plan in one transaction.
//!
//! 1. It creates the dropped tables.
//! 2. It reverts the [`rows`] of each table, which its [search indexes](search) follow. It gives a
//!    dropped one its indexes and triggers, and checks the [foreign keys](crate::foreign_keys).
//! 3. It fills the dropped search indexes, and drops the created tables.
//!
//! Whether a row breaks a constraint may show only at the end of step 2. The transaction is then rolled back, and the next *pass*
//! leaves that row as it is.

mod rows;

use std::collections::HashMap;

use tidemark_engine::{Control, ExecuteError, Owner, Stamp};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::node::SchemaEditKind;
use tidemark_protocol::{Failure, Rights, Transaction, ValueRef};

use self::rows::TablePass;
use crate::alterations::lacks;
use crate::foreign_keys::ForeignKeys;
use crate::plan::{Fate, Plan};
use crate::schema::{Object, is_among};
use crate::session::{Result, Session, Sql};
use crate::{Report, Resources, refusal, search};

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
        session.define(name, &table.then.sql)?;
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
    let (schema, mut notes) = (read_schema(session)?, plan.notes.clone());
    for table in &plan.tables {
        let triggers = search::Triggers::create(session, plan, table, &schema)?;
        let (entries, memory) = (&mut obstacles.entries, resources.memory());
        let pass = TablePass::new(plan, table, session, keys, entries, memory);
        tables.push(pass.run(!triggers.is_empty())?);
        notes.extend(triggers.remove(session, &table.now.name)?);
        if let Fate::Dropped { objects, needs, .. } = &table.fate {
            for need in needs {
                let present = column_names(session, &need.table)?;
                if present.is_empty() || !need.columns.iter().all(|it| is_among(it, &present)) {
                    return Err(ExecuteError::Refused(lacks(table, need)));
                }
            }
            objects
                .iter()
                .try_for_each(|sql| session.define(&table.then.name, sql))?;
        }
    }
    if obstacles.entries.len() > known {
        return Ok(None);
    }
    keys.end_pass(session)?;
    Ok((!keys.has_news).then_some(Report {
        later_transactions: plan.later_transactions,
        tables,
        notes,
    }))
}

/// Step 3. A created table is dropped, unless it has rows or a newer definition needs it.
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
        match &table.fate {
            Fate::Kept => {}
            Fate::Dropped { index, .. } => {
                index.restore(session, &table.now)?;
                // This fails if a foreign key has lost its parent's unique index.
                session.define(&table.now.name, format!("PRAGMA foreign_key_check({name})"))?;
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
                        session.define(&table.now.name, format!("DROP TABLE {name}"))?;
                        reverted.schema = Some(SchemaEditKind::Dropped);
                    }
                }
            }
        }
    }
    Ok(())
}

fn read_schema(session: &mut Session<'_>) -> Result<Vec<Object>> {
    let rows =
        session.texts("SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY rowid")?;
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
