//! Compares the schemas of the databases after a program has run for each, because its exit code does not say where it ran.
//!
//! Tenants may differ for good reasons, such as an index of their own. Such differences are named, but only new ones are a failure.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use serde::Serialize;
use tidemark_client::MatchedDatabase;
use tidemark_protocol::sql::{lower_name, tokens};

use crate::commands::matching::{Matching, Outcomes};
use crate::commands::migrations::many::{Schema, list::differences};
use crate::output::first_few;
use crate::terminal::escape;

const OBJECTS: &str = "SELECT type || ' ' || name, sql FROM sqlite_schema WHERE sql NOTNULL AND name NOT GLOB 'sqlite_*'";

/// Databases with the same schema, which is not the most common one.
#[derive(Serialize, derive_more::Display)]
#[display("another schema than {differs_from}: {}\n  {}\n", databases.join(", "), escape(&first_few(drift)))]
pub(super) struct Group {
    databases: Vec<String>,
    differs_from: String,
    drift: Vec<String>,
}

/// Reads the schema of each database. Equal schemas share one `Rc`.
pub(super) async fn read(
    matching: &Matching,
    databases: &[MatchedDatabase],
) -> Outcomes<Rc<Schema>> {
    let known = RefCell::new(HashSet::<Rc<Schema>>::new());
    let read = async |database: &MatchedDatabase| {
        let connection = matching.client.database(database.uuid.to_string());
        let objects = connection
            .prepare(OBJECTS)
            .all::<(String, String)>()
            .await?;
        let schema = Rc::new(Schema::from_iter(objects.rows));
        let mut known = known.borrow_mut();
        let schema = known.get(&schema).cloned().unwrap_or(schema);
        known.insert(Rc::clone(&schema));
        Ok(schema)
    };
    matching.each(databases, "reading", usize::MAX, read).await
}

/// Returns the databases that differ from the most common schema.
pub(super) fn groups(schemas: &Outcomes<Rc<Schema>>) -> Vec<Group> {
    let mut by_schema = BTreeMap::<_, Vec<_>>::new();
    for (it, schema) in schemas.done() {
        by_schema.entry(schema).or_default().push(it.name.clone());
    }
    let mut all = Vec::from_iter(by_schema);
    all.sort_by_key(|(_, names)| (Reverse(names.len()), names[0].clone()));
    let others = all.iter().skip(1).map(|(schema, names)| Group {
        databases: names.clone(),
        differs_from: all[0].1[0].clone(),
        drift: differences(all[0].0, schema),
    });
    others.collect()
}

/// Whether the run has left a database behind.
pub(super) fn is_uneven(before: &Outcomes<Rc<Schema>>, after: &Outcomes<Rc<Schema>>) -> bool {
    let before = HashMap::<_, _>::from_iter(before.done().map(|(it, old)| (it.uuid, old)));
    let mut results = BTreeMap::new();
    for (database, new) in after.done() {
        // Databases that were equal must stay so.
        if let Some(old) = before.get(&database.uuid)
            && results.insert(*old, new).is_some_and(|other| other != new)
        {
            return true;
        }
    }
    // A database may stay as it is while others catch up, but not while they get what none had, or lose what all had.
    let old = Vec::from_iter(results.keys().map(|it| clauses(it)));
    let count = |clause: &_| old.iter().filter(|it| it.contains(clause)).count();
    let has_news = results.values().map(|it| clauses(it)).any(|new| {
        new.iter().any(|it| count(it) == 0)
            || (&old[0] - &new).iter().any(|it| count(it) == old.len())
    });
    let has_tables = results.values().any(|it| !it.is_empty());
    results
        .iter()
        .any(|(old, new)| old == new && (has_news || (new.is_empty() && has_tables)))
}

/// Splits each object into its columns and constraints, so that a tenant's own column does not hide what happened to the others.
fn clauses(schema: &Schema) -> BTreeSet<(&str, Vec<String>)> {
    let mut all = BTreeSet::new();
    for (name, sql) in schema {
        let words = Vec::from_iter(tokens(sql));
        for clause in words.split(|it| it.depth <= 1 && it.is_any(&["(", ",", ")"])) {
            let clause = Vec::from_iter(clause.iter().map(|it| lower_name(it.text)));
            all.insert((&**name, clause));
        }
    }
    all
}
