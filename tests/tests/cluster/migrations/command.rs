//! `tidemark migrations` as a program.

use std::path::Path;

use serde_json::{Value, json};
use tidemark_tests::{Cluster, Node};

use crate::PROGRAM;

const INIT: &str = "\u{feff}CREATE TABLE users (id INTEGER PRIMARY KEY);\r
    CREATE TABLE posts (id INTEGER PRIMARY KEY);\r
    CREATE TABLE likes (user REFERENCES users ON DELETE CASCADE, post REFERENCES posts ON DELETE CASCADE);\r
    INSERT INTO users VALUES (1), (2); INSERT INTO posts VALUES (1);\r
    INSERT INTO likes VALUES (1, 1), (2, 1) -- The semicolon is missing.";

struct Project<'a> {
    node: &'a Node,
    folder: &'a Path,
}

impl Project<'_> {
    /// Returns whether the command succeeded, and all that it printed.
    async fn run(&self, line: &str) -> (bool, String) {
        let mut command = tokio::process::Command::new(PROGRAM);
        command.args(line.split(' ')).current_dir(self.folder);
        let output = command.env("TIDEMARK_URL", self.node.url()).output().await;
        let output = output.expect("run the program");
        let text = String::from_utf8([output.stdout, output.stderr].concat());
        (output.status.success(), text.expect("text"))
    }

    async fn ok(&self, line: &str) -> String {
        let (has_succeeded, text) = self.run(line).await;
        assert!(has_succeeded, "{line}: {text}");
        text
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json")).await).expect("JSON")
    }

    async fn add(&self, sql: &str) {
        let path = self.ok("migrations new it's").await;
        std::fs::write(self.folder.join(path.trim_end()), sql).expect("write");
    }

    /// Returns all that a command printed that must fail.
    async fn fails(&self, line: &str) -> String {
        let (has_succeeded, text) = self.run(line).await;
        assert!(!has_succeeded, "{line}: {text}");
        text
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.folder.join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("make a folder");
        std::fs::write(path, text).expect("write");
    }

    /// Writes files that each add their name to the table `ran`.
    fn write_logging(&self, folder: &str, names: &str) {
        for name in names.split(' ') {
            self.write(
                &format!("{folder}/{name}.sql"),
                &format!("INSERT INTO ran VALUES ('{name}');"),
            );
        }
    }

    async fn sql(&self, sql: &str) -> Vec<Value> {
        self.node.api().query("shop", sql).ok().await.rows().clone()
    }

    /// Returns the names in the table `ran`, and drops it.
    async fn ran(&self) -> Value {
        let ran = self
            .sql("SELECT group_concat(a, ' ') AS a FROM ran; DROP TABLE ran")
            .await;
        ran[0]["a"].clone()
    }

    async fn count(&self, table: &str) -> Value {
        let sql = format!("SELECT count(*) AS n FROM {table}");
        self.node.api().query("shop", &sql).ok().await.rows()[0]["n"].clone()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn migrations_are_tried_applied_once_and_undone() {
    let cluster = Cluster::start(PROGRAM, &[]).await;
    cluster.primary.api().create("shop").await;
    let folder = tempfile::tempdir().expect("a directory");
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    a_trial_changes_nothing(&project).await;
    rebuilt_tables_keep_their_children(&project).await;
    concurrent_clients_apply_once(&project).await;
    a_failure_keeps_earlier_files_which_can_be_undone(&project).await;
}

async fn a_trial_changes_nothing(project: &Project<'_>) {
    project.add(INIT).await;
    let tried = project.json("migrations apply --try").await;
    let likes = json!({
        "type": "table", "name": "likes", "schema": "created",
        "rows_added": 2, "rows_deleted": 0, "rows_changed": 0,
    });
    assert_eq!(tried["changes"][0], likes);
    let pending = json!([{ "name": "0001_it's.sql", "applied_at": null, "has_file": true }]);
    // Without a name, this works only if the branch is gone.
    assert_eq!(project.json("migrations list").await, pending);
    assert_eq!(project.count("sqlite_schema").await, 0);
}

async fn rebuilt_tables_keep_their_children(project: &Project<'_>) {
    let [users, posts] = ["users", "posts"].map(|table| {
        format!(
            "CREATE TABLE `__new_{table}` (id INTEGER PRIMARY KEY, name TEXT);--> statement-breakpoint
             INSERT INTO `__new_{table}` (id) SELECT id FROM `{table}`;--> statement-breakpoint
             DROP TABLE `{table}`;--> statement-breakpoint
             ALTER TABLE `__new_{table}` RENAME TO `{table}`;--> statement-breakpoint\n"
        )
    });
    let (off, on) = ("PRAGMA foreign_keys=OFF;", "PRAGMA foreign_keys=ON;");
    let defer = "PRAGMA defer_foreign_keys=ON;";
    let drizzle = format!("CREATE TABLE a (a); {off} {users} {on} {posts}");
    let prisma =
        format!("DROP TABLE a; {defer} {off} {users} {posts} {on} PRAGMA defer_foreign_keys=OFF;");
    let for_d1 = format!("{defer} {users}");
    let by_hand = format!("BEGIN; {off} {users} PRAGMA foreign_key_check; COMMIT;");
    for sql in [drizzle, prisma, for_d1, by_hand, "-- Empty.".to_owned()] {
        project.add(&sql).await;
        project.ok("migrations apply shop").await;
        assert_eq!(project.count("likes").await, 2, "{sql}");
    }
    project
        .add(&format!("{users} DELETE FROM users WHERE id = 2;"))
        .await;
    project.ok("migrations apply").await;
    assert_eq!(project.count("likes").await, 1, "a DELETE still cascades");
}

async fn concurrent_clients_apply_once(project: &Project<'_>) {
    let slow = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500000)
        INSERT INTO posts (name) SELECT count(*) FROM n;";
    project.add(slow).await;
    let apply = || project.ok("migrations apply");
    let reports: [String; 3] = tokio::join!(apply(), apply(), apply()).into();
    let applied = reports.iter().filter(|text| text.starts_with("applied"));
    assert_eq!(applied.count(), 1, "{reports:?}");
    assert_eq!(project.count("posts").await, 2);
}

async fn a_failure_keeps_earlier_files_which_can_be_undone(project: &Project<'_>) {
    project.add("DELETE FROM likes;").await;
    project
        .add("BEGIN; DELETE FROM posts; COMMIT;\nDELETE FROM nope;")
        .await;
    let fails = async |line| {
        let (has_succeeded, text) = project.run(line).await;
        let error = "0010_it's.sql, line 2: no such table: nope";
        assert!(!has_succeeded && text.contains(error), "{text}");
        text
    };
    fails("migrations apply --try").await;
    let text = fails("migrations apply").await;
    assert_eq!(project.count("likes").await, 0);
    assert_eq!(project.count("posts").await, 2);
    assert_eq!(project.count("d1_migrations").await, 9);

    let undo = text.lines().find_map(|it| it.strip_prefix("  tidemark "));
    project
        .ok(&undo.expect("a command").replace('\'', ""))
        .await;
    assert_eq!(project.count("likes").await, 1);
    assert_eq!(project.count("d1_migrations").await, 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_migration_loses_repeats_or_skips_anything_in_silence() {
    let cluster = Cluster::start(PROGRAM, &[]).await;
    cluster.primary.api().create("shop").await;
    let folder = tempfile::tempdir().expect("a directory");
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    only_the_way_up_runs_and_other_files_are_named(&project).await;
    a_drop_that_costs_rows_needs_consent(&project).await;
    what_another_tool_has_applied_does_not_run_again(&project).await;
    other_tools_versions_and_baselines_count(&project).await;
    naming_one_skipped_file_records_no_other(&project).await;
    flyway_is_followed_by_the_advice_as_it_is_printed(&project).await;
    a_failed_or_renamed_file_of_another_tool_is_refused(&project).await;
    only_what_is_certain_of_flyway_counts(&project).await;
    nothing_runs_by_an_outdated_plan(&project).await;
    a_repeatable_migration_runs_after_each_change(&project).await;
    a_temporary_table_does_not_take_the_record(&project).await;
    the_environment_comes_from_env_files(&project).await;
}

async fn only_the_way_up_runs_and_other_files_are_named(project: &Project<'_>) {
    let goose = format!("-- +goose Up\r{INIT}\r-- +goose Down\rDROP TABLE likes;");
    project.write("migrations/9_init.sql", &goose);
    let text = project.fails("migrations apply").await;
    assert!(text.contains("one kind of line end"), "{text}");
    project.write("migrations/9_init.sql", &goose.replace("\r\n", "\r"));
    project.write(
        "migrations/10_more/up.sql",
        "INSERT INTO users VALUES (NULL);",
    );
    project.write("migrations/10_more/down.sql", "DELETE FROM users;");
    project.write("migrations/seed.sql", "DELETE FROM users;");
    let text = project.ok("migrations apply").await;
    for named in ["database shop", "10_more/down.sql", "seed.sql"] {
        assert!(text.contains(named), "{text}");
    }
    assert_eq!(project.count("users").await, 3);
    assert_eq!(project.count("likes").await, 2);

    let folder = project.folder.join("migrations");
    std::fs::rename(folder.join("10_more"), folder.join("11_more")).expect("rename");
    let text = project.fails("migrations apply").await;
    assert!(
        text.contains("11_more/up.sql seems to be 10_more/up.sql"),
        "{text}"
    );
    project.ok("migrations apply --try --ignore-missing").await;
    // Seeds with a table of their own do not explain the missing file.
    project.write("seeds/10_more/up.sql", "SELECT 1;");
    project
        .ok("migrations apply --dir seeds --table seeds")
        .await;
    project.fails("migrations apply").await;
    std::fs::remove_dir_all(folder.join("11_more")).expect("remove");
    let text = project.ok("migrations apply").await;
    let missing = "10_more/up.sql is recorded as applied, but its file is missing";
    assert!(text.contains(missing), "{text}");
}

async fn a_drop_that_costs_rows_needs_consent(project: &Project<'_>) {
    project.write("migrations/12_drop.sql", "DROP TABLE posts;");
    for line in ["migrations apply", "migrations apply --try"] {
        let text = project.fails(line).await;
        let harm = r#"dropping "posts" deletes rows of "likes" (2 before, 0 after)"#;
        assert!(
            text.contains(harm) && text.contains("tidemark: database shop: "),
            "{text}"
        );
    }
    assert_eq!(project.count("likes").await, 2);
    project
        .ok("migrations apply --skip-row-check 12_drop.sql")
        .await;
    assert_eq!(project.count("likes").await, 0);
}

async fn what_another_tool_has_applied_does_not_run_again(project: &Project<'_>) {
    let goose = "CREATE TABLE goose_db_version (version_id, is_applied);
        INSERT INTO goose_db_version VALUES (0, 1), (1, 1), (2, 1);";
    project.node.api().query("shop", goose).ok().await;
    project.write("goose/001_wipe.sql", "-- +goose Up\nDELETE FROM users;");
    project.write("goose/002_convert.go", "package migrations");
    project.write(
        "goose/003_add.sql",
        "-- +goose Up\nINSERT INTO users VALUES (4);",
    );
    project.write("goose/004_program.go", "package migrations");
    let apply = "migrations apply --dir goose --table of_goose";
    let baseline = "migrations baseline --to 002_convert.go";
    let text = project.fails(apply).await;
    assert!(
        text.contains("goose_db_version") && text.contains(baseline),
        "{text}"
    );
    project
        .ok(&format!("{baseline} --dir goose --table of_goose"))
        .await;
    let text = project.fails(apply).await;
    assert!(text.contains("004_program.go is a program"), "{text}");
    assert_eq!(project.count("users").await, 4);
    project
        .node
        .api()
        .query("shop", "DROP TABLE goose_db_version")
        .ok()
        .await;
}

async fn other_tools_versions_and_baselines_count(project: &Project<'_>) {
    for name in ["V1__a.sql", "V2__b.sql", "V4__c.sql"] {
        project.write(&format!("theirs/{name}"), "-- Empty.");
    }
    let apply = "migrations apply --dir theirs --table of_theirs";
    let api = project.node.api();
    let flyway = "1 AS installed_rank, '3' AS version, 'BASELINE' AS type, '<< Flyway Baseline >>' AS script";
    for (table, row) in [
        ("flyway_schema_history", flyway),
        ("atlas_schema_revisions", "'2' AS version"),
    ] {
        let create = format!("CREATE TABLE {table} AS SELECT {row}");
        api.query("shop", &create).ok().await;
        let text = project.fails(apply).await;
        assert!(
            text.contains(table) && text.contains("--to V2__b.sql"),
            "{text}"
        );
        api.query("shop", &format!("DROP TABLE {table}")).ok().await;
    }
    let text = project.ok(apply).await;
    assert!(text.contains("V4__c.sql is empty"), "{text}");

    // Each tool has applied the last file and one of the others.
    let undone = "(installed_rank, version, script, type) \
        VALUES (1, '1', 'V1__a.sql', 'SQL'), (2, '2', 'V2__b.sql', 'SQL'), (3, NULL, 'old/R__c.sql', 'SQL'), (4, '2', 'U2__b.sql', 'UNDO_SQL')";
    let changed = "(installed_rank, version, script, checksum) VALUES (1, '1', 'V1__a.sql', 0), (2, NULL, 'R__b.sql', 7), (3, NULL, 'R__c.sql', 895278129)";
    let goose = "(id, version_id, is_applied) VALUES (1, 1, 1), (2, 2, 1), (3, 3, 1), (4, 2, 0)";
    let drizzle = "(hash, created_at) VALUES ('873631f18842c97b9f07af557736e9a7823fd737e3410fb4bc072221eaa2b02f', 1), \
        ('ae8d24a1ede42dfe2be0398a8371b89da9dad48751107bc34b0b1388705e7174', 3)";
    let numbered = ["1_a.sql", "2_b.sql", "3_c.sql"];
    let cases = [
        (
            "flyway_schema_history",
            undone,
            ["V1__a.sql", "V2__b.sql", "R__c.sql"],
        ),
        (
            "flyway_schema_history",
            changed,
            ["V1__a.sql", "R__b.sql", "R__c.sql"],
        ),
        ("goose_db_version", goose, numbered),
        (
            "atlas_schema_revisions",
            "(version, type, applied, total) VALUES ('1', 6, 0, 1), ('2', 2, 0, 1), ('3', 2, 1, 1)",
            numbered,
        ),
        ("__drizzle_migrations", drizzle, numbered),
        (
            "schema_migrations",
            "(version) VALUES ('2'), ('3')",
            ["2_b.sql", "1_a.sql", "3_c.sql"],
        ),
    ];
    for (number, (table, rows, files)) in cases.into_iter().enumerate() {
        let columns = rows.split(" VALUES").next().expect("columns");
        let create = format!(
            "CREATE TABLE {table} {columns}; INSERT INTO {table} {rows}; CREATE TABLE ran (a)"
        );
        api.query("shop", &create).ok().await;
        for file in files {
            project.write(
                &format!("tool{number}/{file}"),
                &format!("INSERT INTO ran VALUES ('{file}');"),
            );
        }
        let flags = format!("--dir tool{number} --table of_tool{number}");
        let advice = format!("migrations baseline --to {}", files[2]);
        let text = project.fails(&format!("migrations apply {flags}")).await;
        assert!(text.contains(&advice), "{text}");
        let text = project.ok(&format!("{advice} {flags}")).await;
        assert!(
            text.contains(&format!("{} stays pending", files[1])),
            "{text}"
        );
        project.ok(&format!("migrations apply {flags}")).await;
        let ran = api
            .query("shop", "SELECT group_concat(a) AS a FROM ran")
            .ok()
            .await;
        assert_eq!(ran.rows()[0]["a"], files[1]);
        if files[2] == "R__c.sql" {
            // It changes, and returns to the text that Flyway ran.
            for text in ["SELECT 1;", "INSERT INTO ran VALUES ('R__c.sql');"] {
                project.write(&format!("tool{number}/R__c.sql"), text);
                project.ok(&format!("migrations apply {flags}")).await;
            }
            assert_eq!(project.count("ran").await, 2);
        }
        api.query("shop", &format!("DROP TABLE {table}; DROP TABLE ran"))
            .ok()
            .await;
    }
}

async fn naming_one_skipped_file_records_no_other(project: &Project<'_>) {
    let api = project.node.api();
    let create = "CREATE TABLE schema_migrations (version); INSERT INTO schema_migrations VALUES ('1'), ('4'); \
        CREATE TABLE ran (a)";
    api.query("shop", create).ok().await;
    for (number, name) in (1..).zip(["a", "b", "c", "d", "e", "f"]) {
        let insert = format!("INSERT INTO ran VALUES ({number});");
        project.write(&format!("gaps/{number}_{name}.sql"), &insert);
    }
    for (table, order) in [
        ("of_gaps", ["4_d", "3_c", "6_f"]),
        ("of_gaps_2", ["3_c", "6_f", "4_d"]),
    ] {
        let flags = format!("--dir gaps --table {table}");
        for last in order {
            let text = project
                .ok(&format!("migrations baseline --to {last} {flags}"))
                .await;
            assert!(text.contains("2_b.sql stays pending"), "{text}");
        }
        project.ok(&format!("migrations apply {flags}")).await;
    }
    let ran = api.query("shop", "SELECT group_concat(a) AS a FROM ran");
    assert_eq!(ran.ok().await.rows()[0]["a"], "2,5,2,5");
    api.query("shop", "DROP TABLE schema_migrations; DROP TABLE ran")
        .ok()
        .await;
}

async fn flyway_is_followed_by_the_advice_as_it_is_printed(project: &Project<'_>) {
    project.write_logging(
        "theirs_b",
        "V1__a V2__b V3__c V4__d B2__base B3__base z/R__10 R__2 a/R__3",
    );
    for (number, (rows, expected)) in [
        (
            "(1, '1', 'V1__a.sql'), (2, '2', 'V2__b.sql')",
            "V3__c V4__d",
        ),
        (
            "(1, '1', 'V1__a.sql'), (2, '3', 'V3__c.sql')",
            "V2__b V4__d",
        ),
        ("(1, '2', 'B2__base.sql')", "V3__c V4__d"),
    ]
    .into_iter()
    .enumerate()
    {
        project.sql(&format!(
            "CREATE TABLE schema_version (installed_rank, version, script); INSERT INTO schema_version VALUES {rows}; \
             CREATE TABLE ran (a)"
        )).await;
        let apply = format!("migrations apply shop --dir theirs_b --table of_b{number}");
        let refusal = project.fails(&apply).await;
        let advice = refusal
            .split('`')
            .nth(1)
            .and_then(|it| it.strip_prefix("tidemark "));
        assert!(advice.is_some_and(|it| it.contains(" shop ")), "{refusal}");
        project.ok(advice.expect("a command")).await;
        project.ok(&apply).await;
        assert_eq!(
            project.ran().await,
            format!("{expected} z/R__10 R__2 a/R__3")
        );
        project.sql("DROP TABLE schema_version").await;
    }
    project.write_logging("squashed", "B4__base");
    let text = project
        .ok("migrations apply --dir squashed --table of_b0")
        .await;
    assert!(text.contains("no pending migrations"), "{text}");
}

async fn a_failed_or_renamed_file_of_another_tool_is_refused(project: &Project<'_>) {
    project.write_logging("partly", "1_a 2_b");
    for (table, row, said) in [
        (
            "atlas_schema_revisions",
            "'1' AS version, 2 AS type, 1 AS applied, 2 AS total",
            "1_a.sql: it has failed",
        ),
        (
            "_prisma_migrations",
            "'1_a' AS migration_name, '' AS checksum, NULL AS finished_at, NULL AS rolled_back_at",
            "1_a.sql: it has failed",
        ),
        (
            "schema_migrations",
            "1 AS version, 1 AS dirty",
            "1_a.sql: it has failed",
        ),
        (
            "_sqlx_migrations",
            "1 AS version, 'b' AS description, '' AS checksum",
            "2_b.sql: the table lists 1_b.sql",
        ),
        (
            "atlas_schema_revisions",
            "'1' AS version, 'b' AS description",
            "2_b.sql: the table lists 1_b.sql",
        ),
        (
            "migrations",
            "1 AS id, 'b' AS name, '' AS down",
            "2_b.sql: the table lists 1-b.sql",
        ),
        (
            "_yoyo_migration",
            "'7_b' AS migration_id, '' AS migration_hash",
            "2_b.sql: the table lists 7_b.sql",
        ),
    ] {
        project
            .sql(&format!("CREATE TABLE {table} AS SELECT {row}"))
            .await;
        let text = project
            .fails("migrations apply --dir partly --table of_partly")
            .await;
        assert!(text.contains(table) && text.contains(said), "{text}");
        project.sql(&format!("DROP TABLE {table}")).await;
    }
}

async fn only_what_is_certain_of_flyway_counts(project: &Project<'_>) {
    let flyway = async |table: &str, rows: &str| {
        project.sql(&format!(
            "CREATE TABLE {table} (installed_rank, version, script, success); INSERT INTO {table} VALUES {rows}; \
             CREATE TABLE ran (a)"
        )).await
    };
    // Another module's table says nothing of this folder.
    flyway(
        "billing_history",
        "(1, '1', 'V1__bill.sql', 1), (2, '2', 'V2__tax.sql', 1), (3, NULL, 'R__views.sql', 1)",
    )
    .await;
    project.write_logging("module", "B2__app V3__c");
    project.write("module/R__views.sql", "SELECT 1;");
    project
        .ok("migrations apply --dir module --table of_module")
        .await;
    assert_eq!(project.ran().await, "B2__app V3__c");

    // But it may be about files that were squashed into one, which would add its rows again.
    project.write(
        "summed/V1__all.sql",
        "CREATE TABLE IF NOT EXISTS \"Ran\" (a); INSERT INTO ran VALUES ('all')",
    );
    project.write_logging("summed", "V2__rows V3__new");
    project.sql("CREATE TABLE ran (a)").await;
    let flags = "--dir summed --table of_summed";
    let text = project.fails(&format!("migrations apply {flags}")).await;
    assert!(
        text.contains("V1__all.sql: it creates the table ran"),
        "{text}"
    );
    assert!(
        text.contains("V2__rows.sql: the table lists its version"),
        "{text}"
    );
    for (file, said) in [
        ("V1__all", "V2__rows.sql is in doubt too"),
        ("V2__rows", "recorded V2__rows.sql"),
    ] {
        let text = project
            .ok(&format!("migrations baseline --to {file} {flags}"))
            .await;
        assert!(text.contains(said), "{text}");
    }
    let text = project.ok(&format!("migrations apply {flags}")).await;
    assert!(
        text.contains("applied already, judging by the name: V2__rows.sql at 2"),
        "{text}"
    );
    assert_eq!(project.ran().await, "V3__new");

    // Flyway has run V1__init and V2__b. The other module's version 3 is not ours.
    flyway(
        "flyway_schema_history",
        "(1, '1', 'V1__init.sql', 1), (2, '2', 'V2__b.sql', 1)",
    )
    .await;
    let all = "CREATE TABLE IF NOT EXISTS ran (a); INSERT INTO ran VALUES ('all');";
    project.write("next/V3__all.sql", all);
    project.write("first/V1__init.sql", all);
    project.write("baseline/B3__all.sql", all);
    project.write_logging("hole", "V1__init V3__b_and_c");
    project.write_logging("longer", "V1__init V2__b");
    let change =
        "ALTER TABLE flyway_schema_history ADD checksum; UPDATE flyway_schema_history SET checksum";
    project.sql(&format!("{change} = 7 WHERE version = '2'; INSERT INTO billing_history VALUES (4, '3', 'V3__vat.sql', 1)")).await;
    for (folder, command, said) in [
        ("next", "baseline --to V4__new", "V3__all.sql stays pending"),
        ("hole", "baseline --to V1__init", "recorded V1__init.sql"),
        (
            "longer",
            "baseline --to V2__b",
            "warning: V2__b.sql has changed since Flyway ran it",
        ),
    ] {
        project.write_logging(folder, "V4__new");
        let text = project
            .ok(&format!(
                "migrations {command} --dir {folder} --table of_{folder}"
            ))
            .await;
        assert!(text.contains(said), "{text}");
    }
    project
        .sql("UPDATE flyway_schema_history SET checksum = 7 WHERE version = '1'")
        .await;
    for (folder, said) in [
        (
            "first",
            "V1__init.sql: it creates the table ran, which exists, and may sum up what has run as V2__b.sql",
        ),
        ("hole", "V3__b_and_c.sql: V2__b.sql has run and is gone"),
        ("baseline", "V4__new.sql: the table billing_history may be"),
    ] {
        project.write_logging(folder, "V4__new");
        let text = project
            .fails(&format!(
                "migrations apply --dir {folder} --table of_{folder}"
            ))
            .await;
        assert!(text.contains(said), "{text}");
    }
    let text = project
        .fails("migrations apply --dir baseline --table of_baseline --run-doubtful")
        .await;
    assert!(text.contains("--skip-baseline"), "{text}");
    assert_eq!(project.ran().await, Value::Null);
    project
        .sql("DROP TABLE flyway_schema_history; DELETE FROM billing_history WHERE version = '3'")
        .await;

    // The first two files were squashed, and the new one has the description of one of them.
    flyway(
        "flyway_schema_history",
        "(1, '1', 'V1__x.sql', 1), (2, '2', 'V2__c.sql', 1)",
    )
    .await;
    let apply = "migrations apply --dir module --table of_squashed";
    assert!(project.fails(apply).await.contains("--run-doubtful"));
    project.ok(&format!("{apply} --run-doubtful")).await;
    assert_eq!(project.ran().await, "V3__c");
    project.sql("DROP TABLE flyway_schema_history").await;

    // Flyway's only migration has failed, and its file is gone.
    flyway("flyway_schema_history", "(1, '1', 'B1__old.sql', 0)").await;
    let apply = "migrations apply --dir module --table of_begun";
    assert!(
        project
            .fails(apply)
            .await
            .contains("B2__app.sql: B1__old.sql has failed")
    );
    project.ok(&format!("{apply} --run-doubtful")).await;
    assert_eq!(project.ran().await, "B2__app V3__c");
    project.sql("DROP TABLE flyway_schema_history").await;

    // A baseline that has failed covers nothing.
    flyway("flyway_schema_history", "(1, '2', 'B2__old.sql', 0)").await;
    project
        .sql("ALTER TABLE flyway_schema_history ADD type DEFAULT 'SQL_BASELINE'")
        .await;
    project.write_logging("reverted", "V1__a V2__b");
    project
        .ok("migrations apply --dir reverted --table of_reverted --run-doubtful")
        .await;
    assert_eq!(project.ran().await, "V1__a V2__b");
    project.sql("DROP TABLE flyway_schema_history").await;

    // A merge has given version 2 to a new file.
    flyway(
        "merged_history",
        "(1, '1', 'V1__a.sql', 1), (2, '2', 'V2__b.sql', 1)",
    )
    .await;
    project.write_logging("merged", "V1__a V2__new V3__b");
    let flags = "--dir merged --table of_merged";
    let text = project
        .ok(&format!("migrations baseline --to V3__b {flags}"))
        .await;
    assert!(text.contains("V2__new.sql stays pending"), "{text}");
    let text = project.fails(&format!("migrations apply {flags}")).await;
    assert!(
        text.contains("V2__new.sql: the table lists V2__b.sql"),
        "{text}"
    );
    project
        .ok(&format!("migrations apply {flags} --run-doubtful"))
        .await;
    assert_eq!(project.ran().await, "V2__new");

    flyway(
        "failed_history",
        "(1, '1', 'V1__x.sql', 1), (2, '2', 'V2__y.sql', 1), (3, '3', 'V3__c.sql', 0)",
    )
    .await;
    project
        .ok("migrations apply --dir module --table of_failed --ignore-other-tools")
        .await;
    assert_eq!(project.ran().await, "V3__c");
    project
        .sql("DROP TABLE billing_history; DROP TABLE merged_history; DROP TABLE failed_history")
        .await;
}

/// A trigger changes the table between two files, as another client or a restore may.
async fn nothing_runs_by_an_outdated_plan(project: &Project<'_>) {
    project.write_logging("outdated", "1_a 2_b 3_c 4_d");
    let recorded = |name| format!("INSERT INTO of_outdated (name) VALUES ('{name}')");
    for (change, has_succeeded, said, expected) in [
        (
            recorded("3_c.sql"),
            true,
            "has just applied 3_c.sql",
            "1_a 2_b 4_d",
        ),
        (
            recorded("9_other.sql"),
            true,
            "9_other.sql is recorded",
            "1_a 2_b 3_c 4_d",
        ),
        (
            recorded("5_c.sql"),
            false,
            "3_c.sql seems to be 5_c.sql",
            "1_a 2_b",
        ),
        (
            "UPDATE of_outdated SET name = '1_other.sql' WHERE name = '1_a.sql'".to_owned(),
            false,
            "1_a.sql is no longer recorded",
            "1_a 2_b",
        ),
        (
            "DELETE FROM of_outdated".to_owned(),
            false,
            "may have been restored",
            "1_a 2_b",
        ),
    ] {
        project.sql(&format!(
            "CREATE TABLE ran (a); CREATE TABLE of_outdated (id INTEGER PRIMARY KEY, name UNIQUE, applied_at DEFAULT 0); \
             CREATE TRIGGER changes AFTER INSERT ON of_outdated WHEN new.name = '2_b.sql' BEGIN {change}; END"
        )).await;
        let (is_ok, text) = project
            .run("migrations apply --dir outdated --table of_outdated")
            .await;
        assert!(is_ok == has_succeeded && text.contains(said), "{text}");
        assert_eq!(project.ran().await, expected);
        project.sql("DROP TABLE of_outdated").await;
    }
    // After a file that names the table, that is read again. Its ids are NULL here.
    project.write("outdated/3_c.sql", "SELECT * FROM of_outdated;");
    project.sql(
        "CREATE TABLE ran (a); CREATE TABLE of_outdated (id INT, name UNIQUE, applied_at DEFAULT 0); \
         CREATE TRIGGER restores AFTER INSERT ON of_outdated WHEN new.name = '3_c.sql' BEGIN DELETE FROM of_outdated; END",
    ).await;
    let text = project
        .fails("migrations apply --dir outdated --table of_outdated")
        .await;
    assert!(text.contains("3_c.sql is no longer recorded"), "{text}");
    assert_eq!(project.ran().await, "1_a 2_b");
}

async fn a_repeatable_migration_runs_after_each_change(project: &Project<'_>) {
    project.write("flyway/V1__runs.sql", "CREATE TABLE runs (a);");
    for (value, runs) in [(1, 1), (1, 1), (2, 2), (1, 3)] {
        project.write(
            "flyway/R__run.sql",
            &format!("INSERT INTO runs VALUES ({value});"),
        );
        project
            .ok("migrations apply --dir flyway --table of_flyway")
            .await;
        assert_eq!(project.count("runs").await, runs);
    }
    // This record appears after the table was read, as that of another client may.
    let racing = "INSERT INTO of_race (name) VALUES ('R__race.sql #0');";
    project.write("race/R__race.sql", racing);
    project
        .ok("migrations apply --dir race --table of_race")
        .await;
    assert_eq!(project.count("of_race").await, 1);
    project.write("moved/V1__runs.sql", "CREATE TABLE runs (a);");
    project.write("moved/views/R__run.sql", "INSERT INTO runs VALUES (1);");
    project
        .ok("migrations apply --dir moved --table of_flyway")
        .await;
    assert_eq!(project.count("runs").await, 3);
    project.write("twins/R__a.sql", "SELECT 1;");
    project.write("twins/more/R__a.sql", "SELECT 2;");
    let text = project
        .fails("migrations apply --dir twins --table of_twins")
        .await;
    assert!(text.contains("has the same name"), "{text}");
    // It changes there, and comes back with the text that it had here.
    project.write("moved/views/R__run.sql", "INSERT INTO runs VALUES (2);");
    for (folder, runs) in [("moved", 4), ("flyway", 5), ("flyway", 5)] {
        project
            .ok(&format!(
                "migrations apply --dir {folder} --table of_flyway"
            ))
            .await;
        assert_eq!(project.count("runs").await, runs);
    }
}

async fn a_temporary_table_does_not_take_the_record(project: &Project<'_>) {
    let sql = "CREATE TEMP TABLE hidden (id, name, applied_at);";
    project.write("temporary/1_hide.sql", sql);
    project
        .ok("migrations apply --dir temporary --table hidden")
        .await;
    assert_eq!(project.count("hidden").await, 1);
}

async fn the_environment_comes_from_env_files(project: &Project<'_>) {
    project.node.api().create("staging").await;
    let entry = |name| json!([{ "binding": "DB", "database_name": name, "migrations_dir": "d1" }]);
    let environments = json!({ "test": { "d1_databases": entry("staging") } });
    let config = json!({ "d1_databases": entry("shop"), "env": environments });
    project.write("wrangler.json", &config.to_string());
    project.write("d1/1_wrong.sql", "DELETE FROM nope;");
    project.write(".env", "CLOUDFLARE_ENV=other\n");
    project.write(".env.local", "CLOUDFLARE_ENV=test\n");
    let text = project.fails("migrations apply DB").await;
    let error = "database staging (environment test, from .env.local): 1_wrong.sql";
    assert!(text.contains(error), "{text}");
    let text = project.fails("migrations apply DB --env=").await;
    assert!(text.contains("database shop: 1_wrong.sql"), "{text}");
}
