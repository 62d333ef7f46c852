//! Migrates sleeping tenants on two cells while leaders and the command are killed, tenants move, and new ones sign up.

use std::cell::Cell;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::{Client, MatchedDatabase, NewDatabase};
use tidemark_tests::Cells;
use tokio::time::sleep;

use super::{AT_ONCE, PATIENCE, Project};
use crate::server::node_program;
use crate::table::Table;

const APPLY: &str = "migrations apply tenant-* --template template --json";
const POISONED: &str = "tenant-7";
/// How many times the command and a leader are killed.
const KILLS: usize = 6;
const KILL_EVERY: Duration = Duration::from_secs(6);
const CHANGE_EVERY: Duration = Duration::from_millis(200);
const STATE: &str = "SELECT (SELECT group_concat(name, ' ') FROM d1_migrations) || ': ' || plan FROM users WHERE id = 1";
const EXPECTED: &str = "1_init.sql 2_unique.sql 3_mark.sql: free23";

pub(super) async fn run(tenants: usize) -> anyhow::Result<()> {
    let mut cells = Cells::start(&node_program()?, &[("ENAM", 3), ("WEUR", 3)]).await;
    let project = Project::begin(&cells, None, tenants).await?;
    let client = project.client(None)?;
    client
        .database(POISONED)
        .exec("UPDATE users SET email = 'twice' WHERE id < 3")
        .await?;
    // A file that ran twice would leave its digit twice.
    let mark = |digit| format!("UPDATE users SET plan = plan || '{digit}' WHERE id = 1;");
    project.add(
        "2_unique.sql",
        &(mark(2) + "CREATE UNIQUE INDEX by_email ON users (email)"),
    )?;
    project.add("3_mark.sql", &mark(3))?;
    // After a start, all databases sleep.
    for voter in cells.voters.iter_mut().flatten() {
        voter.stop().await;
        voter.start();
        voter.ready_within(PATIENCE).await;
    }

    let (began, signed_up, moves) = (Instant::now(), Cell::new(0), Cell::new(0));
    let rollout = async {
        for round in 0..KILLS {
            let mut command = project
                .command(APPLY, &[])?
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
            sleep(KILL_EVERY / 2).await;
            let leader = cells.leader(round % 2).await;
            cells.voters[round % 2][leader].kill_and_restart().await;
            sleep(KILL_EVERY / 2).await;
            command.kill().await?;
        }
        let output = project.command(APPLY, &[])?.output().await?;
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let failed = report["others"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it["outcome"] == "failed");
        let failed = Vec::from_iter(failed.map(|it| it["databases"].to_string()));
        ensure!(
            !output.status.success() && failed == [format!("[\"{POISONED}\"]")],
            "{report}"
        );
        client
            .database(POISONED)
            .exec("UPDATE users SET email = id WHERE id < 3")
            .await?;
        project.run(APPLY, &[]).await
    };
    tokio::select! {
        done = rollout => drop(done?),
        () = sign_up_and_move(&client, tenants, &signed_up, &moves) => {}
    }
    let seconds = began.elapsed().as_secs();

    let all = client.list_matching_databases("tenant-*").await?;
    let check = async |it: &MatchedDatabase| {
        let state = client
            .database(&it.name)
            .prepare(STATE)
            .first::<String>()
            .await;
        // The last sign-up was cut short.
        ensure!(
            state
                .as_ref()
                .is_ok_and(|it| it.as_deref() == Some(EXPECTED))
                || (it.is_being_created && state.is_err()),
            "{} has {state:?}",
            it.name
        );
        Ok(())
    };
    let mut table = Table::begin(
        "what | databases | signed up meanwhile | moves begun | leaders killed | seconds",
    );
    let checked = async {
        ensure!(
            all.len() >= tenants + signed_up.get(),
            "only {} databases are listed",
            all.len()
        );
        stream::iter(&all)
            .map(check)
            .buffer_unordered(AT_ONCE)
            .try_collect::<()>()
            .await?;
        Ok(format!(
            "{} | {} | {} | {KILLS} | {seconds}",
            all.len(),
            signed_up.get(),
            moves.get()
        ))
    };
    table.line("each has every file once", checked).await;
    table.end()
}

/// Creates and moves tenants forever, and counts the successes.
async fn sign_up_and_move(
    client: &Client,
    tenants: usize,
    signed_up: &Cell<usize>,
    moves: &Cell<usize>,
) {
    for number in 0..usize::MAX {
        let new = NewDatabase::named(format!("tenant-new-{number}")).template("template");
        let region = ["ENAM", "WEUR"][number % 2];
        let is_created = client
            .create_database(new.location_hint(region))
            .await
            .is_ok();
        signed_up.set(signed_up.get() + usize::from(is_created));
        // Tenants of odd numbers begin in the second cell.
        let moved = format!("tenant-{}", (number * 7919 + 1) % tenants);
        moves.set(moves.get() + usize::from(client.move_database(&moved, region).await.is_ok()));
        sleep(CHANGE_EVERY).await;
    }
}
