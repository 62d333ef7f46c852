//! Tenants that share connections get the same answers as tenants with private ones.

use std::process::Command;
use std::time::Duration;

use tidemark_engine::{CheckpointMode, Options, close_idle_connections};
use tidemark_host::TempDir;
use tidemark_host::budget::{Excess, Scan};
use tidemark_protocol::{ConnectionState, Statement, Value};

use crate::support::{Node, Random, Rows, soon, stamp, statement, with};

const SABOTAGE: &str = "TIDEMARK_TEST_SABOTAGE";
const DIFFERS: &str = "a shared connection answers differently";

const T: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b TEXT);";
const U: &str =
    "CREATE TABLE u(id INTEGER PRIMARY KEY, a REFERENCES t DEFERRABLE INITIALLY DEFERRED, b TEXT);";
const INDEXES: &str = "CREATE INDEX ta ON t(a); CREATE INDEX tb ON t(b);";

/// Most of these schemas have the same version. `#` stands for the tenant's number.
fn schemas() -> Vec<String> {
    let padding = String::from_iter(
        (0..40).map(|n| format!("CREATE VIEW p{n} AS SELECT '{}';", "x".repeat(150))),
    );
    let long = "y".repeat(9000);
    let last = [
        "CREATE VIEW v AS SELECT a FROM t",
        "CREATE VIEW v AS SELECT b FROM t",
        "CREATE VIEW v AS SELECT b FROM t; PRAGMA user_version = #",
        "CREATE VIEW v AS SELECT * FROM pragma_user_version; PRAGMA user_version = #",
        "CREATE TABLE v(a, b DEFAULT (changes())); CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO v(a) VALUES (1); END",
        "PRAGMA double_quoted_strings = OFF",
        "PRAGMA double_quoted_strings = ON",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u(b) VALUES (total_changes() || last_insert_rowid()); END",
        "CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO u(b) VALUES (changes()); END",
        "CREATE VIRTUAL TABLE f USING fts5(a, b); INSERT INTO f VALUES ('w', 'x'), ('x', 'w'), ('y', 'z');
         INSERT INTO f(f, rank) VALUES ('rank', 'bm25(#.0, 1.0)')",
        "ANALYZE; INSERT INTO sqlite_stat1 VALUES ('t', 'ta', iif(# % 2, '999 1', '999 999')), ('t', 'tb', '999 30')",
        // These differ only on a later page of the schema, or on an overflow page.
        &format!("{padding} CREATE VIEW v AS SELECT 1"),
        &format!("{padding} CREATE VIEW v AS SELECT 2"),
        &format!("CREATE VIEW v AS SELECT length('{long}') AS a, 1"),
        &format!("CREATE VIEW v AS SELECT length('{long}') AS a, 2"),
    ];
    let mut all = Vec::from(last.map(|last| format!("{T}{U}{INDEXES}{last}")));
    all.push(format!("{U}{T}{INDEXES}{}", last[0]));
    // The same rows in the same order, but for the root pages.
    all.push(format!(
        "{T} INSERT INTO t(b) VALUES ('{long}'); {U}{INDEXES}{}",
        last[0]
    ));
    all
}

const COMMON: [&str; 17] = [
    "INSERT INTO t(a) SELECT changes() FROM json_each('[1, 2]') RETURNING a",
    "SELECT * FROM t",
    "SELECT * FROM u",
    "SELECT * FROM v",
    "SELECT * FROM t WHERE b LIKE ?",
    "SELECT id FROM t WHERE a IN (1, 2) AND b IN ('A1', 'a2', 'a1')",
    "SELECT rank FROM f('w') ORDER BY rank",
    "SELECT total_changes(), last_insert_rowid(), \"text\"",
    "SELECT value FROM t, json_each(json_array(a, ?))",
    "INSERT INTO t(a, b) VALUES (1, ?) RETURNING *",
    "INSERT INTO t(a, b) VALUES (2, ?), (3, printf('%.3000c', 'z'))",
    "INSERT INTO t(id) VALUES (1)",
    "INSERT INTO u(a, b) VALUES (3, ?)",
    "UPDATE t SET b = ? WHERE a = 2",
    "DELETE FROM t WHERE id % 3 = 0",
    "SELECT 1",
    "SELECT missing FROM t",
];
const RARE: [&str; 14] = [
    "PRAGMA case_sensitive_like = 1",
    "PRAGMA case_sensitive_like = 0",
    "PRAGMA foreign_keys = 0",
    "PRAGMA foreign_keys = 1",
    "PRAGMA busy_timeout = 5",
    "PRAGMA integrity_check",
    "SELECT * FROM pragma_data_version",
    "SELECT name FROM pragma_module_list ORDER BY 1",
    "SELECT count(*) FROM dbstat",
    "CREATE TEMP TABLE t(a); SELECT * FROM t",
    "SELECT * FROM temp.sqlite_schema",
    "ALTER TABLE u ADD c DEFAULT 1",
    "ALTER TABLE u ADD c DEFAULT 2",
    "VACUUM",
];

struct Tenant {
    node: Node,
    client: ConnectionState,
}

impl Tenant {
    fn new(home: &TempDir, options: &Options, schema: &str) -> Self {
        let name = home.path().list().unwrap().len().to_string();
        let mut node = Node::open_with(&home.path().join(name), options);
        node.commit(schema);
        let client = ConnectionState::default();
        Self { node, client }
    }

    /// Closes the private connections, so that the next request borrows one or opens a new one.
    fn close_private(&mut self) {
        self.node.owner.disconnect();
        self.node.database.close_idle_readers();
    }

    /// Runs a request in the way that the bits of `how` choose, and describes its whole outcome.
    fn run(&mut self, statements: &[Statement], how: u64) -> String {
        self.close_private();
        let Node {
            database, owner, ..
        } = &mut self.node;
        let mut rows = Rows {
            connection: (how & 1 == 0).then(|| self.client.clone()),
            ..Rows::default()
        };
        let outcome = if how & 2 == 0 {
            format!(
                "{:?}",
                database
                    .read(statements, &soon(), &mut rows)
                    .map(|at| at.seq)
            )
        } else {
            let written = owner.execute(statements, &stamp(), &soon(), &mut rows);
            format!("{:?}", written.map(|it| it.map(|it| it.page_count())))
        };
        if how & 4 == 0 {
            owner.apply_pending(owner.tip().unwrap().seq).unwrap();
        }
        if how < 4 {
            owner.checkpoint(CheckpointMode::Truncate).unwrap();
        }
        self.client = rows.connection.unwrap_or(self.client.clone());
        for output in &mut rows.statements {
            output.statistics.duration = Duration::ZERO;
        }
        format!("{outcome} {:?} {:?}", rows.statements, self.client)
    }
}

fn draw(random: &mut Random) -> Statement {
    let list = if random.below(25) == 0 {
        &RARE[..]
    } else {
        &COMMON
    };
    let sql = list[random.below(list.len() as u64) as usize];
    let text = ["a1", "A1", "a2", "a%", "%"][random.below(5) as usize];
    with(
        sql,
        vec![Value::Text(text.to_owned()); sql.matches('?').count()],
    )
}

#[test]
fn random_statements_get_the_answers_of_a_private_connection() {
    if let Ok(point) = std::env::var(SABOTAGE) {
        fail::cfg(point, "return").unwrap();
    }
    let seed = std::env::var("TIDEMARK_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut random, node, schemas) = (Random(seed), Options::default(), schemas());
    let home = TempDir::new().unwrap();
    let mut tenants = Vec::from_iter((0..3 * schemas.len()).map(|number| {
        let schema = schemas[number / 3].replace('#', &number.to_string());
        [&node, &Options::default()].map(|options| Tenant::new(&home, options, &schema))
    }));
    for step in 0..3000 {
        // Without scans, every tenant would soon count as busy.
        node.budget.begin_scan();
        let (number, how) = (random.below(tenants.len() as u64), random.below(128));
        let statements = Vec::from_iter((0..=random.below(2)).map(|_| draw(&mut random)));
        let [shared, private] = tenants[number as usize]
            .each_mut()
            .map(|it| it.run(&statements, how));
        assert_eq!(
            shared, private,
            "{DIFFERS}: seed {seed}, step {step}, tenant {number}, {statements:?}"
        );
    }
}

#[test]
fn no_table_shows_the_statements_of_a_connection() {
    assert!(
        Node::new()
            .refused("SELECT * FROM sqlite_stmt")
            .starts_with("no such table")
    );
}

#[test]
fn a_sabotaged_pool_is_found() {
    for point in ["sabotage::pool_pages", "sabotage::pool_schema"] {
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test
            .arg("shared_connections::random_statements")
            .env(SABOTAGE, point)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains(DIFFERS), "{point}: {text}");
    }
}

#[test]
fn many_tenants_need_two_connections_until_one_is_busy() {
    let node = Options::default();
    let used = || node.budget.sql_connection_bytes.used();
    let home = TempDir::new().unwrap();
    let mut tenants = Vec::from_iter((0..20).map(|_| Tenant::new(&home, &node, T)));
    tenants[0].node.read("SELECT * FROM t");
    let one = used();
    tenants.reverse();
    for tenant in &mut tenants {
        tenant.close_private();
        tenant.node.commit("INSERT INTO t(a) VALUES (1)");
        tenant.node.owner.release_idle_memory();
        assert_eq!(tenant.node.read("SELECT count(*) FROM t").1.integer(), 1);
    }
    assert_eq!(used(), 2 * one);
    for _ in 0..100 {
        tenants[0]
            .node
            .try_read(&[statement("SELECT * FROM t")])
            .unwrap();
    }
    assert_eq!(used(), 3 * one);

    node.budget.begin_scan();
    let scan = Scan {
        connections: Excess(1000),
        ..node.budget.begin_scan()
    };
    close_idle_connections(scan, &[(tenants[0].node.database.clone(), ())]);
    assert_eq!(used(), 0);
}
