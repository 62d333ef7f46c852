//! `tidemark statements check`, and the same check before `migrations apply`.

use tidemark_tests::Cluster;

use super::Project;
use crate::node_program;

const MINE: &str = "-- name: mine(after integer?)\nSELECT id, body, length(body) AS size FROM notes WHERE author = $sub;\n";

#[tokio::test(flavor = "multi_thread")]
async fn statement_that_cannot_run_is_neither_passed_nor_released() {
    let (cluster, folder) = (
        Cluster::start(node_program(), &[]).await,
        tempfile::tempdir().expect("a folder"),
    );
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    let write =
        |text: &str| std::fs::write(folder.path().join("statements.sql"), text).expect("write");
    project.ok("db create app").await;
    project.add("CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT, author TEXT); CREATE TABLE likes (id UNIQUE ON CONFLICT REPLACE)").await;
    for (text, said) in [
        (
            MINE.replace("author", "owner"),
            "line 2: mine: no such column: owner",
        ),
        (
            MINE.replace("$sub", "'ada'"),
            "line 1: 'mine' uses no claim",
        ),
        (
            "-- name: like\nINSERT INTO likes VALUES ($sub)".to_owned(),
            "ON CONFLICT REPLACE",
        ),
    ] {
        write(&text);
        let printed = project.fails("statements check").await;
        assert!(printed.contains(said), "{printed}");
    }

    write(&MINE.replace("author = $sub", r#""author" = $sub AND "bdy" <> ''"#));
    let printed = project.ok("statements check").await;
    assert!(
        printed.contains(r#"line 2: mine takes "bdy" for a string"#) && !printed.contains("author"),
        "{printed}"
    );

    write(&format!("\u{feff}{}", MINE.replace('\n', "\r\n")));
    let printed = project.ok("statements check --types src/api.ts").await;
    assert!(
        printed.contains("SCAN notes") && printed.contains("To release these"),
        "{printed}"
    );
    let types = std::fs::read_to_string(folder.path().join("src/api.ts")).expect("read the types");
    for field in [
        "after?: number | null | undefined;",
        "body: string | null;",
        "size: unknown;",
    ] {
        assert!(types.contains(field), "{types}");
    }
    project
        .ok("migrations new first --statements statements.sql")
        .await;
    project.ok("migrations apply app").await;

    project.add("ALTER TABLE notes RENAME body TO text").await;
    let printed = project.fails("migrations apply app").await;
    assert!(
        printed.contains("nothing was applied") && printed.contains("no such column: body"),
        "{printed}"
    );
    write(
        &MINE
            .replace("body", "\"text\"")
            .replace("integer?", "integer"),
    );
    let printed = project
        .ok("migrations new second --statements statements.sql")
        .await;
    assert!(
        printed.contains("old clients no longer fit mine"),
        "{printed}"
    );
    project.ok("migrations apply app").await;

    project
        .add("ALTER TABLE notes RENAME text TO note; CREATE VIEW all_notes AS SELECT * FROM notes")
        .await;
    let is_refused = async || {
        let printed = project.fails("migrations apply app").await;
        let said = r#"the column "text" was dropped or renamed"#;
        assert!(printed.contains(said), "{printed}");
    };
    is_refused().await;
    // Neither a new release nor a view hides the removal.
    write(
        &MINE
            .replace("body", "\"text\"")
            .replace("notes", "all_notes"),
    );
    project
        .ok("migrations new third --statements statements.sql")
        .await;
    is_refused().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn require_that_cannot_fail_is_refused_unless_it_is_released() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project
        .add("CREATE TABLE admins (user); CREATE VIEW counted AS SELECT count(*) FROM admins")
        .await;
    for guard in [
        "SELECT * FROM counted",
        "SELECT EXISTS (SELECT 1 FROM admins WHERE user = $sub)",
    ] {
        let text = format!(
            "-- name: promote\n-- require: no_admin\n{guard};\nINSERT INTO admins VALUES ($sub);"
        );
        project.write("statements.sql", &text);
        project
            .ok("migrations new guard --statements statements.sql")
            .await;
        for line in [
            "statements check",
            "migrations apply",
            "migrations apply s*",
        ] {
            let printed = project.fails(line).await;
            assert!(
                printed.contains("promote: `-- require: no_admin` can never fail"),
                "{printed}"
            );
        }
    }
    assert_eq!(project.count("sqlite_schema").await, 0);

    // The migrations alone no longer make the schema.
    project.sql("CREATE TABLE older (a)").await;
    project.add("DELETE FROM older").await;
    assert!(
        project
            .fails("migrations apply")
            .await
            .contains("can never fail")
    );

    project.ok("migrations apply --skip-statements-check").await;
    project.add("CREATE TABLE later (a)").await;
    let printed = project.ok("migrations apply").await;
    assert!(printed.contains("warning: promote: "), "{printed}");
    assert_eq!(project.count("later").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn require_with_a_misspelt_column_is_refused_unless_it_is_released() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project
        .add("CREATE TABLE members (user, role, owner)")
        .await;
    let release = async |condition: &str| {
        let guard = format!("SELECT 1 FROM members WHERE user = $sub AND {condition}");
        project.write(
            "statements.sql",
            &format!("-- name: a\n-- require: no\n{guard};"),
        );
        project
            .ok("migrations new guard --statements statements.sql")
            .await;
    };
    release(r#""owner" IS NOT NULL AND role = "admin""#).await;
    project.ok("migrations apply").await;

    release(r#""ownr" IS NOT NULL"#).await;
    let said = r#"may never fail, because "ownr" names no column"#;
    for line in ["statements check", "migrations apply"] {
        let printed = project.fails(line).await;
        assert!(printed.contains(said), "{printed}");
    }

    project.ok("migrations apply --skip-statements-check").await;
    project.add("CREATE TABLE later (a)").await;
    let printed = project.ok("migrations apply").await;
    assert!(printed.contains(said), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_that_a_failed_migration_leaves_installed_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project.add("CREATE TABLE admins (user NOT NULL)").await;
    for column in ["count(*)", "1"] {
        let guard = format!("SELECT {column} FROM admins WHERE user = $sub");
        project.write(
            "statements.sql",
            &format!("-- name: a\n-- require: no\n{guard};"),
        );
        project
            .ok("migrations new guard --statements statements.sql")
            .await;
        project.add("INSERT INTO admins VALUES (NULL)").await;
    }
    for (line, expected) in [
        ("migrations apply", "replace that file"),
        ("migrations apply", "It is installed now"),
        ("statements check", "does not check that the named"),
    ] {
        let printed = project.fails(line).await;
        assert!(printed.contains(expected), "{printed}");
    }
}
