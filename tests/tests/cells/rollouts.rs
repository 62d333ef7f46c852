//! Commands on a pattern, other than plain migrations: a first deployment, another tool's migrator or table, and settings.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use serde_json::{Value, json};
use tidemark_tests::{Cells, Issuer};

use crate::node_program;
use crate::project::Project;
use crate::service::{SEED, Service, ask};

#[tokio::test(flavor = "multi_thread")]
async fn a_first_deployment_migrates_the_template_and_a_misspelt_pattern_still_fails() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    cells.create("template", 0).await;
    cells.create("accounts", 0).await;
    api.query("accounts", "CREATE TABLE people (name)")
        .ok()
        .await;
    let apply = "migrations apply t-* --template template --allow-empty --canary 2";
    for (file, sql) in [
        ("1_init.sql", SEED),
        ("2_price.sql", "ALTER TABLE plans ADD price"),
    ] {
        project.add(file, sql);
        let applied = project.ok(apply, &[]).await;
        assert!(
            applied.out.ends_with("1 database: 0 current, 1 applied\n"),
            "{applied:?}"
        );
    }
    project
        .ok("db create tenant-1 --template template", &[])
        .await;
    cells.create("tenant-2", 0).await;
    api.query("tenant-2", SEED).ok().await;
    for (more, name) in [(&[][..], "tenant-1"), (&["--except=tenant-1"], "tenant-2")] {
        let misspelt = project.fails(apply, more).await;
        assert!(
            misspelt.err.contains(&format!("{name} looks like a copy")),
            "{misspelt:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_runs_for_each_database_with_a_token_for_that_alone() {
    let service = Service::start(&[("ENAM", 1), ("WEUR", 1)]).await;
    let (home, root) = (&service.cells.voters[0][0], service.root.as_str());
    let project = Project::new(home);
    let token = ["--token", root];
    for flags in [
        "t-far --cell 1",
        "t-full --size-limit 8192",
        "t-poisoned",
        "t-suspended",
    ] {
        project
            .ok(&format!("db create {flags} --template template"), &token)
            .await;
    }
    project.ok("db edit t-susp* --access none", &token).await;
    let poison = json!({ "sql": "INSERT INTO plans VALUES ('free')" });
    ask(home, root, "POST ~/t-poisoned/query", poison).await;
    // The program fails if it can use another database.
    let script = r#"test "$DATABASE_AUTH_TOKEN" = "$TIDEMARK_TOKEN" && ! "$0" db info other 2>/dev/null &&
        echo "token $TIDEMARK_TOKEN" &&
        echo 'CREATE UNIQUE INDEX IF NOT EXISTS by_name ON plans (name);' | "$0" shell"#;
    project.ok("db create other", &token).await;
    let run = async |more: &[&str]| {
        let mut command = project.command("migrations run t-* --template template --json", more);
        command.env("TIDEMARK_TOKEN", root);
        let ran = command
            .args(["--", "sh", "-c", script, node_program()])
            .output()
            .await
            .unwrap();
        let report: Value =
            serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| panic!("{ran:?}"));
        (ran.status.success(), report)
    };
    let (is_done, report) = run(&["--canary", "t-poisoned"]).await;
    assert!(!is_done && report["new_schema"] == 0, "{report}");

    let (is_done, report) = run(&[]).await;
    assert!(!is_done && report["new_schema"] == 4, "{report}");
    assert_eq!(report["above_size_limit"], json!(["t-full"]));
    assert_eq!(report["others"][0]["databases"], json!(["t-poisoned"]));
    let error = report["others"][0]["error"].as_str().unwrap();
    assert!(
        error.contains("UNIQUE") && error.contains("token TOKEN"),
        "{error}"
    );

    let (is_done, report) = run(&["--except", "t-poisoned"]).await;
    assert!(is_done && report["same_schema"] == 4, "{report}");
    let listed = project.ok("db list", &token).await.out;
    let line = |name: &str| listed.lines().find(|it| it.contains(name)).unwrap();
    assert!(line("t-suspended").contains("no access"), "{listed}");
    assert!(line("t-full").contains("above the limit"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_database_is_taken_over_as_far_as_its_own_table_shows() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    let files = [
        ("1_plans.sql", SEED),
        ("2_price.sql", "ALTER TABLE plans ADD price"),
    ];
    for (name, count) in [("t-behind", 1), ("t-current", 2), ("t-unknown", 0)] {
        cells.create(name, 0).await;
        for (version, (file, sql)) in (1..=count).zip(files) {
            project.add(file, sql);
            let record = "CREATE TABLE IF NOT EXISTS schema_migrations (version varchar(128) PRIMARY KEY); INSERT INTO schema_migrations";
            api.query(name, &format!("{sql}; {record} VALUES ('{version}')"))
                .ok()
                .await;
        }
    }
    let recorded = project
        .fails("migrations baseline t-* --to 2_price.sql", &[])
        .await;
    assert!(
        recorded.out.contains("failed, 1 database: t-unknown"),
        "{recorded:?}"
    );
    assert!(
        recorded.out.contains("2 recorded, 0 unchanged"),
        "{recorded:?}"
    );
    let applied = project.ok("migrations apply t-* --json", &[]).await.json();
    assert_eq!(
        applied["files"],
        json!({ "1_plans.sql": 1, "2_price.sql": 2 })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_change_for_a_pattern_and_protection_follows_a_move() {
    let issuer = Issuer::of_one_app();
    let ([apps, token], owner) = (issuer.flags(), ["--token", Issuer::OWNER_TOKEN]);
    let mut cells = Cells::with_flags(
        node_program(),
        &[("ENAM", 1), ("WEUR", 1)],
        &["--database-size", "64KiB", &apps, &token],
    )
    .await;
    cells
        .nodes_mut()
        .for_each(|node| node.require_token(Issuer::OWNER_TOKEN));
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    for (name, cell) in [("t-1", 0), ("t-2", 1), ("t-3", 1)] {
        cells.create(name, cell).await;
    }
    let edit = "db edit t-* --except t-3 --size-limit 1MiB --delete-protection true --access read";
    assert_eq!(
        project.ok(edit, &owner).await.out,
        "2 databases: 2 edited\n"
    );
    let fill = "CREATE TABLE filler AS SELECT zeroblob(55000)";
    api.query("t-3", fill).ok().await;
    let listed = project.ok("db list", &owner).await.out;
    assert_eq!(listed.matches("read only").count(), 2, "{listed}");
    assert!(listed.contains("of 64.00 KiB, near the limit"), "{listed}");

    cells.move_to("t-1", 1).await;
    project.ok("db branch t-2 twig", &owner).await;
    for line in ["db delete t-1", "db erase t-2 --with-branches"] {
        let refused = project.fails(line, &owner).await;
        assert!(refused.err.contains("delete protection"), "{refused:?}");
    }
    project.ok("db info twig", &owner).await;
    project
        .ok("db edit t-1 --delete-protection false", &owner)
        .await;
    project.ok("db delete t-1", &owner).await;
    let living = project.ok("db undelete t-2", &owner).await;
    assert!(living.out.contains("is not deleted"), "{living:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_takes_too_long_is_killed_with_its_children() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    cells.create("t-1", 0).await;
    let project = Project::new(&cells.voters[0][0]);
    let pipe = cells.directory().join("pipe");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let mut command = project.command("migrations run t-* --timeout 3s", &[]);
    command
        .args(["--", "sh", "-c", r#"sleep 3600 > "$0"; true"#])
        .arg(&pipe);
    // The pipe ends only when the program's child has.
    let both = async { tokio::join!(command.output(), tokio::fs::read(&pipe)) };
    let ended = tokio::time::timeout(Duration::from_secs(120), both).await;
    let ran = ended.expect("the child has ended").0.unwrap();
    assert!(
        String::from_utf8_lossy(&ran.stdout).contains("was killed"),
        "{ran:?}"
    );
}
