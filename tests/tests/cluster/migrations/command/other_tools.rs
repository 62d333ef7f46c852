//! Taking over a database that another tool has migrated.

use serde_json::Value;

use super::Project;

pub(super) async fn count(project: &Project<'_>) {
    what_another_tool_has_applied_does_not_run_again(project).await;
    other_tools_versions_and_baselines_count(project).await;
    naming_one_skipped_file_records_no_other(project).await;
    flyway_is_followed_by_the_advice_as_it_is_printed(project).await;
    a_failed_or_renamed_file_of_another_tool_is_refused(project).await;
    only_what_is_certain_of_flyway_counts(project).await;
    files_of_flyway_that_were_all_renamed_or_edited_are_in_doubt(project).await;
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
            // The repeatable migration changes, and then returns to the text that Flyway ran.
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
    // Nothing shows that this is the table of another module, and not of files that were squashed.
    flyway(
        "billing_history",
        "(1, '1', 'V1__bill.sql', 1), (2, '2', 'V2__tax.sql', 1), (3, NULL, 'R__views.sql', 1)",
    )
    .await;
    project.write_logging("module", "B2__app V3__c");
    project.write("module/R__views.sql", "SELECT 1;");
    let apply = "migrations apply --dir module --table of_module";
    let text = project.fails(apply).await;
    let doubt = "V3__c.sql: it may repeat one of 3 files that have run and are gone or changed, from V1__bill.sql";
    assert!(text.contains(doubt), "{text}");
    project.ok(&format!("{apply} --ignore-other-tools")).await;
    project.ok(apply).await;
    assert_eq!(project.ran().await, "B2__app V3__c");

    project.write_logging("summed", "V1__all V2__rows V3__new");
    project.sql("CREATE TABLE ran (a)").await;
    let flags = "--dir summed --table of_summed";
    // Recording only one of the two files as applied would let the other run.
    for (file, other) in [("V1__all", "V2__rows"), ("V2__rows", "V1__all")] {
        let text = project
            .fails(&format!("migrations baseline --to {file} {flags}"))
            .await;
        assert!(
            text.contains(&format!("without asking:\n  {other}.sql: ")),
            "{text}"
        );
    }
    project
        .ok(&format!(
            "migrations baseline --to V2__rows --to V1__all --run-doubtful {flags}"
        ))
        .await;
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
        (
            "next",
            "baseline --to V4__new --run-doubtful",
            "V3__all.sql stays pending",
        ),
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
        ("first", "has applied migrations up to V1__init.sql"),
        ("hole", "V3__b_and_c.sql: it may repeat"),
        ("baseline", "V4__new.sql: it may repeat"),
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

async fn files_of_flyway_that_were_all_renamed_or_edited_are_in_doubt(project: &Project<'_>) {
    // The second row has the checksum of this text.
    let text = "INSERT INTO ran VALUES ('b');";
    project.sql(
        "CREATE TABLE own_history (installed_rank, version, script, success, checksum); CREATE TABLE ran (a); \
         INSERT INTO own_history VALUES (1, '1', 'V1__a.sql', 1, 7), (2, '2', 'V2__b.sql', 1, -597498016)",
    ).await;
    project.write_logging("dated", "V20240101__first");
    project.write("dated/V20240102__second.sql", text);
    project.write_logging("plain", "0007_first 0008_second");
    project.write(
        "edited/V1__a.sql",
        "-- A licence.\nINSERT INTO ran VALUES ('a');",
    );
    project.write("edited/V2__b.sql", &format!("-- A licence.\n{text}"));
    for (folder, doubts) in [
        ("plain", ["0007_first.sql: ", "0008_second.sql: "]),
        (
            "dated",
            ["V20240101__first.sql: ", "V20240102__second.sql: "],
        ),
        ("edited", ["V1__a.sql: ", "V2__b.sql: "]),
    ] {
        let said = project
            .fails(&format!(
                "migrations apply --dir {folder} --table of_{folder}"
            ))
            .await;
        assert!(doubts.iter().all(|it| said.contains(it)), "{said}");
    }
    // The second file has changed, and its old text comes back under a new name after we have taken over.
    project
        .sql("UPDATE own_history SET checksum = NULL WHERE version = '1'")
        .await;
    project.write("edited/V3__new.sql", "SELECT 1;");
    let flags = "--dir edited --table of_edited";
    project
        .ok(&format!("migrations baseline --to V2__b {flags}"))
        .await;
    let apply = format!("migrations apply {flags}");
    assert!(
        project
            .fails(&apply)
            .await
            .contains("V3__new.sql: it may repeat V2__b.sql")
    );
    project.ok(&format!("{apply} --run-doubtful")).await;
    project.write("edited/V4__again.sql", text);
    assert!(
        project
            .fails(&apply)
            .await
            .contains("V4__again.sql: its text has run as V2__b.sql")
    );
    project.write("edited/R__again.sql", text);
    assert!(
        project
            .fails(&apply)
            .await
            .contains("R__again.sql: its text has run")
    );

    // Flyway has a baseline at a version whose file has since been renumbered upwards.
    project.sql(
        "DROP TABLE own_history; CREATE TABLE flyway_schema_history (installed_rank, version, script, type); \
         INSERT INTO flyway_schema_history VALUES (1, '1', '<< Flyway Baseline >>', 'BASELINE')",
    ).await;
    let said = project
        .fails("migrations apply --dir plain --table of_plain")
        .await;
    assert!(
        said.contains("0007_first.sql: it may repeat << Flyway Baseline >>"),
        "{said}"
    );
    assert_eq!(project.ran().await, Value::Null);
    project.sql("DROP TABLE flyway_schema_history").await;
}
