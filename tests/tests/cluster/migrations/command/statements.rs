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
    let printed = project.fails("statements check").await;
    assert!(
        printed.contains(r#"line 2: mine: no such column: "bdy""#) && !printed.contains("author"),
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
        let said = r#"no such column: "text""#;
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
async fn a_view_may_not_lose_a_column_that_a_guard_names_in_double_quotes() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let folder = tempfile::tempdir().expect("a folder");
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create app").await;
    project.add("CREATE TABLE users (id PRIMARY KEY, approved); CREATE VIEW active AS SELECT id, approved AS ok FROM users").await;
    let source = "-- name: all\n-- require: not_approved\nSELECT 1 FROM active WHERE id = $sub AND \"ok\" NOTNULL;\nSELECT id FROM users;\n";
    std::fs::write(folder.path().join("statements.sql"), source).expect("write");
    project
        .ok("migrations new release --statements statements.sql")
        .await;
    project.ok("migrations apply app").await;
    project
        .add("DROP VIEW active; CREATE VIEW active AS SELECT id FROM users")
        .await;
    let printed = project.fails("migrations apply app").await;
    assert!(printed.contains(r#"no such column: "ok""#), "{printed}");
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
async fn require_with_a_misspelt_column_is_refused_even_where_strings_are_allowed() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project
        .add("PRAGMA double_quoted_strings = ON; CREATE TABLE members (user, role, owner)")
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
    release(r#""owner" IS NOT NULL AND role = 'admin'"#).await;
    project.ok("migrations apply").await;

    release(r#""ownr" IS NOT NULL"#).await;
    let said = r#"no such column: "ownr""#;
    for line in ["statements check", "migrations apply"] {
        let printed = project.fails(line).await;
        assert!(printed.contains(said), "{printed}");
    }

    project.ok("migrations apply --skip-statements-check").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn require_that_only_selects_its_condition_is_not_released_even_for_a_moment() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project.add("CREATE TABLE m (user, role)").await;
    let guard = "SELECT user, role = 'admin' FROM m WHERE user = $sub;";
    let release = async |sql: &str| {
        project.write(
            "statements.sql",
            &format!("-- name: a\n-- require: no\n{sql}"),
        );
        project
            .ok("migrations new guard --statements statements.sql")
            .await;
    };
    // The result or a `let` uses the columns.
    for sql in [
        guard,
        &format!("-- let: me, admin\n{guard}\nDELETE FROM m WHERE user = :me OR :admin;"),
    ] {
        release(sql).await;
        project.ok("migrations apply").await;
    }
    release(&format!("{guard}\nDELETE FROM m;")).await;
    for line in ["statements check", "migrations apply"] {
        let printed = project.fails(line).await;
        assert!(printed.contains("passes even if"), "{printed}");
    }
    release("SELECT 1 FROM m WHERE user = $sub AND role = 'admin';\nDELETE FROM m;").await;
    let printed = project.fails("migrations apply").await;
    assert!(printed.contains("admits everybody until"), "{printed}");
    assert_eq!(project.count("d1_migrations").await, 3);
    project.ok("migrations apply --skip-statements-check").await;
    project.ok("db create fresh").await;
    project.ok("migrations apply fresh").await;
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
    for _ in ["pending", "installed"] {
        let printed = project.fails("migrations apply").await;
        for said in ["admits everybody until", "NOT NULL constraint"] {
            assert!(printed.contains(said), "{printed}");
        }
    }
    project.add("DELETE FROM older").await;
    let printed = project.fails("statements check").await;
    assert!(printed.contains("does not check that the"), "{printed}");
}

const SHOP: &str = "
    CREATE TABLE a (id INTEGER PRIMARY KEY, n TEXT NOT NULL, big BIGINT, s TEXT NOT NULL CHECK (s IN ('x', 'y')), UNIQUE (n, s));
    CREATE TABLE b (k TEXT PRIMARY KEY, a INTEGER NOT NULL REFERENCES a, CONSTRAINT short CHECK (length(k) < 9));
    CREATE UNIQUE INDEX folded ON b (lower(k));
    CREATE TRIGGER t BEFORE DELETE ON b BEGIN SELECT RAISE(ABORT, 'it stays'); END;
    CREATE VIEW plain AS SELECT n FROM a;
    CREATE VIEW joined AS SELECT n FROM b LEFT JOIN a ON a.id = b.a;
    CREATE VIEW today AS SELECT date() AS day;";

#[tokio::test(flavor = "multi_thread")]
async fn generated_types_are_as_narrow_as_the_schema_and_the_query_allow() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.add(SHOP).await;
    let (text, nullable) = ("n: string;", "n: string | null;");
    let cases = [
        (
            "SELECT * FROM a",
            r#"id: number; n: string; big: number | bigint | null; s: "x" | "y"; }; reason: never;"#,
        ),
        (
            "SELECT b.*, s FROM b LEFT JOIN a",
            r#"k: string | null; a: number; s: "x" | "y" | null;"#,
        ),
        (
            "SELECT p.n AS m, q.n FROM a p LEFT JOIN a AS q",
            "m: string; n: string | null;",
        ),
        (
            "SELECT n, count(*) AS c FROM a",
            "n: string | null; c: number;",
        ),
        ("SELECT n, max(id) FROM a GROUP BY n", text),
        ("SELECT n FROM plain", text),
        ("WITH w AS (SELECT n FROM a) SELECT DISTINCT n FROM w", text),
        ("DELETE FROM a RETURNING n", text),
        ("SELECT n FROM joined", nullable),
        ("SELECT n FROM a RIGHT JOIN b", nullable),
        ("SELECT (SELECT n FROM a WHERE 0) AS n FROM a", nullable),
        (
            "SELECT n FROM (SELECT (SELECT n FROM a WHERE 0) n FROM a)",
            nullable,
        ),
        ("SELECT s AS n FROM a UNION SELECT k FROM b", nullable),
        ("-- returns: n 'p'|'q'\nSELECT 'p' AS n", r#"n: "p" | "q";"#),
        (
            "SELECT 1",
            r#"l: readonly string[]; c: readonly ("x" | "y")[];"#,
        ),
        (
            "-- conflict: a = a.n, a.s\n-- conflict: a = a.id\n-- conflict: a = s IN ('x','y')\n-- conflict: a = folded\n\
             -- conflict: a = it stays\n-- conflict: a = FOREIGN KEY\n-- conflict: short\n-- require: none\nDELETE FROM b",
            r#"reason: "a" | "none" | "short";"#,
        ),
    ];
    let definitions = cases.iter().enumerate().map(|(at, (sql, _))| {
        format!("-- name: q{at}(l text[], c ('x'|'y')[])\n-- shared\n{sql};\n")
    });
    project.write("statements.sql", &String::from_iter(definitions));
    project.ok("statements check --types api.ts").await;
    let types = std::fs::read_to_string(folder.path().join("api.ts")).expect("read the types");
    let types = Vec::from_iter(types.split_whitespace()).join(" ");
    let entries = Vec::from_iter(types.split("kind:").skip(1));
    for (at, (sql, expected)) in cases.iter().enumerate() {
        assert!(entries[at].contains(expected), "{sql}: {}", entries[at]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn check_names_traps_and_changes_that_break_open_pages() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.add(SHOP).await;
    let check = async |sql: &str| {
        project.write("statements.sql", &format!("-- name: q\n-- shared\n{sql}"));
        project.run("statements check").await.1
    };
    for (sql, warns) in [
        ("SELECT unixepoch()", true),
        ("SELECT strftime('%s')", true),
        ("SELECT 1 WHERE (date('NOW', '-1 day') > '')", true),
        ("SELECT current_timestamp", true),
        ("SELECT * FROM today", true),
        ("SELECT random()", true),
        ("SELECT total_changes()", true),
        ("SELECT 'now', strftime('%s', n) FROM a", false),
        ("-- every: 5s\nSELECT unixepoch()", false),
    ] {
        assert_eq!(check(sql).await.contains("-- every"), warns, "{sql}");
    }
    for (rows, warns) in [
        ("SELECT n, ID FROM a", true),
        ("VALUES (1, ID), (2, ID)", true),
        ("VALUES (1, ID); INSERT INTO b VALUES (2, ID)", true),
        ("VALUES (1, ID)", false),
    ] {
        let rows = rows.replace("ID", "last_insert_rowid()");
        let printed = check(&format!(
            "INSERT INTO a (n) VALUES (1); INSERT INTO b {rows}"
        ))
        .await;
        assert_eq!(printed.contains("the wrong row"), warns, "{rows}");
    }

    check("SELECT * FROM a").await;
    project
        .ok("migrations new first --statements statements.sql")
        .await;
    project.add("ALTER TABLE a RENAME big TO large").await;
    for (sql, said) in [
        ("SELECT * FROM a", "q no longer returns the column big"),
        (
            "SELECT n AS name FROM a",
            "q no longer returns the column n,",
        ),
        (
            "SELECT n AS id FROM a",
            "q changes the type of the column id",
        ),
        (
            "SELECT n FROM b LEFT JOIN a",
            "q may now return NULL in the column n,",
        ),
        (
            "SELECT n AS s FROM a",
            "q may now return other values in the column s,",
        ),
        (
            "-- returns: s 'x'|'y'|'z'\nSELECT s FROM a",
            "q may now return other values in the column s,",
        ),
        ("-- public\nSELECT 1", "q becomes public"),
        ("-- conflict: taken = a.n\nDELETE FROM a", "`a.n, a.s`"),
        (
            "-- let: id\nDELETE FROM a;\nSELECT :id",
            "the statement returns 0",
        ),
    ] {
        let printed = check(sql).await;
        assert!(printed.contains(said), "{sql}: {printed}");
    }
    let narrower =
        check("-- returns: s 'x', big bigint\nSELECT id, n, s, large AS big FROM a").await;
    assert!(!narrower.contains("old clients"), "{narrower}");
}

#[tokio::test(flavor = "multi_thread")]
async fn release_names_the_statements_that_come_change_and_go() {
    let (cluster, folder) = (
        Cluster::start(node_program(), &[]).await,
        tempfile::tempdir().expect("a folder"),
    );
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create app").await;
    project
        .add("CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT, author TEXT)")
        .await;
    project.ok("migrations apply app").await;
    // No file has ever had these.
    let live = format!("{MINE}-- name: live\nSELECT $sub;\n-- name: same\nSELECT $sub;");
    cluster
        .primary
        .api()
        .query("app", &tidemark_tests::Issuer::view_of(&live))
        .ok()
        .await;

    let text = format!(
        "{}-- name: same\nSELECT $sub;\n-- name: me\n-- Conflict: taken = notes.id\nSELECT $sub;",
        MINE.replace("size", "bytes")
    );
    std::fs::write(folder.path().join("statements.sql"), text).expect("write");
    let printed = project.ok("statements check").await;
    assert!(
        printed.contains("line 6: this comment has no effect"),
        "{printed}"
    );
    project
        .ok("migrations new me --statements statements.sql")
        .await;
    for line in ["migrations apply app --try", "migrations apply app"] {
        let printed = project.ok(line).await;
        let changes = "adds the named statements me; changes the named statements mine; removes the named statements live\n";
        assert!(printed.contains(changes), "{line}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn live_statement_is_neither_broken_by_a_foreign_key_nor_opened_by_a_view() {
    let (cluster, folder) = (
        Cluster::start(node_program(), &[]).await,
        tempfile::tempdir().expect("a folder"),
    );
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create app").await;
    let add = "-- name: add\n-- require: closed\nSELECT * FROM gate;\nINSERT INTO notes (author) VALUES ($sub);";
    let schema = "CREATE TABLE notes (author); CREATE TABLE hours (open); CREATE VIEW gate AS SELECT open FROM hours;";
    project
        .add(&format!("{schema}{}", tidemark_tests::Issuer::view_of(add)))
        .await;
    project.ok("migrations apply app").await;
    for (sql, said) in [
        (
            "DROP VIEW gate; CREATE VIEW gate AS SELECT count(*) FROM hours",
            "may admit everybody",
        ),
        (
            r#"CREATE VIEW inner_gate AS SELECT 1 FROM hours WHERE "opn" NOTNULL; DROP VIEW gate; CREATE VIEW gate AS SELECT * FROM inner_gate"#,
            r#"no such column: "opn""#,
        ),
        (
            "DROP VIEW inner_gate; CREATE VIEW inner_gate AS SELECT 1 FROM hours; CREATE TABLE first (a NOT NULL); INSERT INTO first SELECT min(open) FROM hours; ALTER TABLE notes RENAME author TO owner",
            "no column named author",
        ),
        (
            "ALTER TABLE notes RENAME owner TO author; ALTER TABLE notes ADD list REFERENCES lsits (id)",
            "no such table: main.lsits",
        ),
    ] {
        project.add(sql).await;
        let printed = project.fails("migrations apply app").await;
        assert!(printed.contains(said), "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_accept_migrations_that_leave_the_statements_sound() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    let add = "-- name: add\n-- require: closed\nSELECT * FROM gate;\nINSERT INTO notes (author) VALUES ($sub);";
    let schema = "CREATE TABLE lists (id INTEGER PRIMARY KEY); CREATE TABLE notes (author, list REFERENCES lists);
        CREATE VIEW gate AS SELECT author FROM notes;";
    let view = tidemark_tests::Issuer::view_of(add);
    project.add(&format!("{schema}{view}")).await;
    project.ok("migrations apply shop").await;
    project.sql("INSERT INTO lists VALUES (1), (2), (3)").await;
    for sql in [
        "INSERT INTO notes VALUES ('ada', 1)",
        "PRAGMA defer_foreign_keys = ON; INSERT INTO notes VALUES ('ada', 2)",
        "PRAGMA foreign_keys = OFF; INSERT INTO notes VALUES ('ada', 3); PRAGMA foreign_keys = ON",
        // With foreign keys on, the references follow the table.
        "PRAGMA legacy_alter_table = ON; ALTER TABLE lists RENAME TO folders",
        "PRAGMA foreign_keys = OFF; PRAGMA legacy_alter_table = ON; ALTER TABLE folders RENAME TO old;
         CREATE TABLE folders (id INTEGER PRIMARY KEY); INSERT INTO folders SELECT * FROM old; DROP TABLE old",
        r#"CREATE VIEW roles AS SELECT author = 'admin' AS admin FROM notes;
           DROP VIEW gate; CREATE VIEW gate AS SELECT 1 FROM roles WHERE "admin" = 1"#,
    ] {
        project.add(sql).await;
        let printed = project.ok("migrations apply shop").await;
        assert!(!printed.contains("schema is unknown"), "{sql}: {printed}");
    }
}
