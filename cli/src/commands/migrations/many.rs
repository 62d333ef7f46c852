//! Runs migration commands on all databases whose name matches a pattern.
//!
//! Progress is stored only in each database's migrations table, so an interrupted command can simply be run again. The plan (the list
//! of pending migrations) is computed once for all databases that have applied the same migrations.

mod apply;
mod baseline;
mod changed_files;
mod list;
pub(super) mod program;
mod tenants;
mod trial;
mod undo;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Write as _;
use std::rc::Rc;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tidemark_client::MatchedDatabase;
use tidemark_migrations::folder::Folder;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::pattern::NamePattern;

use self::tenants::Tenants;
pub(super) use self::tenants::{ManyArgs, RolloutArgs};
use super::apply::{Migration, PLAN_ATTEMPTS_MAX, contention_error, pending};
use super::checksums::{self, Checksums};
use super::ledger::Ledger;
use super::plan::Plan;
use super::{Checks, DatabaseArgs, RESPONSE_TIMEOUT, TABLE_DEFAULT, other_tools};
use crate::commands::matching::Outcomes;
use crate::output::counted;
use crate::terminal::{self, note};

/// Above this database size, migrations run as imports, which have a longer timeout than ordinary requests.
const IMPORT_THRESHOLD_BYTES: u64 = 64 << 20;

/// The names in a table of migrations, and their checksums. It is `None` if there is no table.
type LedgerState = Option<(BTreeSet<String>, Checksums)>;
/// The SQL of each table, index, view and trigger, by its type and name.
type Schema = BTreeMap<String, String>;

/// One command on the databases of a pattern.
pub(super) struct BulkMigrator<'a> {
    args: &'a DatabaseArgs,
    /// The flags of `apply`. If `None`, the pending files are neither read nor checked.
    checks: Option<&'a Checks>,
    folder: Folder,
    table: String,
    /// The matching databases, plus the template.
    matching: Tenants,
    plans: RefCell<HashMap<LedgerState, Rc<PreparedPlan>>>,
}

struct PreparedPlan {
    plan: Plan,
    migrations: Vec<Migration>,
}

impl PreparedPlan {
    fn recorded(&self) -> LedgerState {
        self.plan
            .entries
            .is_some()
            .then(|| (self.plan.recorded(), self.plan.checksums.clone()))
    }
}

/// The migration plan, size and schema of one database.
struct Inspection {
    ledger: Ledger,
    planned: Rc<PreparedPlan>,
    bytes: u64,
    /// Empty unless requested with `with_schema`.
    schema: Schema,
}

impl<'a> BulkMigrator<'a> {
    pub(super) async fn begin(
        pattern: NamePattern,
        args: &'a DatabaseArgs,
        many: &ManyArgs,
        checks: Option<&'a Checks>,
    ) -> anyhow::Result<Self> {
        let named = pattern.to_string();
        let (folder, binding) = args.project.find(Some(&named))?;
        binding.check_environment(Some(&named), args.is_named_by_variable())?;
        folder.require()?;
        let client = args.target.client(RESPONSE_TIMEOUT)?;
        let matching = Tenants::list(&client, pattern.clone(), many).await?;
        if !args.json {
            let count = counted(matching.matched as u64, "database");
            note!(
                "{count} of '{pattern}', migrations in '{}'",
                folder.path.display()
            );
        }
        let table = args.table.clone().or(binding.migrations_table);
        Ok(Self {
            table: table.unwrap_or_else(|| TABLE_DEFAULT.to_owned()),
            plans: RefCell::default(),
            args,
            checks,
            folder,
            matching,
        })
    }

    /// Prints how many databases are done in each of two ways, and fails if any is not. `counts` has the fields' names in JSON.
    fn finish<T>(
        &self,
        outcomes: &Outcomes<T>,
        counts: [(&str, usize); 2],
        is_template_done: bool,
        if_left: &str,
    ) -> anyhow::Result<()> {
        let [(first, first_count), (second, second_count)] = counts;
        let counts = counts.map(|(name, count)| format!("{count} {}", name.replace('_', " ")));
        let report = match self.args.json {
            false => outcomes.report(&counts.join(", ")),
            true => json!({
                "pattern": self.matching.pattern.to_string(),
                "databases": outcomes.len(),
                first: first_count,
                second: second_count,
                "others": outcomes.unfinished_as_json(),
            })
            .to_string(),
        };
        writeln!(terminal::stdout(), "{report}")?;
        ensure!(is_template_done, tenants::TEMPLATE_FAILED);
        let left = counted(outcomes.count_left(), "database");
        ensure!(outcomes.count_left() == 0, "{left} {if_left}");
        Ok(())
    }

    fn ledger_of(&self, database: &MatchedDatabase) -> Ledger {
        Ledger {
            client: self.matching.client.clone(),
            name: database.name.clone(),
            uuid: database.uuid.to_string(),
            table: self.table.clone(),
            ignores_other_tools: self.args.ignore_other_tools,
            nodes: self.args.target.nodes().clone(),
            // Use a placeholder for the name, so that otherwise equal errors are grouped in the report.
            arguments: self.args.to_arguments(Some("DATABASE")),
            sends_scripts: false,
        }
    }

    /// Reads a database's applied migrations and plans the pending ones, usually in one request.
    async fn inspect(
        &self,
        database: &MatchedDatabase,
        with_schema: bool,
    ) -> anyhow::Result<Inspection> {
        for _ in 0..PLAN_ATTEMPTS_MAX {
            if let Some(seen) = self.try_inspect(database, with_schema).await? {
                return Ok(seen);
            }
        }
        Err(contention_error(&self.table))
    }

    /// One attempt of `inspect`. Returns `None` if the migrations table changed meanwhile, so the plan may not fit the schema.
    async fn try_inspect(
        &self,
        database: &MatchedDatabase,
        with_schema: bool,
    ) -> anyhow::Result<Option<Inspection>> {
        let connection = self.matching.client.database(database.uuid.to_string());
        let text = |sql: &str| connection.prepare(sql);
        let tables = format!(
            "SELECT total(t.name = ?1 COLLATE NOCASE) > 0, \
             total(t.name <> ?1 COLLATE NOCASE AND t.type = 'table' AND ({} OR {})) > 0 FROM sqlite_schema t",
            other_tools::condition(),
            Ledger::IS_LEDGER_SQL
        );
        // Omit the migrations and checksum tables: another tool may format the first differently, and omit the second.
        let schema = "SELECT type || ' ' || name, sql FROM sqlite_schema WHERE ?2 AND sql IS NOT NULL \
                      AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' AND name <> ?1 COLLATE NOCASE AND name NOT GLOB '*' || ?3";
        let mut queries = vec![
            text(&tables).bind(&*self.table),
            text(schema)
                .bind(&*self.table)
                .bind(with_schema)
                .bind(checksums::SUFFIX),
            text(&format!("SELECT name FROM {}", quoted(&self.table))),
            text(&checksums::query(&self.table)),
        ];
        let mut answers = connection.batch(queries.clone()).await;
        // The last two queries read tables that need not exist.
        while queries.len() > 2 && answers.as_ref().is_err_and(checksums::is_missing_table) {
            queries.pop();
            answers = connection.batch(queries.clone()).await;
        }
        let context = || format!("read the table {}", self.table);
        let mut results = answers.with_context(context)?.results.into_iter();
        let tables = results
            .next()
            .with_context(context)?
            .typed::<(bool, bool)>()?;
        let (has_own, has_others) = *tables.rows.first().with_context(context)?;
        let schema = results.next().with_context(context)?.typed()?.rows;
        let names = results.next().map(|it| it.typed::<String>()).transpose();
        let checksums = results
            .next()
            .map(|it| it.typed::<(String, String)>())
            .transpose();
        let checksums = checksums
            .with_context(context)?
            .map(|it| BTreeMap::from_iter(it.rows));
        let recorded = names
            .with_context(context)?
            .map(|it| (BTreeSet::from_iter(it.rows), checksums));

        let bytes = tables.meta.size_after;
        let ledger = Ledger {
            sends_scripts: bytes <= IMPORT_THRESHOLD_BYTES,
            ..self.ledger_of(database)
        };
        // Other migrations tables affect the plan too, so a database that has any cannot share a cached plan.
        let planned = match has_others {
            true => self.plan(&ledger).await?,
            false => self.shared_plan(&recorded, &ledger).await?,
        };
        let is_consistent = has_own == recorded.is_some() && planned.recorded() == recorded;
        Ok(is_consistent.then(|| Inspection {
            schema: Schema::from_iter(schema),
            ledger,
            planned,
            bytes,
        }))
    }

    async fn shared_plan(
        &self,
        recorded: &LedgerState,
        ledger: &Ledger,
    ) -> anyhow::Result<Rc<PreparedPlan>> {
        let known = self.plans.borrow().get(recorded).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let planned = self.plan(ledger).await?;
        // Cache the plan under the state that it read itself, which may be newer than `recorded`.
        let mut plans = self.plans.borrow_mut();
        Ok(Rc::clone(
            plans.entry(planned.recorded()).or_insert(planned),
        ))
    }

    async fn plan(&self, ledger: &Ledger) -> anyhow::Result<Rc<PreparedPlan>> {
        let plan = Plan::read(self.folder.clone(), ledger).await?;
        let migrations = match self.checks {
            Some(checks) => pending(&plan, ledger, checks).await?,
            None => Vec::new(),
        };
        Ok(Rc::new(PreparedPlan { plan, migrations }))
    }
}
