//! `migrations undo`, which must lose no write.

#![allow(clippy::unwrap_used)]

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells};

use crate::names::send;
use crate::node_program;
use crate::project::Project;

const WRITE: &str = "INSERT INTO users (email) VALUES ('new')";

/// Returns a project whose databases have two migrations, and a row between them.
async fn migrated(cells: &Cells, names: &[&str]) -> Project {
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    for (at, name) in names.iter().enumerate() {
        cells.create(name, at % cells.voters.len()).await;
    }
    project.add("1_init.sql", "CREATE TABLE users (email TEXT, plan TEXT)");
    project.ok("migrations apply *", &[]).await;
    for name in names {
        api.query(name, "INSERT INTO users VALUES ('old', 'paid')")
            .ok()
            .await;
    }
    project.add("2_drop.sql", "ALTER TABLE users DROP plan");
    project.ok("migrations apply *", &[]).await;
    project
}

async fn users(api: &Api, database: &str) -> Value {
    json!(api.query(database, "SELECT * FROM users").ok().await.rows())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_databases_without_later_writes_go_back() {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let names = [
        "template",
        "t-idle",
        "t-moved",
        "t-written",
        "t-restored",
        "t-undeleted",
    ];
    let (project, api) = (migrated(&cells, &names).await, cells.api(0).await);
    cells.move_to("t-moved", 1).await;
    api.query("t-written", WRITE).ok().await;
    project.ok("db branch t-written t-branch", &[]).await;
    project.ok("db delete t-undeleted", &[]).await;
    project.ok("db undelete t-undeleted", &[]).await;
    // The newest transaction of `t-restored` is a restore that contains both the migration and a later write.
    let written = api.query("t-restored", WRITE).ok().await.bookmark();
    let history = api
        .get(&Api::path("t-restored/time_travel/history"))
        .await
        .unwrap()
        .json;
    let before = history["result"][1]["previous_bookmark"].as_str().unwrap();
    for (number, bookmark) in [(1, before), (2, &written)] {
        let path = format!("t-restored/time_travel/restore?bookmark={bookmark}");
        assert_eq!(
            send(&api, Method::POST, &path, json!({}), number)
                .await
                .status,
            200
        );
    }

    let undo = "migrations undo migrations/2_drop.sql t-* --template template";
    let ran = project.fails(undo, &[]).await;
    for part in [
        "failed, 1 database: t-branch\n  its history has no state from just before",
        "failed, 2 databases: t-restored, t-written\n  it was written to after",
        "7 databases: 4 undone, 0 not applied, 3 failed\n",
    ] {
        assert!(ran.out.contains(part), "{ran:?}");
    }
    for name in ["template", "t-idle", "t-moved", "t-undeleted"] {
        assert_eq!(
            users(&api, name).await,
            json!([{ "email": "old", "plan": "paid" }])
        );
    }
    for name in ["t-branch", "t-restored", "t-written"] {
        assert_eq!(
            users(&api, name).await,
            json!([{ "email": "old" }, { "email": "new" }])
        );
    }
    let again = project.fails(undo, &["--json"]).await.json();
    assert_eq!(
        (&again["undone"], &again["not_applied"]),
        (&json!(0), &json!(4))
    );
    let misspelt = project.fails("migrations undo 2_dorp.sql t-*", &[]).await;
    assert!(
        misspelt.err.contains("neither applied nor a file"),
        "{misspelt:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn migrations_go_back_from_the_last_on_and_never_over_a_write() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (project, api) = (migrated(&cells, &["shop"]).await, cells.api(0).await);
    project.add("3_index.sql", "CREATE INDEX by_email ON users (email)");
    project.ok("migrations apply shop", &[]).await;
    let early = project.fails("migrations undo 2_drop.sql shop", &[]).await;
    assert!(
        early.err.contains("3_index.sql was applied after"),
        "{early:?}"
    );
    for name in ["3_index.sql", "2_drop.sql"] {
        let ran = project.ok("migrations undo", &[name, "shop"]).await;
        assert_eq!(ran.out, format!("undid {name}\n"));
    }
    project.fails("migrations undo 1_init.sql shop", &[]).await;
    project.ok("migrations apply shop", &[]).await;
    api.query("shop", "ANALYZE").ok().await;
    let refused = project.fails("migrations undo 3_index.sql shop", &[]).await;
    assert!(refused.err.contains("written to after"), "{refused:?}");

    // Repeat the last steps of `migrations undo`, with a write before or concurrent with the restore.
    for (number, is_before) in (0..20).map(|it| (it, it == 0)) {
        let past = api.query("shop", "SELECT 1").ok().await.bookmark();
        let seen = api
            .query("shop", "UPDATE users SET email = random()")
            .ok()
            .await
            .bookmark();
        let path = format!("shop/time_travel/restore_if?bookmark={past}&if_bookmark={seen}");
        let restore = send(&api, Method::POST, &path, json!({}), 1 + number);
        let write = api.query("shop", WRITE).ok();
        if is_before {
            write.await;
            let refused = restore.await;
            assert!(
                refused.text.contains("not the newest state"),
                "{}",
                refused.text
            );
        } else {
            let (restored, _) = tokio::join!(restore, write);
            assert!(matches!(restored.status, 200 | 400), "{}", restored.text);
        }
    }
    assert_eq!(users(&api, "shop").await.as_array().unwrap().len(), 1 + 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_has_run_again_goes_back_to_the_state_before_its_last_run() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (project, api) = (migrated(&cells, &["shop"]).await, cells.api(0).await);
    project.add("3_purge.sql", "DELETE FROM users");
    for rows in 1..=3 {
        project.ok("migrations apply shop", &[]).await;
        project.ok("migrations undo 3_purge.sql shop", &[]).await;
        assert_eq!(users(&api, "shop").await.as_array().unwrap().len(), rows);
        api.query("shop", WRITE).ok().await;
    }
}
