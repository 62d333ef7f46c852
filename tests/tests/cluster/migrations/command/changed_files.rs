//! Files that change after they were applied, and files that only look like migrations.

use tidemark_tests::Cluster;

use super::Project;
use crate::node_program;

#[track_caller]
fn assert_says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_file_stops_later_ones_until_it_is_accepted() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project.write("migrations/1_a.sql", "CREATE TABLE ran (a DEFAULT 'x\ny');");
    project.ok("migrations apply").await;
    project.write(
        "migrations/1_a.sql",
        "\u{feff}CREATE TABLE ran (a DEFAULT 'x\r\ny');\r\n",
    );
    assert!(!project.ok("migrations list").await.contains("changed"));

    project.write("migrations/1_a.sql", "CREATE TABLE ran (a);");
    assert_says(
        &project.ok("migrations list --json").await,
        r#""has_changed":true"#,
    );
    for line in ["migrations apply", "migrations apply s*"] {
        assert_says(&project.fails(line).await, "--accept-changed 1_a.sql");
    }
    project.write_logging("migrations", "2_b");
    assert_says(
        &project.fails("migrations apply --try").await,
        "--accept-changed 1_a.sql",
    );
    assert_says(
        &project.fails("migrations apply").await,
        "--accept-changed 1_a.sql",
    );
    assert_eq!(project.count("ran").await, 0);
    project
        .ok("migrations apply --accept-changed 1_a.sql")
        .await;
    assert_eq!(project.count("ran").await, 1);

    // Another tool applies a new text of the second file, so the checksum of the old one no longer counts.
    project.write("migrations/2_b.sql", "SELECT 2;");
    project
        .sql("REPLACE INTO d1_migrations (name) VALUES ('2_b.sql')")
        .await;
    assert!(!project.ok("migrations list").await.contains("changed"));
    project.write(
        "migrations/3_c.sql",
        "DROP TABLE d1_migrations_sql_checksums;",
    );
    project.write_logging("migrations", "4_d");
    project.ok("migrations apply").await;
    assert_eq!(project.count("d1_migrations_sql_checksums").await, 2);

    let misnamed = [
        "5_e.sql.txt",
        "6_f.sql ",
        "7_g",
        "8_h.slq",
        "9_i/migration.txt",
    ];
    let ordinary = [
        "README.md",
        "1_a.sql~",
        "4_notes.md",
        "meta/0001_snapshot.json",
        "atlas.sum",
        "0_README.txt",
        "archive/0_old.sql.bak",
        "4_d.down.sql.txt",
    ];
    for name in misnamed.iter().chain(&ordinary) {
        project.write(&format!("migrations/{name}"), "DROP TABLE ran;");
    }
    project.write("migrations/12_drop.sql", "DROP TABLE ran;");
    let text = project.fails("migrations apply").await;
    assert!(misnamed.iter().all(|it| text.contains(it)), "{text}");
    assert!(!ordinary.iter().any(|it| text.contains(it)), "{text}");
    for name in misnamed {
        std::fs::remove_file(folder.path().join("migrations").join(name)).expect("remove");
    }
    project.write("migrations/11_copy.py", "");
    assert_says(
        &project.fails("migrations apply").await,
        "11_copy.py is a program",
    );
    assert_eq!(project.count("ran").await, 2);
    project.ok("migrations baseline --to 11_copy.py").await;
    assert_says(&project.ok("migrations apply").await, "applied 12_drop.sql");
}

#[tokio::test(flavor = "multi_thread")]
async fn file_that_is_mended_after_its_canary_reaches_no_other_database() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(node_program(), &[]).await;
    let project = Project {
        node: &cluster.primary,
        folder: folder.path(),
    };
    project.ok("db create shop").await;
    project.ok("db create staff").await;
    project.write("migrations/1_a.sql", "CREATE TABLE ran (a);");
    project.ok("migrations apply s*").await;
    // Simulate a database that an earlier release migrated, without checksums.
    project.sql("DROP TABLE d1_migrations_sql_checksums").await;
    assert_says(
        &project.ok("migrations list s*").await,
        "current, 2 databases",
    );

    project.write("migrations/2_b.sql", "INSERT INTO ran VALUES (10);");
    project
        .ok("migrations apply s* --canary staff --canary-only")
        .await;
    project.write("migrations/2_b.sql", "INSERT INTO ran VALUES (100);");
    for line in [
        "migrations apply s* --concurrency 1",
        "migrations apply s* --try",
        "migrations apply s* --canary staff",
    ] {
        assert_says(
            &project.fails(line).await,
            "2_b.sql was applied to 1 database: staff",
        );
    }
    assert_eq!(project.count("ran").await, 0);
    assert_says(
        &project.fails("migrations list s*").await,
        "0 current, 1 behind, 1 changed",
    );
    project.ok("migrations undo 2_b.sql s*").await;
    assert_says(
        &project.ok("migrations apply s* --canary staff").await,
        "2 applied",
    );

    project.write("migrations/2_b.sql", "INSERT INTO ran (a) VALUES (100);");
    project.fails("migrations list s*").await;
    project
        .ok("migrations apply s* --accept-changed 2_b.sql")
        .await;
    project.ok("migrations list s*").await;
    let ran = project.sql("SELECT group_concat(a) AS a FROM ran").await;
    assert_eq!(ran[0]["a"], "100");

    // The file is renamed as well.
    project.write("migrations/3_fee.sql", "INSERT INTO ran VALUES ('x\ny');");
    project
        .ok("migrations apply s* --canary staff --canary-only")
        .await;
    let remove = |name: &str| std::fs::remove_file(project.folder.join(name)).expect("remove");
    remove("migrations/3_fee.sql");
    project.write("migrations/3_fees.sql", "INSERT INTO ran VALUES (9);");
    for line in ["migrations apply s*", "migrations apply staff"] {
        let text = project.fails(line).await;
        assert_says(&text, "its SQL differs");
        assert!(!text.contains("baseline"), "{text}");
        assert!(!text.contains("could not be checked"), "{text}");
    }
    assert_eq!(project.count("ran").await, 1);

    // Other line ends in a string matter only while a database lacks the file.
    remove("migrations/3_fees.sql");
    project.write("migrations/3_fee.sql", "INSERT INTO ran VALUES ('x\r\ny');");
    assert_says(
        &project.ok("migrations apply s*").await,
        "3_fee.sql had other line ends",
    );
    project.write_logging("migrations", "4_d");
    let text = project.ok("migrations apply s*").await;
    assert!(!text.contains("line ends"), "{text}");
}
