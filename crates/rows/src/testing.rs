//! Random SQL with every case that is hard for a decoder, for the tests of this crate and of others.

use fastrand::Rng;

/// Every table has the columns `k`, `v` and `r`, so that most statements fit any table.
const DEFINITIONS: [&str; 14] = [
    "(k INTEGER PRIMARY KEY, v, r REAL)",
    "(v TEXT, r DOUBLE, k INTEGER PRIMARY KEY AUTOINCREMENT, x)",
    "(k INTEGER PRIMARY KEY DESC, v, r FLOAT)",
    "(k INTEGER, v, r 'FLOATING POINT', PRIMARY KEY(k DESC))",
    "(k, v, r)",
    "(x DEFAULT 1, k, v BLOB, r REAL, rowid DEFAULT 'mine')",
    "(k TEXT PRIMARY KEY, v, r REAL)",
    "(v, r REAL, k TEXT COLLATE NOCASE, PRIMARY KEY(k, r))",
    "(k PRIMARY KEY, v, r REAL) WITHOUT ROWID",
    "(v, r REAL, x, k TEXT COLLATE NOCASE, PRIMARY KEY(k DESC)) WITHOUT ROWID",
    "(r, g AS (length(v)), v UNIQUE, k, PRIMARY KEY(v, k, k COLLATE RTRIM)) WITHOUT ROWID",
    "(g AS (r + 1), k INTEGER PRIMARY KEY, s REAL AS (length(v)) STORED, v, r)",
    "(k INT PRIMARY KEY, v ANY, r REAL) STRICT",
    "(v, r, k INTEGER PRIMARY KEY) WITHOUT ROWID",
];

const ADDED_COLUMNS: [&str; 12] = [
    "TEXT",
    "REAL DEFAULT 3",
    "TEXT DEFAULT 1.50",
    "INTEGER NOT NULL DEFAULT '7'",
    "ANY DEFAULT '8'",
    "DEFAULT word",
    "BLOB DEFAULT x'00ff'",
    "NUMERIC DEFAULT -2.0",
    "DEFAULT (CAST('5' AS REAL))",
    "TEXT DEFAULT TRUE",
    "DEFAULT 'it''s'",
    "AS (k || 'x')",
];

/// Each virtual table's name, definition and INSERT clause. Only the first two have their rows in a change stream.
const VIRTUAL_TABLES: [(&str, &str, &str); 4] = [
    (
        "search",
        "fts5(title, body UNINDEXED)",
        "(rowid, title, body) SELECT i, 'tide ' || n, n",
    ),
    (
        "localized",
        "fts5(title, locale=1)",
        "(rowid, title) SELECT i, fts5_locale('en', 'mark ' || n)",
    ),
    (
        "opaque_search",
        "fts5(title, content='', contentless_delete=1)",
        "(rowid, title) SELECT i, 'tide ' || n",
    ),
    (
        "opaque_boxes",
        "rtree(id, low, high)",
        " SELECT i, n, n + 2",
    ),
];

/// Makes transactions for the tables `t0` to `t4`, `search`, `localized`, `vectors`, and some whose names begin with `old` or `opaque`.
///
/// It does not track the database's state, so a test may restore between transactions. Some transactions fail with a SQL error, and
/// some write nothing. The database stays within a few megabytes. One table has a column called `rowid`, so select `_rowid_`.
#[derive(Clone, Debug)]
pub struct Generator(Rng);

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self(Rng::with_seed(seed))
    }

    /// Returns one or more statements, to be run as one request.
    pub fn transaction(&mut self) -> String {
        if self.0.u8(..60) == 0 {
            return "VACUUM".to_owned();
        }
        let steps = (0..self.pick(&[1, 1, 2, 3])).map(|_| match self.0.u8(..20) {
            0 | 1 => self.change_virtual_table(),
            2..=6 => self.on_table(Self::change_table),
            _ => self.on_table(Self::change_rows),
        });
        steps.collect::<Vec<_>>().join(";\n")
    }

    fn on_table(&mut self, change: fn(&mut Self, &str) -> String) -> String {
        let (table, definition) = (self.table(), self.pick(&DEFINITIONS));
        format!(
            "CREATE TABLE IF NOT EXISTS {table}{definition};\n{}",
            change(self, &table)
        )
    }

    fn change_rows(&mut self, table: &str) -> String {
        let (some, number) = (self.condition("k"), self.0.u8(..10));
        let update = |set: &str| format!("UPDATE OR IGNORE {table} SET {set} WHERE {some}");
        match self.0.u8(..20) {
            0 => format!("DELETE FROM {table}"),
            1 | 2 => format!("DELETE FROM {table} WHERE {some}"),
            // The length stays, so SQLite writes only the last overflow page.
            3..=5 => format!(
                "UPDATE OR IGNORE {table} SET v = substr(v, 1, length(v) - 1) || {number} WHERE typeof(v) = 'text' AND length(v) > 2000"
            ),
            6 => update(&format!("r = {number}")),
            7 => update(self.pick(&[
                "k = k + 50",
                "k = upper(k)",
                "v = v",
                "v = NULL",
                "r = r * -1",
            ])),
            8 => update(&format!("v = printf('%.*c', {number} * 40, 'u')")),
            9 => format!(
                "REPLACE INTO {table}(k, v, r) SELECT k, v, r FROM {table} WHERE {some} LIMIT 20"
            ),
            _ => self.insert(table),
        }
    }

    fn insert(&mut self, table: &str) -> String {
        let key = self.pick(&[
            "i",
            "i",
            "i",
            "i",
            "i",
            "i",
            "-i << 40",
            "iif(i % 3, i, NULL)",
            "i || 'a'",
        ]);
        let (count_max, value) = self.pick(&[
            (120, "n"),
            (20, "(n - 300) << (i % 55)"),
            (20, "iif(i % 2, n / 4.0, 'é\"' || char(10, 128512))"),
            (60, "printf('%.*c', n, 'a')"),
            // The next two values have lengths near the thresholds at which cells overflow.
            (30, "printf('%.*c', 980 + n % 30, 'b')"),
            (6, "printf('%.*c', 4040 + n % 30, 'c')"),
            (4, "printf('%.*c', 5000 + n * 20, 'd')"),
            (3, "zeroblob(n * 30)"),
        ]);
        let (series, real) = (
            self.series(count_max),
            self.pick(&["i % 3", "i % 3", "n / 2.0"]),
        );
        format!("{series} REPLACE INTO {table}(k, v, r) SELECT {key}, {value}, {real} FROM series")
    }

    fn change_table(&mut self, table: &str) -> String {
        let [column, other] = self.pick(&[["x", "y"], ["x", "z"], ["y", "x"], ["z", "x"]]);
        let alter = format!("ALTER TABLE {table}");
        match self.0.u8(..14) {
            0 => format!("DROP TABLE {table}"),
            1 => format!("DROP TABLE IF EXISTS old_{other}; {alter} RENAME TO old_{column}"),
            2 => format!(
                "DROP TABLE IF EXISTS {0}; {alter} RENAME TO {0}",
                self.table()
            ),
            3 => format!(
                "{alter} RENAME TO spare; ALTER TABLE {0} RENAME TO {table}; ALTER TABLE spare RENAME TO {0}",
                self.table()
            ),
            4 => format!(
                "CREATE TABLE spare{}; INSERT OR IGNORE INTO spare(k, v, r) SELECT k, v, r FROM {table}; \
                 DROP TABLE {table}; ALTER TABLE spare RENAME TO {table}",
                self.pick(&DEFINITIONS)
            ),
            5 | 6 => format!("{alter} DROP COLUMN {column}"),
            7 => format!("{alter} RENAME COLUMN {column} TO {other}"),
            8 => format!(
                "{alter} ALTER COLUMN {column} TO {column} {}",
                self.pick(&ADDED_COLUMNS[..3])
            ),
            9 => format!(
                "DROP INDEX IF EXISTS by_{column}; CREATE INDEX by_{column} ON {table}(r, v); ANALYZE"
            ),
            // Long view definitions give `sqlite_schema` overflow pages and interior pages.
            10 => format!(
                "DROP VIEW IF EXISTS {column}; CREATE VIEW {column} AS SELECT '{}'",
                "s".repeat(self.0.usize(..6000))
            ),
            _ => format!("{alter} ADD COLUMN {column} {}", self.pick(&ADDED_COLUMNS)),
        }
    }

    fn change_virtual_table(&mut self) -> String {
        let (table, module, insert) = self.pick(&VIRTUAL_TABLES);
        let change = match self.0.u8(..10) {
            0 => format!("DROP TABLE {table}"),
            1 | 2 => format!("DELETE FROM {table} WHERE {}", self.condition("rowid")),
            3 => format!(
                "CREATE TABLE IF NOT EXISTS vectors(e F32_BLOB(2)); \
                 CREATE INDEX IF NOT EXISTS nearest ON vectors(libsql_vector_idx(e)); \
                 DELETE FROM vectors WHERE rowid > 0; INSERT INTO vectors VALUES (vector('[1, {}]'))",
                self.0.u8(..)
            ),
            _ => format!(
                "{} REPLACE INTO {table}{insert} FROM series",
                self.series(30)
            ),
        };
        format!("CREATE VIRTUAL TABLE IF NOT EXISTS {table} USING {module};\n{change}")
    }

    /// Defines rows with ascending numbers `i` and scattered numbers `n`.
    fn series(&mut self, count_max: u32) -> String {
        let (first, n, count) = (
            self.0.u32(..100),
            self.0.u32(..601),
            self.0.u32(1..=count_max),
        );
        format!(
            "WITH series(i, n) AS (SELECT {first}, {n} UNION ALL SELECT i + 1, (n * 7 + 1) % 601 FROM series LIMIT {count})"
        )
    }

    fn condition(&mut self, column: &str) -> String {
        let number = self.0.u32(..120);
        match self.0.bool() {
            true => format!(
                "{column} + 0 BETWEEN {number} AND {}",
                number + self.pick(&[0, 5, 60])
            ),
            false => format!("{column} % {} = 0", 1 + number % 9),
        }
    }

    fn table(&mut self) -> String {
        format!("t{}", self.0.u8(..5))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.usize(..choices.len())]
    }
}
