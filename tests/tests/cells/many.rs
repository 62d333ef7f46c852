//! Commands on all databases of a pattern: migrations, and one query over all of them.

#![allow(clippy::unwrap_used)]

use std::process::Stdio;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::Right;
use tidemark_tests::{Api, Cells, Claims, Seed};

use crate::names::{listed, send};
use crate::node_program;
use crate::project::Project;
use crate::service::{Service, ask};

const INIT: &str = "CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, plan TEXT);
    CREATE TABLE ran (file TEXT); INSERT INTO ran VALUES ('init');";
/// A migration that fails if two users have the same email address.
const UNIQUE: &str =
    "INSERT INTO ran VALUES ('unique');\nCREATE UNIQUE INDEX by_email ON users (email);";
const POISON: &str = "INSERT INTO users (email) VALUES ('twice'), ('twice')";

/// Creates `t-00` and so on, round-robin over the cells.
async fn create_tenants(cells: &Cells, count: usize) {
    let create = async |number: usize| {
        cells
            .create(&format!("t-{number:02}"), number % cells.voters.len())
            .await;
    };
    stream::iter(0..count).for_each_concurrent(8, create).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_is_tried_stopped_by_its_canary_and_names_what_failed_and_what_drifted() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    create_tenants(&cells, 12).await;
    api.create("other").await;
    project.add("1_init.sql", INIT);
    project.add("1_init.down.sql", "DROP TABLE users");
    let first = project.ok("migrations apply t-*", &[]).await;
    assert_eq!(
        first.out,
        "applied 1_init.sql to 12 databases\n12 databases: 0 current, 12 applied\n"
    );
    assert_eq!(first.err.matches("left out").count(), 1, "{}", first.err);
    let tables = api.query("other", "SELECT * FROM sqlite_schema").ok().await;
    assert!(tables.rows().is_empty());

    // These two are not among the largest, so the trial run picks one of them only for its different schema.
    for name in ["t-10", "t-11"] {
        api.query(name, &format!("{POISON}; CREATE VIEW own AS SELECT 1"))
            .ok()
            .await;
    }
    project.add("2_unique.sql", UNIQUE);
    let tried = project
        .fails("migrations apply t-* --try --json", &[])
        .await
        .json();
    assert_eq!(
        (&tried["behind"], &tried["trials"][0]["tried"]),
        (&json!(12), &json!(["2_unique.sql"]))
    );
    assert_eq!(tried["trials"][5]["database"], "t-10", "{tried}");
    assert!(
        tried["trials"][5]["error"]
            .as_str()
            .unwrap()
            .contains("UNIQUE")
    );
    assert_eq!(listed(&api, "").await.len(), 13, "no branch is left");

    let stopped = project
        .fails("migrations apply t-* --canary t-11", &[])
        .await;
    assert!(
        stopped
            .out
            .ends_with("12 databases: 0 current, 0 applied, 1 failed, 11 not tried\n"),
        "{stopped:?}"
    );
    let canaries = project
        .ok("migrations apply t-* --canary 2 --canary-only", &[])
        .await;
    assert!(
        canaries
            .out
            .ends_with("0 current, 2 applied, 10 not tried\n"),
        "{canaries:?}"
    );
    let failed = project.fails("migrations apply t-*", &[]).await;
    for part in [
        "failed, 2 databases: t-10, t-11\n  2_unique.sql, line 2: UNIQUE constraint failed: users.email",
        "12 databases: 2 current, 8 applied, 2 failed\n",
    ] {
        assert!(failed.out.contains(part), "{failed:?}");
    }
    let behind = project.fails("migrations list t-*", &[]).await;
    assert!(
        behind
            .out
            .contains("behind, 2 databases: t-10, t-11\n  pending: 2_unique.sql\n"),
        "{behind:?}"
    );
    project.ok("migrations apply t-* --except t-1*", &[]).await;
    for misspelt in ["t10", "t1*"] {
        let refused = project
            .fails("migrations apply t-* --except", &[misspelt])
            .await;
        assert!(refused.err.contains("matches no database"), "{refused:?}");
    }

    for name in ["t-10", "t-11"] {
        api.query(name, "DELETE FROM users").ok().await;
    }
    project.ok("migrations apply t-*", &[]).await;
    let groups = project.ok("migrations list t-* --json", &[]).await.json()["groups"].take();
    assert_eq!(groups[0]["drift"], json!([]));
    assert_eq!(groups[1]["databases"], json!(["t-10", "t-11"]));
    assert_eq!(groups[1]["drift"], json!(["also has view own"]));
    let none = project.fails("migrations apply x-*", &[]).await;
    assert!(none.err.contains("no database matches 'x-*'"), "{none:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_under_the_id_of_a_query_is_refused() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    create_tenants(&cells, 1).await;
    let api = cells.api(0).await;
    let post = async |route, table: &str, request| {
        let body = json!({ "sql": format!("CREATE TABLE {table} (n)") });
        send(&api, Method::POST, route, body, request).await.status
    };
    assert_eq!(post("t-00/query", "a", 1).await, 200);
    assert_eq!(post("t-00/script", "b", 1).await, 400);
    for _ in 0..2 {
        assert_eq!(post("t-00/script", "b", 2).await, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_has_the_checks_of_an_import() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    create_tenants(&cells, 1).await;
    project.add(
        "1_init.sql",
        "BEGIN; CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (a REFERENCES a ON DELETE CASCADE);
         INSERT INTO a VALUES (1); INSERT INTO b VALUES (1); COMMIT;",
    );
    project.ok("migrations apply t-*", &[]).await;
    for (sql, error) in [
        (
            "PRAGMA foreign_keys=OFF; DELETE FROM a;",
            "FOREIGN KEY constraint failed",
        ),
        (
            "DELETE FROM b; CREATE TRIGGER t BEFORE INSERT ON d1_migrations BEGIN SELECT raise(IGNORE); END;",
            "would lack the record",
        ),
        (
            "DELETE FROM b; DELETE FROM d1_migrations;",
            "would lack the record",
        ),
        ("DROP TABLE a;", "--skip-row-check 2_harm.sql"),
    ] {
        project.add("2_harm.sql", sql);
        let (many, one) = ("migrations apply t-*", "migrations apply t-00");
        let (many, one) = (
            project.fails(many, &[]).await,
            project.fails(one, &[]).await,
        );
        let said = many.out.lines().nth(1).unwrap().trim();
        assert!(
            said.contains(error) && one.err.contains(said),
            "{many:?} {one:?}"
        );
    }
    assert_eq!(
        api.query("t-00", "SELECT * FROM b, a")
            .ok()
            .await
            .rows()
            .len(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_beside_a_rollout_shows_no_drift() {
    let cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let project = Project::new(&cells.voters[0][0]);
    create_tenants(&cells, 30).await;
    for number in 1..=12 {
        project.add(
            &format!("{number}_table{number}.sql"),
            &format!("CREATE TABLE t{number} (a)"),
        );
    }
    let mut apply = project.command("migrations apply t-* --concurrency 30", &[]);
    let mut apply = apply
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    loop {
        let ended = apply.try_wait().unwrap();
        let list = project.run("migrations list t-* --json", &[]).await;
        for group in list.json()["groups"].as_array().unwrap() {
            assert_eq!(group["drift"], json!([]), "{list:?}");
        }
        if let Some(status) = ended {
            assert!(status.success() && list.has_succeeded, "{list:?}");
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_file_runs_once_though_the_command_and_leaders_are_killed_and_databases_move() {
    const TENANTS: usize = 40;
    const FILES: usize = 6;
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 3)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    create_tenants(&cells, TENANTS).await;
    project.add("1_init.sql", INIT);
    project.ok("migrations apply t-*", &[]).await;
    api.query("t-07", POISON).ok().await;
    project.add("2_unique.sql", UNIQUE);
    let mut expected = vec!["init".to_owned(), "unique".to_owned()];
    let mut random = Seed::of("a rollout with kills").stream(0);
    for number in 3..=FILES {
        project.add(
            &format!("{number}_step{number}.sql"),
            &format!("INSERT INTO ran VALUES ('{number}')"),
        );
        expected.push(number.to_string());
        let start = || {
            let mut command = project.command("migrations apply t-* --concurrency 4 --json", &[]);
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap()
        };
        let (mut killed, survivor) = (start(), start());
        let moved = 10 + number;
        let begun = Cells::begin_move(&api, &format!("t-{moved}"), 1 - moved % 2).await;
        assert_eq!(begun.unwrap().status, 200);
        // The kills come at any point of the work, and the outcome must not depend on which.
        tokio::time::sleep(Duration::from_millis(random.u64(..200))).await;
        killed.kill().await.unwrap();
        let leader = cells.leader(1).await;
        cells.voters[1][leader].kill_and_restart().await;
        let output = survivor.wait_with_output().await.unwrap();
        let report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert!(!output.status.success(), "{report}");
        assert_eq!(report["others"].as_array().unwrap().len(), 1, "{report}");
        assert_eq!(
            report["others"][0]["databases"],
            json!(["t-07"]),
            "{report}"
        );
    }
    api.query("t-07", "DELETE FROM users").ok().await;
    project.ok("migrations apply t-*", &[]).await;
    project.ok("migrations list t-*", &[]).await;
    let sql = "SELECT group_concat(file, ' ') AS ran, (SELECT count(*) FROM d1_migrations) AS recorded FROM ran";
    for number in 0..TENANTS {
        let found = api.query(&format!("t-{number:02}"), sql).ok().await;
        assert_eq!(
            found.rows()[0],
            json!({ "ran": expected.join(" "), "recorded": FILES }),
            "t-{number:02}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_gives_the_rows_of_all_databases_or_none() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    create_tenants(&cells, 6).await;
    api.create("merged").await;
    api.query("merged", INIT).ok().await;
    for number in 0..6 {
        let rows = format!(
            "INSERT INTO users (plan) SELECT 'p' || (value * {number} % 4) FROM json_each('[1,2,3,4,5]')"
        );
        api.query(&format!("t-{number:02}"), &format!("{INIT} {rows}"))
            .ok()
            .await;
        api.query("merged", &rows).ok().await;
    }
    let count = "SELECT plan, count(*) AS n FROM users GROUP BY plan";
    let sum = [
        count,
        "--combine",
        "SELECT plan, sum(n) AS n FROM results GROUP BY plan",
    ];
    let combined = project.ok("query t-* --mode json", &sum).await.json();
    assert_eq!(
        &combined,
        &json!(api.query("merged", count).ok().await.rows())
    );

    let values = "SELECT 9223372036854775807 AS i, 0.1 + 0.2 AS r, 'it''s' || char(0, 10) AS t, x'00ff' AS b, NULL AS n";
    let plain = project.ok("query t-0* --mode json", &[values]).await.json();
    let through = [values, "--combine", "SELECT * FROM results"];
    assert_eq!(
        project.ok("query t-0* --mode json", &through).await.json(),
        plain
    );
    assert_eq!(
        (&plain[5]["database"], &plain[5]["i"]),
        (&json!("t-05"), &json!(i64::MAX))
    );

    api.query("t-02", "ALTER TABLE users ADD own").ok().await;
    let fails_with = async |line: &str, sql: &str, error: &str| {
        let failed = project.fails(line, &[sql]).await;
        assert!(
            failed.out.is_empty() && failed.err.contains(error),
            "{failed:?}"
        );
    };
    fails_with(
        "query t-*",
        "SELECT * FROM users",
        "failed, 1 database: t-02\n  its columns are",
    )
    .await;
    project
        .ok("query t-* --except t-02", &["SELECT * FROM users"])
        .await;
    fails_with(
        "query t-*",
        "SELECT 1; DELETE FROM users",
        "must be one complete SELECT",
    )
    .await;
    fails_with("query t-*", "SELECT 1 AS Database", "give one another name").await;
    let lacks = "t-00, t-01, t-03, t-04, t-05\n  no such column: \"own\"";
    fails_with("query t-*", r#"SELECT "own" AS a FROM users"#, lacks).await;
    fails_with(
        "query t-*",
        r#"SELECT id FROM users WHERE "debt" > 1"#,
        "no such column",
    )
    .await;
    fails_with("query t-*", "SELECT debt FROM users", "Mend the cause").await;
    let string = r#"SELECT "id" FROM users WHERE "plan" = "p1""#;
    fails_with("query t-*", string, r#"no such column: "p1""#).await;
    let twice = "SELECT min(n) AS n, max(n) AS n FROM results";
    for (sql, error) in [
        (twice, "another name"),
        (r#"SELECT sum("m") FROM results"#, "no such column"),
    ] {
        let failed = project
            .fails("query t-* --mode json", &[count, "--combine", sql])
            .await;
        assert!(
            failed.out.is_empty() && failed.err.contains(error),
            "{failed:?}"
        );
    }
    let both = project
        .ok("query t-* --mode csv", &[count, "--combine", twice])
        .await;
    assert_eq!(both.out, "n,n\n1,5\n");

    api.send(Method::DELETE, &Api::path("t-04"), &[], "")
        .await
        .unwrap();
    let names = project
        .ok("query t-* --mode csv", &["SELECT 1 AS one"])
        .await
        .out;
    assert_eq!(
        names,
        "database,one\nt-00,1\nt-01,1\nt-02,1\nt-03,1\nt-05,1\n"
    );
    cells.kill_cell(1);
    let hasty = "query t-* --deadline 3s --retry-for 0s";
    fails_with(
        hasty,
        count,
        "no rows are printed, because only 2 of 5 databases",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scratch_branch_is_no_customer_for_commands_or_tokens() {
    // One cell lists from its catalogue, and several from the registry.
    for regions in [&[("ENAM", 1)][..], &[("ENAM", 1), ("WEUR", 1)]] {
        let service = Service::start(regions).await;
        let (home, root) = (&service.cells.voters[0][0], &*service.root);
        let post = async |token: &str, path: &str, body: Value| {
            ask(home, token, &format!("POST {path}"), body).await.status
        };
        let named = |name: &str| json!({ "name": name });
        let select = || json!({ "sql": "SELECT 1" });
        let token_for = |branches: &str| {
            let rights = [
                (Right::Read, "t-*"),
                (Right::Schema, branches),
                (Right::Administer, branches),
            ];
            service.key.sign(&Claims {
                tidemark: Some(
                    rights
                        .map(|(right, it)| (right, vec![it.to_owned()]))
                        .into(),
                ),
                ..Claims::default()
            })
        };
        for name in ["t-1", "t-1-agent-smith"] {
            assert_eq!(post(root, "~/template/branch", named(name)).await, 200);
        }
        assert_eq!(post(root, "~", named("t-2-agent--a")).await, 400);
        let agent = token_for("t-1-agent-*");
        assert_eq!(
            post(&agent, "~/t-1/branch", named("t-1-agent--a")).await,
            200
        );
        assert_eq!(post(&agent, "~/t-1-agent--a/query", select()).await, 200);
        assert_eq!(
            post(&service.tenant, "~/t-1-agent--a/query", select()).await,
            403
        );
        assert_eq!(
            post(&service.tenant, "~/t-1-agent-smith/query", select()).await,
            200
        );

        let project = Project::new(home);
        let count = [
            "SELECT 1",
            "--combine",
            "SELECT count(*) AS n FROM results",
            "--mode",
            "csv",
            "--token",
            root,
        ];
        for (line, expected) in [
            ("query t-*", "2"),
            ("query *", "3"),
            ("query *-agent--*", "1"),
        ] {
            let ran = project.ok(line, &count).await;
            assert_eq!(ran.out.lines().last(), Some(expected), "{line}");
        }

        project.add("1_init.sql", INIT);
        for (target, branches) in [("t-1", "t-1-try-*"), ("t-*", "try-*")] {
            let line = format!("migrations apply {target} --try --token");
            project.ok(&line, &[&token_for(branches)]).await;
            let ran = project.fails(&line, &[&token_for("t*")]).await;
            assert!((ran.out + &ran.err).contains("--try needs the rights"));
        }

        // Earlier releases named an agent's branch like this.
        assert_eq!(
            post(root, "~/t-1/branch", named("t-1-agent-old")).await,
            200
        );
        for (line, more) in [
            ("query t-*", &count[..]),
            ("migrations apply t-*", &["--token", root]),
        ] {
            let ran = project.fails(line, more).await;
            assert!(ran.err.contains("--except t-1-agent-old"), "{ran:?}");
            project
                .ok(&format!("{line} --except t-1-agent-old"), more)
                .await;
        }
        let deleted = ask(home, &agent, "DELETE ~/t-1-agent--a", Value::Null).await;
        assert_eq!(deleted.status, 200);
    }
}
