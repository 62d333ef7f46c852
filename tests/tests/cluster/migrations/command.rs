//! `tidemark migrations` as a program.

mod changed_files;
mod other_tools;
mod programs;
mod rebuilds;
mod statements;

use std::path::Path;

use serde_json::{Value, json};
use tidemark_tests::{Cluster, Node};

use crate::node_program;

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
        let mut command = tokio::process::Command::new(node_program());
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

    /// Runs a command that must fail, and returns its output.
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
    let cluster = Cluster::start(node_program(), &[]).await;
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
    // Without a database name, this command works only if the trial's branch has been deleted.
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
    let cluster = Cluster::start(node_program(), &[]).await;
    cluster.primary.api().create("shop").await;
    let folder = tempfile::tempdir().expect("a directory");
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    only_the_way_up_runs_and_other_files_are_named(&project).await;
    a_drop_that_costs_rows_needs_consent(&project).await;
    other_tools::count(&project).await;
    nothing_runs_by_an_outdated_plan(&project).await;
    a_repeatable_migration_runs_after_each_change(&project).await;
    a_temporary_table_does_not_take_the_record(&project).await;
    the_environment_comes_from_env_files(&project).await;
}

async fn only_the_way_up_runs_and_other_files_are_named(project: &Project<'_>) {
    let goose = format!("-- +goose Up\r{INIT}\r-- +goose Down\rDROP TABLE likes;");
    project.write("migrations/9_init.sql", &goose);
    let text = project.fails("migrations apply").await;
    assert!(text.contains("LF or CRLF"), "{text}");
    project.write(
        "migrations/9_init.sql",
        &goose.replace("\r\n", "\r").replace('\r', "\n"),
    );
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
    let skipping = "migrations apply --skip-row-check 12_drop.sql";
    let text = project.fails(skipping).await;
    assert!(text.contains("--drop-protection false"), "{text}");
    assert_eq!(project.count("likes").await, 2);
    project.ok("db edit shop --drop-protection false").await;
    project.ok(skipping).await;
    assert_eq!(project.count("likes").await, 0);
}

/// A trigger changes the migrations table between two files, as another client or a restore may. The folder lacks `0_old.sql`, so a
/// file's own transaction may remove that record.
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
            "UPDATE of_outdated SET name = '0_other.sql' WHERE name = '0_old.sql'".to_owned(),
            false,
            "0_old.sql is no longer recorded",
            "1_a 2_b",
        ),
        (
            "DELETE FROM of_outdated WHERE name = '0_old.sql'".to_owned(),
            false,
            "may have been restored",
            "1_a 2_b",
        ),
        (
            "DELETE FROM of_outdated WHERE name = '1_a.sql'".to_owned(),
            false,
            "2_b.sql was rolled back",
            "1_a",
        ),
    ] {
        project.sql(&format!(
            "CREATE TABLE ran (a); CREATE TABLE of_outdated (id INTEGER PRIMARY KEY, name UNIQUE, applied_at DEFAULT 0); \
             INSERT INTO of_outdated (name) VALUES ('0_old.sql'); \
             CREATE TRIGGER changes AFTER INSERT ON of_outdated WHEN new.name = '2_b.sql' BEGIN {change}; END"
        )).await;
        let (is_ok, text) = project
            .run("migrations apply --dir outdated --table of_outdated")
            .await;
        assert!(is_ok == has_succeeded && text.contains(said), "{text}");
        assert_eq!(project.ran().await, expected);
        project.sql("DROP TABLE of_outdated").await;
    }
    // A migration may read the migrations table. That table's ids are NULL here.
    project.write("outdated/3_c.sql", "SELECT * FROM of_outdated;");
    project.sql(
        "CREATE TABLE ran (a); CREATE TABLE of_outdated (id INT, name UNIQUE, applied_at DEFAULT 0); \
         CREATE TRIGGER empties AFTER INSERT ON of_outdated WHEN new.name = '4_d.sql' BEGIN DELETE FROM of_outdated; END",
    ).await;
    let text = project
        .fails("migrations apply --dir outdated --table of_outdated")
        .await;
    assert!(text.contains("4_d.sql was rolled back"), "{text}");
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
    // Simulate a concurrent client: this row appears after the command has read the migrations table.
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
    // The file changes in the folder `moved`, and then runs from `flyway` with its original text again.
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
