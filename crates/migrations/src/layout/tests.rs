#![allow(clippy::unwrap_used)]

use std::fs;

use super::*;

/// Makes files from lines of `name` or `name=text`.
fn folder(files: &[&str]) -> (tempfile::TempDir, Folder) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("[db]");
    for file in files {
        let (name, text) = file.split_once('=').unwrap_or((file, file));
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), text).unwrap();
    }
    (directory, Folder::new(root, None).unwrap())
}

/// Asserts that the migrations are `wanted`, in order, with `!` before a refused one, and that all other SQL files are reported.
#[track_caller]
fn check_after(recorded: &[&str], files: &[&str], wanted: &str) {
    let (_directory, folder) = folder(files);
    let layout = Layout::of(&folder, recorded).unwrap();
    let shown = layout.migrations.iter().map(|it| {
        let sign = if it.rejection_reason.is_some() {
            "!"
        } else {
            ""
        };
        format!("{sign}{}", it.file.path)
    });
    assert_eq!(shown.collect::<Vec<_>>().join(" "), wanted);
    let left_out: Vec<_> = layout.left_out.into_values().flatten().collect();
    for name in files.iter().filter_map(|it| it.split('=').next()) {
        let is_named = wanted.contains(name) || left_out.iter().any(|it| it == name);
        assert!(is_named || !name.ends_with(".sql"), "{name}");
    }
}

#[track_caller]
fn check(files: &str, wanted: &str) {
    check_after(&[], &Vec::from_iter(files.split(' ')), wanted);
}

#[test]
fn versions_are_compared_as_numbers() {
    check(
        "seed.sql 10_c.SQL 9_b.sql 9_a.sql ._9_a.sql 12.md 13_data.ts meta/20.sql",
        "9_a.sql 9_b.sql 10_c.SQL 13_data.ts seed.sql",
    );
    check("step10.sql step9.sql", "step9.sql step10.sql");
    check(
        "1.10_c.sql 1.9_b.sql 1_a.sql",
        "1_a.sql 1.9_b.sql 1.10_c.sql",
    );
    check(
        "R__view.sql V10__d.sql old/V9__c.sql V1_10__b.sql V1.9__a.sql afterMigrate.sql",
        "V1.9__a.sql V1_10__b.sql old/V9__c.sql V10__d.sql R__view.sql",
    );
    check(
        "2019-01-01-000000-0000_c/up.sql 20180601120000_b/up.sql 2018-01-14-171611_a/up.sql",
        "2018-01-14-171611_a/up.sql 20180601120000_b/up.sql 2019-01-01-000000-0000_c/up.sql",
    );
}

#[test]
fn files_that_undo_are_left_out() {
    for (up, down) in [
        ("1_a.up.sql", "1_a.down.sql"),
        ("1_a/up.sql", "1_a/down.sql"),
        ("1_a/migration.sql", "1_a/down.sql"),
        ("1.a.sql", "1.a.rollback.sql"),
        ("1.do.a.sql", "1.undo.a.sql"),
        ("1-a-up.sql", "1-a-down.sql"),
        ("1_a.sql", "1_a_rollback.sql"),
        ("1_scale_down.sql", "1_scale_down_rollback.sql"),
        ("add_down_votes.sql", "rollback_1.sql"),
        ("V1__a.sql", "U1.0__a.sql"),
    ] {
        check(&format!("{up} {down}"), up);
    }
    for migrations in ["1_scale_up.sql 2_scale_down.sql", "U1__a.sql U2__b.sql"] {
        check(migrations, migrations);
    }
}

const COPY_MARKS: [&str; 12] = [
    " - Copy",
    " - Copy (2)",
    " — копия",
    " (1)",
    "(1)",
    " copy",
    " copy 2",
    " 2",
    "_COPY",
    "_BACKUP_123",
    "_LOCAL_123",
    "-DESKTOP-AB12",
];

#[test]
fn copies_of_files_that_undo_are_left_out() {
    for (up, down) in [
        ("1_a.up.sql", "1_a.down"),
        ("1_a.UP.sql", "1_a.DOWN"),
        ("1_a/up.sql", "1_a/down"),
        ("1.a.sql", "1.a.rollback"),
        ("1-a-up.sql", "1-a-down"),
        ("1_a.sql", "1_undo_a"),
        ("V1__a.sql", "U1__a"),
    ] {
        for mark in COPY_MARKS {
            let (original, copy) = (format!("{down}.sql"), format!("{down}{mark}.sql"));
            check_after(&[], &[up, original.as_str(), copy.as_str()], up);
        }
    }
    for copy in ["1_a.down - Copy.sql", "1_a_rollback (1).sql"] {
        check_after(&[], &["1_a.sql", copy], "1_a.sql");
    }
    check(
        "1_a.up.sql 1_a.down.sql 1_a.down_old.sql 1_a.down2.sql",
        "1_a.up.sql",
    );
}

#[test]
fn copies_of_migrations_are_refused() {
    for (stem, rest) in [
        ("1_a.up", ".sql"),
        ("1_a", ".sql"),
        ("1_a", "/up.sql"),
        ("R__a", ".sql"),
    ] {
        let original = format!("{stem}{rest}");
        let copies = COPY_MARKS.map(|mark| format!("{stem}{mark}{rest}"));
        for copy in copies.into_iter().chain([format!("Copy of {original}")]) {
            let (_directory, folder) = folder(&[original.as_str(), copy.as_str()]);
            let layout = Layout::of(&folder, &[]).unwrap();
            let runs = layout
                .migrations
                .iter()
                .filter(|it| it.rejection_reason.is_none());
            let runs = Vec::from_iter(runs.map(|it| it.file.path.as_str()));
            assert_eq!(runs, [original.as_str()], "{copy}");
        }
    }
    for mark in ["old", "sql", "sync-conflict-20260101-ABC"] {
        let (_directory, folder) = folder(&["1_a.sql", &format!("1_a.{mark}.sql")]);
        let layout = Layout::of(&folder, &[]).unwrap();
        let mut runs = layout
            .migrations
            .iter()
            .filter(|it| it.rejection_reason.is_none());
        assert!(runs.all(|it| it.name == "1_a.sql"), "{mark}");
    }
}

#[test]
fn the_same_sql_under_one_number_is_refused() {
    check("1_a.sql=A; 1_a-1.sql=A;", "!1_a-1.sql !1_a.sql");
    check("1_a.sql=A; 01_a.sql=A;\r\n", "!01_a.sql !1_a.sql");
    check("1_a.sql=A; 2_a.sql=A;", "1_a.sql 2_a.sql");
    check("1_a.sql=--Empty 1_b.sql=--Empty", "1_a.sql 1_b.sql");
    check(
        "2026_01_a.sql=A; 2026_02_a.sql=A;",
        "2026_01_a.sql 2026_02_a.sql",
    );
}

#[test]
fn ordinary_names_are_not_taken_for_copies() {
    let files = [
        "1 - init.sql",
        "2_users (1).sql",
        "3_drop_down_menu.sql",
        "4_copy_users.sql",
        "5_users.sql",
        "5_users_2.sql",
        "5_users_backup.sql",
        "5_users_index.sql",
        "5_users_old.sql",
        "6_users_copy.sql",
        "7.down_votes.sql",
        "8_scale_down (again).sql",
    ];
    check_after(&[], &files, &files.join(" "));
}

#[test]
fn flyways_settings_are_refused_if_they_change_the_outcome() {
    for (settings, wanted) in [
        ("# Why.\r\nexecuteInTransaction = false\r\n", "V1__a.sql"),
        ("encoding=UTF-8\nshouldExecute=true", "V1__a.sql"),
        (
            "executeInTransaction=false\nshouldExecute=false",
            "!V1__a.sql",
        ),
        ("shouldExecute=${stage}==test", "!V1__a.sql"),
        ("encoding=ISO-8859-1", "!V1__a.sql"),
    ] {
        let settings = format!("V1__a.sql.conf={settings}");
        check_after(&[], &["V1__a.sql", settings.as_str()], wanted);
    }
}

#[test]
fn files_and_folders_may_be_mixed() {
    check("seed.sql 2_a/migration.sql", "2_a/migration.sql");
    check(
        "3_c.sql 2_b/migration.sql 1_a.sql",
        "1_a.sql 2_b/migration.sql 3_c.sql",
    );
    check("1_a.sql=same 2026_b/migration.sql=same", "1_a.sql");
    check(
        "1_a.sql 2026_a/migration.sql",
        "1_a.sql !2026_a/migration.sql",
    );
    let goose = [
        "1_a.sql=-- +goose Up",
        "2_b.go",
        "2_b_test.go",
        "schema.sql",
    ];
    check_after(&[], &goose, "1_a.sql 2_b.go");
    let (_directory, folder) = folder(&["sqlite/1_a.sql"]);
    let error = Layout::of(&folder, &[]).unwrap_err();
    assert!(error.to_string().contains("sqlite/1_a.sql"), "{error}");
}

#[test]
fn a_baseline_is_for_new_databases() {
    let files = ["V1__a.sql", "V2__b.sql", "B2__all.sql", "V3__c.sql"];
    check_after(&[], &files, "B2__all.sql V3__c.sql");
    check_after(&["B2__all.sql"], &files, "B2__all.sql V3__c.sql");
    check_after(&["V1__a.sql"], &files, "V1__a.sql V2__b.sql V3__c.sql");
    let files = ["V1__a.sql", "V2__b.sql", "B3__all.sql", "V3__c.sql"];
    check_after(&["B2__gone.sql"], &files, "V3__c.sql");
    check_after(&["V2__b.sql"], &["B2__all.sql", "V3__c.sql"], "V3__c.sql");
    for recorded in ["V1__a.sql", "9_seed.sql", "V100__seed.sql"] {
        check_after(
            &[recorded],
            &["B2__all.sql", "V3__c.sql"],
            "!B2__all.sql V3__c.sql",
        );
    }
    check_after(
        &["V1__a.sql"],
        &["V1__a.sql", "B4__all.sql", "V5__e.sql"],
        "V1__a.sql !B4__all.sql V5__e.sql",
    );
    check_after(
        &["V1__a.sql", "V5__e.sql"],
        &["B4__all.sql", "V5__e.sql"],
        "V5__e.sql",
    );
    check_after(
        &["B1__all.sql", "V2__b.sql"],
        &["B1__all.sql", "B4__all.sql"],
        "B1__all.sql !B4__all.sql",
    );
    let gap = ["V1__a.sql", "V4__d.sql", "B4__all.sql"];
    check_after(&["V1__a.sql"], &gap, "V1__a.sql !B4__all.sql V4__d.sql");
    let minor = ["V1.0__a.sql", "V1.1__b.sql", "V2.1__d.sql", "B2.1__all.sql"];
    check_after(&minor[..2], &minor[2..], "!B2.1__all.sql V2.1__d.sql");
    check_after(&minor[1..2], &minor[2..], "V2.1__d.sql");
    let early = ["V0.1__z.sql", "V1.0__a.sql", "V1.1__b.sql"];
    check_after(&early, &minor[2..], "!B2.1__all.sql V2.1__d.sql");
    let patches = ["V1.0.1__a.sql", "V1.1.1__b.sql", "B1.1.1__all.sql"];
    check_after(&patches[..1], &patches[1..], "V1.1.1__b.sql");
    let dated = [
        "B20240101__all.sql",
        "V20240301__b.sql",
        "B20240301__all.sql",
    ];
    check_after(&dated[..1], &dated, "B20240101__all.sql V20240301__b.sql");
    check_after(
        &dated[..1],
        &dated[1..],
        "!B20240301__all.sql V20240301__b.sql",
    );
    let tens = ["V10__a.sql", "V20__b.sql", "V30__c.sql", "B30__all.sql"];
    check_after(&tens[..2], &tens, "V10__a.sql V20__b.sql V30__c.sql");
    let pruned = ["B3__all.sql", "V3__c.sql", "V4__d.sql"];
    check_after(&["V1__a.sql"], &pruned, "!B3__all.sql V3__c.sql V4__d.sql");
    check_after(&["V2__b.sql"], &pruned, "V3__c.sql V4__d.sql");
    check_after(&["9_seed.sql"], &files, "V1__a.sql V2__b.sql V3__c.sql");
    check_after(
        &["B2__all.sql"],
        &["V1__s.sql", "V5__t.sql"],
        "!V1__s.sql V5__t.sql",
    );
}

#[test]
fn what_is_in_doubt_is_refused() {
    check("V1__a.sql U2__b.sql", "V1__a.sql !U2__b.sql");
    check("V1__a.sql=${user}", "!V1__a.sql");
    check(
        "1_a.mysql.up.sql 1_a.up.sql",
        "!1_a.mysql.up.sql !1_a.up.sql",
    );
    check_after(
        &[],
        &["1.a.sql=-- depends: 2.b", "2.b.sql"],
        "!1.a.sql 2.b.sql",
    );
    let journal = r#"meta/_journal.json={"entries": [{"tag": "1_b"}, {"tag": "1_a"}]}"#;
    check_after(&[], &[journal, "1_a.sql", "1_b.sql"], "1_b.sql 1_a.sql");
    let files = [journal, "1_a.sql", "1_b.sql", "1_c.sql"];
    check_after(&[], &files, "1_a.sql 1_b.sql !1_c.sql");
}

#[test]
fn a_new_migration_is_named_like_the_last() {
    for (files, new) in [
        (&[][..], "0001_add_it.sql"),
        (&["10_c.sql", "seed.sql", "meta/20.sql"], "0011_add_it.sql"),
        (&["2026_a/migration.sql"], "2027_add_it/migration.sql"),
        (&["1_a/up.sql", "1_a/down.sql"], "0002_add_it/up.sql"),
        (&["1_a.up.sql"], "0002_add_it.up.sql"),
        (&["V1.5__a.sql", "R__b.sql"], "V2__add_it.sql"),
    ] {
        let (_directory, folder) = folder(files);
        assert!(folder.create("../outside", "").is_err());
        assert_eq!(folder.create("add it", "").unwrap(), folder.path.join(new));
    }
}

#[test]
fn any_name_can_be_read_and_ordered() {
    let pieces = [
        "V", "R", "__", "1", "2026", "-", ".", "/", "é", "up", "_", "Down", " (",
    ];
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..3000 {
        let stem: String = (0..7).map(|_| random.choice(pieces).unwrap()).collect();
        let file = FileName::of(&format!("{stem}.sql")).unwrap();
        assert!(file.order() == file.clone().order(), "{stem}");
    }
}
