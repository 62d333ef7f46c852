//! Runs one program on the oracle and through one route, each on a new database.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use serde_json::json;

use crate::Settings;
use crate::compare::{Mismatch, as_bound, compare};
use crate::oracle::{Answer, Expected, Oracle};
use crate::paths::{Client, Database, Outcome, Path, Route, Site};
use crate::program::{Program, Statement, Step, Value};
use crate::programs::OTHER_TABLE;
use crate::table::{Kind, Rule, Table};

/// The longest wait for the answer to one step.
const STEP_WAIT: Duration = Duration::from_secs(300);

/// Lists a query for each table. The tables behind search indexes are left out: their content depends on chance and
/// on when the index was flushed.
const CONTENT_QUERIES: &str = "SELECT format('SELECT %s* FROM \"%w\"', iif(wr, '', 'rowid, '), name) \
    FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'virtual') \
    AND name NOT GLOB '*_shadow' AND name <> 'sqlite_schema' ORDER BY name";
const OTHER_CONTENT: [&str; 3] = [
    "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY name",
    "PRAGMA user_version",
    "PRAGMA application_id",
];

/// What all trials of a run share.
pub(crate) struct Bench {
    pub(crate) table: Table,
    /// Whether the nodes' libSQL has SQLite's assertions. The oracle never has them.
    pub(crate) has_assertions: bool,
    http: reqwest::Client,
    program: PathBuf,
    leader: String,
    replica: String,
    moves: bool,
    trials: AtomicUsize,
    statements: AtomicUsize,
    rows: AtomicUsize,
    errors: AtomicUsize,
}

/// A difference from libSQL that the manual does not list.
pub(crate) struct Difference {
    /// The index of the step. It is the number of steps if the final content differs.
    pub(crate) at: usize,
    pub(crate) step: Step,
    pub(crate) mismatch: Mismatch,
}

impl Bench {
    pub(crate) async fn new(settings: &Settings, table: Table) -> anyhow::Result<Self> {
        let mut bench = Self {
            table,
            has_assertions: false,
            http: reqwest::Client::builder().timeout(STEP_WAIT).build()?,
            program: settings.program.clone(),
            leader: settings.leader.clone(),
            replica: settings.replica.clone(),
            moves: settings.moves,
            trials: AtomicUsize::new(0),
            statements: AtomicUsize::new(0),
            rows: AtomicUsize::new(0),
            errors: AtomicUsize::new(0),
        };
        let database = bench.database(Site::Leader, "options");
        bench.has_assertions = database.exist_during(has_assertions(&database)).await?;
        Ok(bench)
    }

    /// Says how much was compared so far.
    pub(crate) fn counts(&self) -> String {
        let [trials, statements, rows, errors] =
            [&self.trials, &self.statements, &self.rows, &self.errors]
                .map(|count| count.load(Ordering::Relaxed));
        format!("{trials} programs, {statements} statements, {rows} rows and {errors} errors")
    }

    /// Runs the program and returns its differences. Stops at the first one unless `is_survey` is set.
    pub(crate) async fn trial(
        &self,
        route: Route,
        program: &Program,
    ) -> anyhow::Result<Vec<Difference>> {
        let number = self.trials.fetch_add(1, Ordering::Relaxed);
        let database = self.database(route.site, &number.to_string());
        let run = self.run(route.path, &database, program);
        database.exist_during(run).await
    }

    fn database(&self, site: Site, suffix: &str) -> Database {
        Database {
            http: self.http.clone(),
            program: self.program.clone(),
            node: match site {
                Site::Leader => self.leader.clone(),
                Site::Replica => self.replica.clone(),
            },
            name: format!("trial-{}-{suffix}", std::process::id()),
        }
    }

    async fn run(
        &self,
        path: Path,
        database: &Database,
        program: &Program,
    ) -> anyhow::Result<Vec<Difference>> {
        let mut oracle = Oracle::new()?;
        let mut client = Client::new(path, database);
        let mut other = Client::new(Path::Http, database);
        let mut differences = Vec::new();
        write_elsewhere(&oracle, &mut other, &[Statement::new(OTHER_TABLE)]).await?;
        let mut will_move = self.moves;
        let mut has_defined = false;
        for (at, step) in program.steps.iter().enumerate() {
            // A move would end an open transaction.
            if will_move && at >= program.steps.len() / 2 && oracle.is_autocommit() {
                will_move = false;
                self.move_to(database, 1).await?;
            }
            match step {
                Step::Own(statements) => {
                    let found = self.step(path, &mut oracle, &mut client, statements).await;
                    let found = found.with_context(|| format!("run step {at}:\n{step}"))?;
                    differences.extend(found.map(|found| Difference::new(at, statements, found)));
                    // Check integrity on another stream, to leave the client's state alone. That stream sees only committed changes.
                    has_defined |= statements.iter().any(Statement::defines);
                    if oracle.is_autocommit() && std::mem::take(&mut has_defined) {
                        let checked = check_integrity(&mut Client::reader(database).await?).await;
                        checked.with_context(|| {
                            format!("check the database after step {at}:\n{step}")
                        })?;
                    }
                }
                Step::Other(statements) if oracle.is_autocommit() => {
                    write_elsewhere(&oracle, &mut other, statements).await?;
                }
                Step::Other(_) => {}
            }
            if !differences.is_empty() && !program.is_survey {
                break;
            }
        }
        client.close().await.context("close the connection")?;
        if self.moves {
            self.move_to(database, u32::from(will_move)).await?;
        }
        if differences.is_empty() {
            oracle.reconnect()?;
            let found = self.content(&mut oracle, database, program.steps.len());
            differences.extend(found.await.context("read the final content")?);
        }
        Ok(differences)
    }

    async fn move_to(&self, database: &Database, cell: u32) -> anyhow::Result<()> {
        let url = format!("{}/{}/move", database.collection_url(), database.name);
        let mut request = self
            .http
            .post(&url)
            .body(json!({ "cell": cell }).to_string());
        let begun = Instant::now();
        loop {
            let answer = request.send().await?.text().await?;
            let status = &serde_json::from_str::<serde_json::Value>(&answer)?["result"];
            if status["cell"] == cell {
                return Ok(());
            }
            let goes_on = status.is_object() && status["state"] != "refused";
            ensure!(goes_on && begun.elapsed() < STEP_WAIT, "no move: {answer}");
            tokio::time::sleep(Duration::from_millis(20)).await;
            request = self.http.get(&url);
        }
    }

    /// Runs one step of the client on both sides.
    async fn step(
        &self,
        path: Path,
        oracle: &mut Oracle,
        client: &mut Client,
        statements: &[Statement],
    ) -> anyhow::Result<Option<Mismatch>> {
        if !path.keeps_connection() {
            oracle.reconnect()?;
        }
        // A single statement needs no BEGIN, but a request also undoes what `OR FAIL` would keep.
        let is_request = !path.keeps_connection() && statements[0].changes_rows();
        let atomic = oracle.is_autocommit() && (statements.len() > 1 || is_request);
        let outcome = tokio::time::timeout(STEP_WAIT, client.run(statements, atomic)).await;
        let outcome = outcome.with_context(|| format!("no answer in {STEP_WAIT:?}"))??;

        let atomic = atomic || self.is_undone_whole(path, oracle, &statements[0], &outcome);
        let alters = statements.iter().any(|it| it.altered_column().is_some());
        ensure!(
            !alters || self.table.applies(path, Rule::AlteredRows),
            "the table does not say that ALTER COLUMN converts rows"
        );
        let bound = as_bound(&self.table, path, statements);
        let judge = |expected: Expected| {
            self.count(statements, &expected);
            compare(&self.table, path, expected, &outcome)
        };
        let listed = self.table.about(path, statements);
        let mut mismatch = None;
        if outcome.is_err() && listed.iter().any(|entry| entry.is(Kind::Refused)) {
            // The oracle must not keep the effect of a statement that the node has refused.
            let copy = oracle.copy()?;
            mismatch = judge(copy.run(&bound, atomic));
        }
        if mismatch.is_none() {
            mismatch = judge(oracle.run(&bound, atomic));
        }
        if path == Path::Shell && outcome.is_err() {
            // The first error ends a piped shell.
            oracle.reconnect()?;
        }
        let excused = |kind| self.table.excuses(path, statements, kind);
        mismatch = mismatch.filter(|mismatch| !mismatch.kind.is_some_and(excused));
        let state = |is_autocommit| format!("autocommit is {is_autocommit}");
        let autocommit = client.is_autocommit();
        let wrong = autocommit.filter(|ours| *ours != oracle.is_autocommit());
        Ok(mismatch.or(wrong.map(|ours| Mismatch {
            kind: None,
            index: None,
            libsql: state(!ours),
            tidemark: state(ours),
        })))
    }

    /// Whether the table says that the node undoes a part of this failed statement which libSQL may keep.
    fn is_undone_whole(
        &self,
        path: Path,
        oracle: &Oracle,
        statement: &Statement,
        outcome: &Outcome,
    ) -> bool {
        // `OR FAIL` and `raise(FAIL)` hold for all constraints but foreign keys.
        let may_keep = |text: &String| {
            statement.is_several()
                || (text.contains("SQLITE_CONSTRAINT") && !text.contains("FOREIGN KEY"))
        };
        oracle.is_autocommit()
            && outcome.as_ref().is_err_and(may_keep)
            && self.table.applies(path, Rule::Undo)
    }

    /// Compares the schema and all tables. A new stream reads them, because it carries every value exactly.
    async fn content(
        &self,
        oracle: &mut Oracle,
        database: &Database,
        at: usize,
    ) -> anyhow::Result<Option<Difference>> {
        let mut reader = Client::reader(database).await?;
        check_integrity(&mut reader).await?;
        let tables = oracle.texts(CONTENT_QUERIES)?;
        for sql in OTHER_CONTENT.map(str::to_owned).into_iter().chain(tables) {
            let query = [Statement::new(sql)];
            if let Some(found) = self.step(Path::Http, oracle, &mut reader, &query).await? {
                return Ok(Some(Difference::new(at, &query, found)));
            }
        }
        Ok(None)
    }

    fn count(&self, statements: &[Statement], expected: &Expected) {
        let rows = expected.iter().flatten().map(|answer| answer.rows.len());
        let errors = usize::from(expected.is_err());
        self.rows.fetch_add(rows.sum(), Ordering::Relaxed);
        self.errors.fetch_add(errors, Ordering::Relaxed);
        let count = statements.len();
        self.statements.fetch_add(count, Ordering::Relaxed);
    }
}

/// Asks the node whether its libSQL was compiled with `SQLITE_DEBUG`.
async fn has_assertions(database: &Database) -> anyhow::Result<bool> {
    let mut client = Client::new(Path::Raw, database);
    let query = [Statement::new("PRAGMA compile_options")];
    let outcome = client.run(&query, false).await?;
    let answers = outcome.map_err(|text| anyhow!("the node does not list its options: {text}"))?;
    let debug = vec![Value::Text("DEBUG".to_owned())];
    Ok(answers[0].rows.contains(&debug))
}

/// Runs `PRAGMA integrity_check` on the node only, because libSQL's VACUUM damages the list of vector indexes.
async fn check_integrity(reader: &mut Client) -> anyhow::Result<()> {
    let check = reader
        .run(&[Statement::new("PRAGMA integrity_check")], false)
        .await?;
    let is_sound = |answers: &Vec<Answer>| answers[0].rows == [[Value::Text("ok".to_owned())]];
    ensure!(
        check.as_ref().is_ok_and(is_sound),
        "the database is damaged: {check:?}"
    );
    Ok(())
}

/// Runs a transaction of the other client on both sides. It must succeed.
async fn write_elsewhere(
    oracle: &Oracle,
    other: &mut Client,
    statements: &[Statement],
) -> anyhow::Result<()> {
    let expected = oracle.run_other(statements);
    expected.map_err(|failure| anyhow!("the other client fails on libSQL: {failure}"))?;
    let outcome = other.run(statements, true).await?;
    ensure!(outcome.is_ok(), "the other client fails: {outcome:?}");
    Ok(())
}

impl Difference {
    fn new(at: usize, statements: &[Statement], mismatch: Mismatch) -> Self {
        let one = mismatch.index.map(|index| &statements[index..=index]);
        let step = Step::Own(one.unwrap_or(statements).to_vec());
        Self { at, step, mismatch }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.step)?;
        writeln!(f, "    libSQL:   {}", self.mismatch.libsql)?;
        write!(f, "    Tidemark: {}", self.mismatch.tidemark)
    }
}
