//! Exports of views and triggers that cannot run here, and of the header's `user_version` and `application_id`.

use tidemark_engine::SqliteFile;
use tidemark_host::TempDir;
use tidemark_protocol::dump::DumpOptions;

use super::{export, export_with, has_shell, import, shell};
use crate::support::{Node, soon};

/// Each of these is legal in a schema, and fails when it is used.
const UNUSABLE: [&str; 10] = [
    "CREATE VIEW of_dropped AS SELECT * FROM gone",
    "CREATE VIEW of_view AS SELECT * FROM of_dropped",
    "CREATE VIEW of_column AS SELECT missing FROM kept",
    "CREATE VIEW of_function AS SELECT title_sort(a) FROM kept",
    "CREATE VIEW of_refused AS SELECT load_extension(a), highlight(a, 1, 2, 3) FROM kept",
    "CREATE VIEW of_collation AS SELECT a FROM kept ORDER BY a COLLATE localized",
    "CREATE VIEW of_itself AS SELECT * FROM of_itself",
    "CREATE TRIGGER on_view INSTEAD OF INSERT ON of_dropped BEGIN SELECT 1; END",
    "CREATE TRIGGER to_dropped AFTER INSERT ON kept BEGIN INSERT INTO gone VALUES(1); END",
    "CREATE TRIGGER to_function AFTER INSERT ON KEPT BEGIN SELECT title_sort(new.a); END",
];

fn with_unusable() -> Node {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE kept(a); INSERT INTO kept VALUES('row');
         CREATE TABLE gone(a); INSERT INTO gone VALUES('word');
         CREATE VIRTUAL TABLE search USING fts5(a, content='gone');
         INSERT INTO search(search) VALUES('rebuild');",
    );
    node.commit(&format!("{}; DROP TABLE gone", UNUSABLE.join(";")));
    node
}

#[test]
fn views_and_triggers_that_cannot_run_are_exported_and_imported() {
    let node = with_unusable();
    let text = export(&node);
    for creation in UNUSABLE {
        assert!(text.contains(creation), "{creation} in\n{text}");
    }
    let mut copy = Node::new();
    import(&mut copy, &text);
    assert_eq!(export(&copy), text);
    assert_eq!(copy.read("SELECT a FROM kept").1.text(), "row");

    let directory = TempDir::new().unwrap();
    let file = SqliteFile::create(&directory.path().join("made.db"), &text, usize::MAX).unwrap();
    file.check_modules().unwrap();
    if has_shell() {
        let rows = shell(
            &directory.path().join("shell.db"),
            &format!("{text}SELECT a FROM kept;"),
        );
        assert_eq!(rows, "row\n");
    }

    let only = DumpOptions {
        tables: vec!["kept".to_owned()],
        ..DumpOptions::default()
    };
    let (_, part) = export_with(&node.database, &only);
    assert!(part.contains("'row'") && !part.contains("VIEW"), "{part}");
}

#[test]
fn views_that_cannot_run_do_not_keep_tables_from_being_counted() {
    let mut node = Node::new();
    node.commit(&format!("CREATE TABLE kept(a); {}", UNUSABLE.join(";")));
    assert_eq!(node.database.table_count(&soon()).unwrap(), 1);
}

#[test]
fn a_file_with_an_unsupported_module_is_refused_by_table_and_module() {
    if !has_shell() {
        return;
    }
    let directory = TempDir::new().unwrap();
    // libSQL has `fts4` compiled in, but not `vec0`.
    for module in ["fts4", "vec0"] {
        let path = directory.path().join(module);
        let row = format!("'table', 's', 's', 0, 'CREATE VIRTUAL TABLE s USING {module}(body)'");
        let sql = format!(
            "CREATE TABLE a(x);\n.dbconfig defensive off\nPRAGMA writable_schema=ON; INSERT INTO sqlite_schema VALUES({row});"
        );
        shell(&path, &sql);
        let refused = SqliteFile::open(&path, usize::MAX)
            .unwrap()
            .check_modules()
            .unwrap_err();
        let expected = format!("virtual table s: its module {module} is not supported");
        assert!(refused.to_string().contains(&expected), "{refused}");
    }
}

#[test]
fn user_version_and_application_id_travel_with_the_whole_schema() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    let plain = "CREATE TABLE t(a);\n";
    assert_eq!(export(&node), super::framed(plain));
    let numbers = "PRAGMA user_version=3;\nPRAGMA application_id=-2147483648;\n";
    import(&mut node, numbers);
    let text = export(&node);
    assert_eq!(text, super::framed(&format!("{plain}{numbers}")));

    let directory = TempDir::new().unwrap();
    let path = directory.path().join("made.db");
    drop(SqliteFile::create(&path, &text, usize::MAX).unwrap());
    if has_shell() {
        let found = shell(&path, "PRAGMA user_version; PRAGMA application_id;");
        assert_eq!(found, "3\n-2147483648\n");
    }

    // A partial export omits both numbers, because the importing database has its own.
    let has_numbers = |change: fn(&mut DumpOptions)| {
        let mut options = DumpOptions::default();
        change(&mut options);
        export_with(&node.database, &options).1.contains(numbers)
    };
    assert!(has_numbers(|options| options.no_data = true));
    assert!(!has_numbers(|options| options.no_schema = true));
    assert!(!has_numbers(|options| options.tables = vec!["t".to_owned()]));
}

#[test]
fn rowids_are_kept_on_request() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t(rowid, a) VALUES(7, 'x')");
    let options = DumpOptions {
        keeps_rowids: true,
        ..DumpOptions::default()
    };
    let mut copy = Node::new();
    import(&mut copy, &export_with(&node.database, &options).1);
    assert_eq!(copy.read("SELECT rowid FROM t").1.integer(), 7);
}

#[test]
fn random_rowids_and_tables_with_names_like_d1s_come_back() {
    let (mut node, mut copy) = (Node::new(), Node::new());
    node.commit("CREATE TABLE _cf_mine(a) RANDOM ROWID; INSERT INTO _cf_mine VALUES(1), (2); CREATE TABLE _cf_KV(a)");
    let text = export(&node);
    assert!(!text.contains("_cf_KV"), "{text}");
    import(&mut copy, &text);
    let rows = "SELECT group_concat(rowid || ':' || a) FROM _cf_mine";
    assert_eq!(copy.read(rows).1.text(), node.read(rows).1.text());
}
