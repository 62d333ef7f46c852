//! An embedded replica and a remote connection of the crate `libsql`.
//!
//! Arguments: the URL of a database, a folder for the replica's file, and steps. After each step the file must be whole and
//! have the primary's rows. `tests/tests/clients/libsql/embedded.mjs` does the same with the TypeScript client.

mod calls;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use libsql::{Builder, Connection, Database, TransactionBehavior, Value};

const INSERT: &str = "INSERT INTO t (name, photo) VALUES (?, zeroblob(3))";
/// Rows that are compared at a time.
const PAGE_ROWS: usize = 200;

struct User {
    url: String,
    file: PathBuf,
    remote: Connection,
    replica: Database,
    local: Connection,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [url, home, steps @ ..] = &arguments[..] else {
        bail!("expected URL FOLDER STEP…");
    };
    let url = url.trim_end_matches('/').to_owned();
    let file = Path::new(home).join("replica.db");
    let remote = Builder::new_remote(url.clone(), String::new())
        .build()
        .await?
        .connect()?;
    let replica = open(&file, &url).await?;
    let local = replica.connect()?;
    let user = User {
        url,
        file,
        remote,
        replica,
        local,
    };
    for step in steps {
        user.does(step).await.with_context(|| step.clone())?;
        user.replica.sync().await?;
        user.compare(&user.file)
            .await
            .with_context(|| format!("after {step}"))?;
    }
    println!("made {} steps", steps.len());
    Ok(())
}

async fn open(file: &Path, url: &str) -> Result<Database> {
    let replica = Builder::new_remote_replica(file, url.to_owned(), String::new())
        .build()
        .await?;
    replica.sync().await?;
    Ok(replica)
}

async fn rows(connection: &Connection, sql: &str) -> Result<Vec<Vec<Value>>> {
    let mut rows = connection.query(sql, ()).await?;
    let mut all = Vec::new();
    while let Some(row) = rows.next().await? {
        all.push(
            (0..row.column_count())
                .map(|at| row.get_value(at))
                .collect::<Result<_, _>>()?,
        );
    }
    Ok(all)
}

async fn count(connection: &Connection) -> Result<i64> {
    let rows = rows(connection, "SELECT count(*) FROM t").await?;
    rows[0][0].as_integer().copied().context("a count")
}

impl User {
    async fn does(&self, step: &str) -> Result<()> {
        let Self {
            remote,
            replica,
            local,
            ..
        } = self;
        let before = count(local).await?;
        match step {
            "nothing" => {}
            "calls" => calls::all(remote).await?,
            "write" => {
                local.execute(INSERT, ["one"]).await?;
                assert_eq!(count(local).await?, before + 1);
                let transaction = local
                    .transaction_with_behavior(TransactionBehavior::Immediate)
                    .await?;
                transaction.execute(INSERT, ["two"]).await?;
                transaction.commit().await?;
                replica.sync().await?;
                assert_eq!(count(local).await?, before + 2);
            }
            "change" => {
                remote
                    .execute_batch(
                        "CREATE TABLE IF NOT EXISTS more (a); INSERT INTO more VALUES (1)",
                    )
                    .await?;
                for part in 0..20 {
                    remote
                        .execute("UPDATE t SET name = name || '!' WHERE id % 20 = ?", [part])
                        .await?;
                    replica.sync().await?;
                }
            }
            "late" => {
                let file = self.file.with_file_name("late.db");
                let _late = open(&file, &self.url).await?;
                self.compare(&file).await?;
            }
            "idle" => {
                tokio::time::sleep(Duration::from_secs(610)).await;
                remote.execute(INSERT, ["awake"]).await?;
                local.execute(INSERT, ["awake"]).await?;
                assert_eq!(count(local).await?, before + 2);
            }
            "shrink" => drop(remote.execute("DELETE FROM t WHERE id > 10", ()).await?),
            "restore" => {
                let bookmark = self.time_travel("GET", "bookmark")?;
                remote.execute("DELETE FROM t", ()).await?;
                replica.sync().await?;
                assert_eq!(count(local).await?, 0);
                self.time_travel("POST", &format!("restore?bookmark={bookmark}"))?;
                replica.sync().await?;
                assert_eq!(count(local).await?, before);
            }
            _ => bail!("no such step"),
        }
        Ok(())
    }

    /// Returns the bookmark of the answer.
    fn time_travel(&self, method: &str, rest: &str) -> Result<String> {
        let database = self
            .url
            .replace("/db/", "/client/v4/accounts/any/d1/database/");
        let url = format!("{database}/time_travel/{rest}");
        let answer = Command::new("curl")
            .args(["-sS", "-X", method, &url])
            .output()?;
        let answer: serde_json::Value = serde_json::from_slice(&answer.stdout)?;
        let bookmark = answer["result"]["bookmark"].as_str();
        bookmark
            .map(str::to_owned)
            .with_context(|| answer.to_string())
    }

    /// Reads a copy of the file, since another connection would move its WAL.
    async fn compare(&self, file: &Path) -> Result<()> {
        let copy = file.with_file_name("copy.db");
        std::fs::copy(file, &copy)?;
        let wal = std::fs::read(file.with_extension("db-wal")).unwrap_or_default();
        std::fs::write(copy.with_extension("db-wal"), wal)?;
        let copy = Builder::new_local(copy).build().await?.connect()?;
        assert_eq!(
            rows(&copy, "PRAGMA integrity_check").await?,
            [["ok".into()]]
        );
        let equal = async |sql: &str| {
            let found = rows(&copy, sql).await?;
            ensure!(found == rows(&self.remote, sql).await?, "{sql} differs");
            Ok(found)
        };
        let schema = equal("SELECT name, type, sql FROM sqlite_schema ORDER BY name").await?;
        for table in schema.iter().filter(|row| row[1] == "table".into()) {
            let name = table[0].as_text().context("a name")?;
            for from in (0..).step_by(PAGE_ROWS) {
                let page =
                    format!("SELECT * FROM {name} ORDER BY 1 LIMIT {PAGE_ROWS} OFFSET {from}");
                if equal(&page).await?.len() < PAGE_ROWS {
                    break;
                }
            }
        }
        Ok(())
    }
}
