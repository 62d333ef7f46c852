//! `migrations list` for a pattern: groups the databases by what they have applied and by their schema.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::Write as _;
use std::rc::Rc;

use anyhow::ensure;
use serde_json::json;
use tidemark_client::MatchedDatabase;

use super::{BulkMigrator, Schema};
use crate::commands::matching::Outcomes;
use crate::output::{counted, first_few};
use crate::terminal;

/// A database's migration status and schema. Databases with equal values are listed as one group.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct State {
    recorded: BTreeSet<String>,
    pub(super) pending: Vec<String>,
    /// The recorded migrations that have no file.
    missing: Vec<String>,
    /// The files that have changed since they were applied.
    changed: Vec<String>,
    schema: Schema,
}

impl State {
    fn label(&self) -> &'static str {
        match (&self.pending[..], &self.changed[..]) {
            ([], []) => "current",
            ([], _) => "changed",
            _ => "behind",
        }
    }
}

/// Databases in the same state.
pub(super) struct Group<'o> {
    pub(super) state: &'o State,
    /// The databases with their sizes in bytes, sorted by name.
    pub(super) databases: Vec<(&'o MatchedDatabase, u64)>,
}

/// Returns the groups, the largest first.
pub(super) fn groups(outcomes: &Outcomes<(Rc<State>, u64)>) -> Vec<Group<'_>> {
    let mut by_state = HashMap::new();
    for (database, (state, bytes)) in outcomes.done() {
        let new = || Group {
            state,
            databases: Vec::new(),
        };
        by_state
            .entry(Rc::as_ptr(state))
            .or_insert_with(new)
            .databases
            .push((database, *bytes));
    }
    let mut groups = Vec::from_iter(by_state.into_values());
    groups.sort_by_key(|it| (Reverse(it.databases.len()), &it.databases[0].0.name));
    groups
}

impl BulkMigrator<'_> {
    /// Reads the state and the size of each database. Equal states share one `Rc`.
    pub(super) async fn read_states(&self) -> Outcomes<(Rc<State>, u64)> {
        let states = RefCell::new(HashSet::<Rc<State>>::new());
        let read = async |database: &MatchedDatabase| {
            let seen = self.inspect(database, true).await?;
            let plan = &seen.planned.plan;
            let state = Rc::new(State {
                recorded: plan.recorded(),
                pending: plan.pending().map(|it| it.file.path.clone()).collect(),
                missing: plan.missing().map(str::to_owned).collect(),
                changed: plan.changed.iter().map(|it| it.path.clone()).collect(),
                schema: seen.schema,
            });
            let mut states = states.borrow_mut();
            let state = states.get(&state).cloned().unwrap_or(state);
            states.insert(Rc::clone(&state));
            Ok((state, seen.bytes))
        };
        self.matching
            .each(&self.matching.databases, "reading", usize::MAX, read)
            .await
    }

    pub(in super::super) async fn list(&self) -> anyhow::Result<()> {
        let outcomes = self.read_states().await;
        let groups = groups(&outcomes);
        let (mut out, mut shown) = (terminal::stdout(), Vec::new());
        for Group { state, databases } in &groups {
            let names = Vec::from_iter(databases.iter().map(|(it, _)| &*it.name));
            let usual = groups.iter().find(|it| it.state.recorded == state.recorded);
            let usual = usual.expect("it is one of them");
            let drift = differences(&usual.state.schema, &state.schema);
            if self.args.json {
                shown.push(json!({
                    "databases": names,
                    "applied": state.recorded,
                    "pending": state.pending,
                    "missing": state.missing,
                    "changed": state.changed,
                    "drift": drift,
                }));
                continue;
            }
            let word = state.label();
            writeln!(
                out,
                "{word}, {}: {}",
                counted(names.len() as u64, "database"),
                first_few(&names)
            )?;
            let differs = format!(
                "the schema differs from that of {}",
                usual.databases[0].0.name
            );
            for (label, items) in [
                ("pending", &state.pending),
                ("applied, but the file is missing", &state.missing),
                ("applied, but the file has changed", &state.changed),
                (&differs, &drift),
            ] {
                if !items.is_empty() {
                    writeln!(out, "  {label}: {}", terminal::escape(&first_few(items)))?;
                }
            }
        }
        let [current, behind, changed] = ["current", "behind", "changed"].map(|word| {
            let groups = groups.iter().filter(|it| it.state.label() == word);
            groups.map(|it| it.databases.len()).sum::<usize>()
        });
        if self.args.json {
            let (pattern, others) = (
                self.matching.pattern.to_string(),
                outcomes.unfinished_as_json(),
            );
            writeln!(
                out,
                "{}",
                json!({ "pattern": pattern, "groups": shown, "others": others })
            )?;
        } else {
            write!(out, "{}", outcomes.describe_unfinished())?;
            let all = counted(outcomes.len() as u64, "database");
            let changed = match changed {
                0 => String::new(),
                count => format!(", {count} changed"),
            };
            writeln!(
                out,
                "{all}: {current} current, {behind} behind{changed}{}",
                outcomes.unfinished_counts()
            )?;
        }
        let unread = outcomes.count_left();
        ensure!(
            unread == 0,
            "{} could not be read",
            counted(unread, "database")
        );
        ensure!(
            behind == 0,
            "migrations are pending in {}",
            counted(behind as u64, "database")
        );
        ensure!(
            changed == 0,
            "files have changed since they were applied to {}: put the old text back, or run `apply` with --accept-changed",
            counted(changed as u64, "database")
        );
        Ok(())
    }
}

/// Says in which objects a schema differs from the usual one.
pub(super) fn differences(usual: &Schema, own: &Schema) -> Vec<String> {
    let names = BTreeSet::from_iter(usual.keys().chain(own.keys()));
    let describe = |name: &String| match (usual.get(name), own.get(name)) {
        (usual, own) if usual == own => None,
        (None, _) => Some(format!("also has {name}")),
        (_, None) => Some(format!("lacks {name}")),
        (Some(_), Some(_)) => Some(format!("has another {name}")),
    };
    names.into_iter().filter_map(describe).collect()
}
