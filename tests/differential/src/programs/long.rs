//! Programs that repeat a text with new parameters, and programs on large tables.

use fastrand::Rng;

use crate::program::{Statement, Step, Value};

/// How often each statement is repeated. This exceeds the engine's limit of 500 tables for one statement.
const REPEATS: usize = 520;
/// The texts that a repeated program has besides the first one.
const MORE_TEXTS: usize = 2;
const LONG_REPEATS: usize = 50_000;
/// Statements that are sent alone before the batches begin.
const ALONE: usize = 20;
const BATCH: usize = 500;
const LARGE_ROWS: usize = 100_000;

const SCHEMA: [&str; 11] = [
    "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, n REAL, doc TEXT DEFAULT '{}')",
    "CREATE INDEX items_by_name ON items (name COLLATE NOCASE)",
    "CREATE TABLE parts (item REFERENCES items ON DELETE CASCADE, n)",
    "CREATE INDEX parts_by_item ON parts (item)",
    "CREATE TABLE tally (name TEXT PRIMARY KEY, n) WITHOUT ROWID",
    "CREATE TRIGGER counted AFTER DELETE ON items BEGIN \
     INSERT INTO tally VALUES ('deleted', 1) ON CONFLICT DO UPDATE SET n = n + 1; END",
    "WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 500) \
     INSERT INTO items (id, name, n) SELECT i, 'w' || (i * 7 % 1000), i / 8.0 FROM s",
    "INSERT INTO parts SELECT id, n FROM items WHERE id % 3 = 0",
    "CREATE VIRTUAL TABLE texts USING fts5(body)",
    "INSERT INTO texts SELECT name || ' and w' || id FROM items",
    "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)",
];

/// Texts with two parameters: a word such as `w123`, or a pattern where LIKE or GLOB takes it, and a number below 1,000.
/// SQLite compiles several of them again for each new value.
const TEXTS: [&str; 14] = [
    "DELETE FROM items WHERE name LIKE ?1 AND id > ?2",
    "UPDATE items SET n = n + ?2 WHERE name GLOB ?1",
    "SELECT count(*), total(n), max(id) FROM items WHERE name LIKE ?1 AND n < ?2",
    "INSERT INTO items (name, n) VALUES (?1, ?2) RETURNING id, last_insert_rowid() > 0",
    "INSERT INTO tally VALUES (?1, ?2) ON CONFLICT DO UPDATE SET n = n + excluded.n RETURNING n",
    "REPLACE INTO items (name, id) VALUES (?1, ?2)",
    "UPDATE items SET doc = json_set(doc, '$.word', ?1) WHERE id = ?2 RETURNING doc ->> 'word'",
    "SELECT id, sum(n) OVER (ORDER BY id) FROM items WHERE name LIKE ?1 AND id > ?2 LIMIT 2",
    "INSERT INTO texts VALUES (?1 || ' number ' || ?2)",
    "SELECT highlight(texts, 0, '[', ']'), bm25(texts) FROM texts(?1) WHERE rowid > ?2 ORDER BY rank",
    "UPDATE texts SET body = ?1 WHERE rowid = ?2",
    "INSERT INTO boxes (low, high) VALUES (?2, ?2 + length(?1))",
    "WITH found AS (SELECT id FROM items WHERE name LIKE ?1 COLLATE NOCASE) SELECT count(*) + ?2 FROM found",
    "INSERT INTO parts SELECT id, ?2 FROM items WHERE name LIKE ?1 LIMIT 1",
];

/// Repeats the first text, some others, and one piece of work that is too slow for a long program.
pub(super) fn repeated(rng: &mut Rng) -> Vec<Step> {
    let mut steps = SCHEMA.map(Step::one).to_vec();
    let more = rng.choose_multiple(TEXTS[1..].iter().copied(), MORE_TEXTS);
    for text in [TEXTS[0]].into_iter().chain(more) {
        steps.extend(repeat(rng, text, REPEATS));
    }
    steps.extend(if rng.bool() {
        schema_changes()
    } else {
        vectors(rng)
    });
    steps
}

/// Repeats one text 50,000 times.
pub(super) fn long(rng: &mut Rng) -> Vec<Step> {
    let text = TEXTS[rng.usize(..TEXTS.len())];
    [
        SCHEMA.map(Step::one).to_vec(),
        repeat(rng, text, LONG_REPEATS),
    ]
    .concat()
}

fn repeat(rng: &mut Rng, text: &str, times: usize) -> Vec<Step> {
    let wildcard = match text {
        _ if text.contains("LIKE") => "%",
        _ if text.contains("GLOB") => "*",
        _ => "",
    };
    let statement = |_| {
        let word = Value::Text(format!("w{}{wildcard}", rng.u32(100..1000)));
        Statement::with(text, vec![word, Value::Integer(rng.i64(1..1000))])
    };
    in_steps(&(0..times).map(statement).collect::<Vec<_>>())
}

fn in_steps(statements: &[Statement]) -> Vec<Step> {
    let (alone, batched) = statements.split_at(ALONE);
    let steps = alone.chunks(1).chain(batched.chunks(BATCH));
    steps.map(|step| Step::Own(step.to_vec())).collect()
}

/// Makes and drops the same table again and again, as the test suite of an application does.
fn schema_changes() -> Vec<Step> {
    let cycle = [
        "CREATE TABLE scratch (id INTEGER PRIMARY KEY, a UNIQUE)",
        "INSERT INTO scratch (a) VALUES (1), (2) RETURNING *",
        "DROP TABLE scratch",
    ];
    let statements = cycle.into_iter().cycle().take(cycle.len() * REPEATS);
    in_steps(&statements.map(Statement::new).collect::<Vec<_>>())
}

/// Fills a vector index and searches it. A search starts at a random row, so only the number of hits is certain.
fn vectors(rng: &mut Rng) -> Vec<Step> {
    let mut with_vector = |text: &str| {
        let numbers = [(); 3].map(|()| rng.i32(1..100_000));
        Statement::with(text, vec![Value::Text(format!("{numbers:?}"))])
    };
    let insert = "INSERT INTO points (v) VALUES (vector32(?1))";
    let search = "SELECT count(*) FROM vector_top_k('points_index', ?1, 3)";
    let mut statements: Vec<_> = (0..REPEATS).map(|_| with_vector(insert)).collect();
    statements.extend((0..ALONE).map(|_| with_vector(search)));
    let mut steps = vec![
        Step::one("CREATE TABLE points (id INTEGER PRIMARY KEY, v F32_BLOB(3))"),
        Step::one(
            "CREATE INDEX points_index ON points (libsql_vector_idx(v, 'metric=l2', 'insert_l=10', 'alpha=1000'))",
        ),
    ];
    steps.extend(in_steps(&statements));
    steps
}

/// Fills, indexes, searches, changes and reads a table of 100,000 rows.
pub(super) fn large(rng: &mut Rng) -> Vec<Step> {
    let (factor, groups, part) = (rng.u32(3..9000), rng.u32(50..500), rng.u32(5..12));
    let sql = [
        "CREATE TABLE big (id INTEGER PRIMARY KEY, kind INT, body TEXT)".to_owned(),
        format!(
            "INSERT INTO big WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {LARGE_ROWS}) \
             SELECT i, i * {factor} % {groups}, format('row %x', i * {factor}) FROM s"
        ),
        "CREATE INDEX big_by_kind ON big (kind, body)".to_owned(),
        "SELECT kind, count(*), avg(id), max(body) FROM big GROUP BY kind".to_owned(),
        "SELECT body FROM big ORDER BY body DESC".to_owned(),
        "SELECT sum(r * id) FROM (SELECT id, rank() OVER (PARTITION BY kind ORDER BY body) AS r FROM big)".to_owned(),
        format!("UPDATE big SET body = upper(body) WHERE id % {part} = 0 RETURNING id"),
        "INSERT INTO big SELECT id + 1, kind, body FROM big WHERE id % 100 = 0 ON CONFLICT DO UPDATE SET kind = -kind".to_owned(),
        "UPDATE big SET id = id + 1".to_owned(),
        "CREATE VIRTUAL TABLE search USING fts5(body, content = big, content_rowid = id)".to_owned(),
        "INSERT INTO search (search) VALUES ('rebuild')".to_owned(),
        "SELECT count(*), sum(rowid) FROM search('row AND 1*')".to_owned(),
        "DROP TABLE search".to_owned(),
        "ALTER TABLE big ALTER COLUMN kind TO kind INT DEFAULT 0".to_owned(),
        format!("DELETE FROM big WHERE id % {part} = 1"),
        "ANALYZE big".to_owned(),
        "VACUUM".to_owned(),
        "SELECT count(*) FROM big AS a JOIN big AS b ON b.id = a.kind".to_owned(),
    ];
    sql.map(Step::one).to_vec()
}
