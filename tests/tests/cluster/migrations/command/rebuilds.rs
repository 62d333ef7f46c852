//! A rebuilt table loses its triggers and indexes, and its rows may get other rowids, so that a search finds the wrong ones.

use std::process::Stdio;

use serde_json::json;
use tidemark_tests::Cluster;
use tokio::io::AsyncWriteExt as _;

use super::Project;
use crate::node_program;

/// The deleted row leaves a gap in the rowids, which a copy closes.
const NOTES: &str = "CREATE TABLE note (id TEXT PRIMARY KEY, body TEXT);
    CREATE INDEX by_body ON note (body);
    CREATE VIRTUAL TABLE words USING fts5(body, content = 'Note');
    CREATE TRIGGER came AFTER INSERT ON note BEGIN INSERT INTO words (rowid, body) VALUES (new.rowid, new.body); END;
    CREATE TRIGGER went AFTER DELETE ON note BEGIN INSERT INTO words (words, rowid, body) VALUES ('delete', old.rowid, old.body); END;
    INSERT INTO note VALUES ('a', 'apple'), ('b', 'bread'), ('c', 'cheese'); DELETE FROM note WHERE id = 'a';";
const REBUILD: &str = "PRAGMA foreign_keys=OFF;--> statement-breakpoint
    CREATE TABLE `__new_note` (`id` text PRIMARY KEY, `body` text DEFAULT '');--> statement-breakpoint
    INSERT INTO `__new_note`(id, body) SELECT id, body FROM `note`;--> statement-breakpoint
    DROP TABLE `note`;--> statement-breakpoint
    ALTER TABLE `__new_note` RENAME TO `note`;--> statement-breakpoint
    PRAGMA foreign_keys=ON;";
const UNTRIGGER: &str = "DROP TRIGGER came; DROP TRIGGER went;";
const REINDEX: &str = "INSERT INTO words (words) VALUES ('rebuild');";
const ALL_LOST: &str = "the rebuild of note loses index by_body, trigger came, trigger went:";
const INDEX_LOST: &str = "the rebuild of note loses index by_body:";
const STALE: &str = "would no longer match its content";

impl Project<'_> {
    /// Creates a database with the notes and `more`, and a folder of the same name with one migration. Returns the command for both.
    async fn prepare(&self, name: &str, more: &str, migration: &str) -> String {
        let api = self.node.api();
        api.create(name).await;
        api.query(name, &format!("{NOTES}{more}")).ok().await;
        self.write(&format!("{name}/1_change.sql"), migration);
        format!("migrations apply {name} --dir {name}")
    }

    async fn assert_unchanged(&self, name: &str) {
        let sql = "SELECT body, (SELECT count(*) FROM sqlite_schema WHERE type = 'trigger') AS triggers FROM words('bread')";
        let found = self.node.api().query(name, sql).ok().await;
        assert_eq!(*found.rows(), [json!({ "body": "bread", "triggers": 2 })]);
    }

    /// Returns the answer of the agent's tool `migrate`.
    async fn migrate_as_agent(&self, name: &str, sql: &str) -> String {
        let mut command = tokio::process::Command::new(node_program());
        command.args(["mcp", "--allow-writes", name, "--url", &self.node.url()]);
        let server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut server = server.expect("start the server");
        let params = json!({ "name": "migrate", "arguments": { "database": name, "sql": sql } });
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let mut input = server.stdin.take().expect("a pipe");
        input
            .write_all(format!("{call}\n").as_bytes())
            .await
            .expect("write");
        drop(input);
        let output = server.wait_with_output().await.expect("its output");
        String::from_utf8(output.stdout).expect("text")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_names_what_it_loses_and_keeps_the_search_right() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let folder = tempfile::tempdir().expect("a directory");
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    every_entrance_refuses_lost_triggers_and_shifted_rowids(&project).await;
    a_unique_index_goes_only_on_purpose(&project).await;
    what_cannot_be_rehearsed_is_refused(&project).await;
    a_stale_search_is_refused_in_any_form(&project).await;
    a_search_that_is_not_harmed_is_no_obstacle(&project).await;
    only_what_is_lost_by_accident_is_named(&project).await;
}

async fn every_entrance_refuses_lost_triggers_and_shifted_rowids(project: &Project<'_>) {
    let apply = project.prepare("shop", "", "").await;
    let pattern = "migrations apply sho* --dir shop";
    let untriggered = format!("{UNTRIGGER}{REBUILD}");
    for (sql, said) in [(&*untriggered, STALE), (REBUILD, ALL_LOST)] {
        project.write("shop/1_change.sql", sql);
        for line in [&apply, pattern] {
            for flag in ["", " --try"] {
                let text = project.fails(&format!("{line}{flag}")).await;
                for part in [said, "--skip-row-check 1_change.sql"] {
                    assert!(text.contains(part), "{line}{flag}: {text}");
                }
            }
        }
        let text = project.migrate_as_agent("shop", sql).await;
        assert!(
            text.contains(said) && text.contains("nothing was changed"),
            "{text}"
        );
        project.assert_unchanged("shop").await;
    }

    let text = project
        .ok(&format!("{apply} --skip-row-check 1_change.sql"))
        .await;
    assert!(text.contains(ALL_LOST), "{text}");
    project.prepare("agent", "", "").await;
    let text = project
        .migrate_as_agent("agent", &format!("{untriggered}{REINDEX}"))
        .await;
    assert!(
        text.contains("was committed") && text.contains(INDEX_LOST),
        "{text}"
    );
}

async fn a_unique_index_goes_only_on_purpose(project: &Project<'_>) {
    let by_hand = REBUILD.replace("--> statement-breakpoint", "");
    let (prisma, dropped) = (
        format!("-- RedefineTables\n{by_hand}"),
        format!("DROP INDEX once; {by_hand}"),
    );
    let cases = [
        ("once", "", &*by_hand, false),
        ("once", "", REBUILD, false),
        ("once", "", &dropped, true),
        ("note_body_unique", "", &by_hand, false),
        ("note_body_unique", "", REBUILD, false),
        ("note_body_key", "", &prisma, false),
        ("note_body_key", "WHERE id > 'a'", &prisma, false),
    ];
    for (at, (index, rows, sql, is_applied)) in cases.into_iter().enumerate() {
        let more = format!(
            "{UNTRIGGER} DROP TABLE words; CREATE UNIQUE INDEX {index} ON note (body) {rows};"
        );
        let apply = project.prepare(&format!("unique-{at}"), &more, sql).await;
        let (has_succeeded, text) = project.run(&apply).await;
        assert_eq!(has_succeeded, is_applied, "{at}: {text}");
        assert_eq!(
            text.contains(&format!("`DROP INDEX \"{index}\";`")),
            !is_applied,
            "{at}: {text}"
        );
    }
}

async fn what_cannot_be_rehearsed_is_refused(project: &Project<'_>) {
    // The rehearsal needs this name for itself.
    let apply = project
        .prepare("odd", "CREATE TABLE tidemark_at_risk (a);", REBUILD)
        .await;
    let text = project.fails(&apply).await;
    assert!(text.contains("could not be checked"), "{text}");
    project.assert_unchanged("odd").await;
    project.write("odd/1_change.sql", "SELECT 1;\nDROP TABLE nope;");
    let text = project.fails(&apply).await;
    assert!(text.contains("line 2: no such table: nope"), "{text}");
}

async fn a_stale_search_is_refused_in_any_form(project: &Project<'_>) {
    let aside = "ALTER TABLE note RENAME TO old; CREATE TABLE note (id, body); INSERT INTO note SELECT * FROM old;";
    let of_view = "CREATE VIEW texts AS SELECT rowid AS n, body FROM note;
        CREATE VIRTUAL TABLE viewed USING fts5(body, content = texts, content_rowid = n); INSERT INTO viewed (viewed) VALUES ('rebuild');";
    let around_view = format!(
        "DROP VIEW texts; {REBUILD}{REINDEX} CREATE VIEW texts AS SELECT rowid AS n, body FROM note;"
    );
    let stale_already = "CREATE VIRTUAL TABLE a USING fts5(body, content = note); CREATE VIRTUAL TABLE z USING fts5(body, content = note);";
    let cases = [
        ("", aside.to_owned(), "words"),
        ("", format!("{aside} DROP TABLE old;"), "words"),
        ("", format!("{REINDEX}{REBUILD}"), "words"),
        (
            "",
            format!("{REBUILD} SAVEPOINT s; {REINDEX} ROLLBACK TO s; RELEASE s;"),
            "words",
        ),
        (
            "",
            format!("{REBUILD} ALTER TABLE words RENAME TO terms;"),
            "terms",
        ),
        (
            "",
            format!("{REBUILD}{REINDEX} ALTER TABLE note RENAME body TO text;"),
            "words",
        ),
        (of_view, around_view, "viewed"),
        (stale_already, REBUILD.to_owned(), "words"),
    ];
    for (at, (more, sql, index)) in cases.iter().enumerate() {
        let name = format!("stale-{at}");
        let text = project
            .fails(
                &project
                    .prepare(&name, more, &format!("{UNTRIGGER}{sql}"))
                    .await,
            )
            .await;
        assert!(
            text.contains(&format!("\"{index}\" {STALE}")),
            "{sql}: {text}"
        );
        project.assert_unchanged(&name).await;
    }
}

async fn a_search_that_is_not_harmed_is_no_obstacle(project: &Project<'_>) {
    let cases = [
        ("", REBUILD.replace("id, body", "rowid, id, body")),
        ("", format!("{REBUILD}{REINDEX}")),
        ("", format!("{REBUILD} DROP TABLE words;")),
        ("UPDATE note SET body = 'not indexed';", REBUILD.to_owned()),
        (
            "DELETE FROM note;",
            format!("{REBUILD} INSERT INTO note VALUES ('d', 'dates');"),
        ),
        (
            "",
            format!(
                "{REBUILD}{REINDEX} CREATE VIRTUAL TABLE later USING fts5(id, content = note);"
            ),
        ),
    ];
    for (at, (more, sql)) in cases.iter().enumerate() {
        let text = project
            .ok(&project
                .prepare(&format!("fine-{at}"), more, &format!("{UNTRIGGER}{sql}"))
                .await)
            .await;
        assert!(text.contains(INDEX_LOST), "{sql}: {text}");
    }
    let apply = project
        .prepare(
            "wrong",
            "",
            &format!("{UNTRIGGER}{REBUILD}\nDELETE FROM nope;"),
        )
        .await;
    let text = project.fails(&apply).await;
    assert!(text.contains("line 7: no such table: nope"), "{text}");
}

async fn only_what_is_lost_by_accident_is_named(project: &Project<'_>) {
    let unsearched = format!("{UNTRIGGER} DROP TABLE words;");
    let index = "CREATE INDEX IF NOT EXISTS by_body ON note (body);";
    let view = "CREATE VIEW v AS SELECT 1;";
    let with_view =
        format!("{view} CREATE TRIGGER put INSTEAD OF INSERT ON v BEGIN SELECT 1; END;");
    let cases = [
        ("", format!("{REBUILD}{index}"), None),
        ("", format!("DROP INDEX main.[By_Body]; {REBUILD}"), None),
        ("", format!("{REBUILD} DROP INDEX IF EXISTS by_body;"), None),
        ("", "DROP TABLE note;".to_owned(), None),
        ("", "ALTER TABLE note RENAME TO memo;".to_owned(), None),
        (
            "",
            format!("{index}{REBUILD} -- {index}"),
            Some("note loses index by_body:"),
        ),
        (
            "",
            format!("CREATE INDEX fresh ON note (id, body); {REBUILD}{index}"),
            Some("note loses index fresh:"),
        ),
        (
            "",
            format!(
                "ALTER TABLE note RENAME TO memo; {}",
                REBUILD.replace("note", "memo")
            ),
            Some("memo loses index by_body:"),
        ),
        (
            &with_view,
            format!("DROP VIEW v; {REBUILD}{index}{view}"),
            Some("v loses trigger put:"),
        ),
    ];
    for (at, (more, sql, lost)) in cases.iter().enumerate() {
        let apply = project
            .prepare(&format!("named-{at}"), &format!("{unsearched}{more}"), sql)
            .await;
        let (has_succeeded, text) = project.run(&apply).await;
        assert_eq!(has_succeeded, more.is_empty(), "{sql}: {text}");
        assert_eq!(
            text.matches(" loses ").count(),
            lost.iter().count(),
            "{sql}: {text}"
        );
        assert!(lost.is_none_or(|it| text.contains(it)), "{sql}: {text}");
    }
}
