//! `tidemark statements check`, and the same check before `migrations apply`.

use tidemark_tests::Cluster;

use super::Project;
use crate::PROGRAM;

const MINE: &str = "-- name: mine(after integer?)\nSELECT id, body, length(body) AS size FROM notes WHERE author = $sub;\n";

#[tokio::test(flavor = "multi_thread")]
async fn statement_that_cannot_run_is_neither_passed_nor_released() {
    let (cluster, folder) = (
        Cluster::start(PROGRAM, &[]).await,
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
    write(&MINE.replace("body", "text").replace("integer?", "integer"));
    let printed = project
        .ok("migrations new second --statements statements.sql")
        .await;
    assert!(
        printed.contains("old clients no longer fit mine"),
        "{printed}"
    );
    project.ok("migrations apply app").await;
}
