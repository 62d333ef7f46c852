//! Programs that use every function, PRAGMA and module. The lists come from libSQL, so a new version extends them.

use anyhow::bail;
use fastrand::Rng;

use super::expression::one;
use crate::oracle::Oracle;
use crate::program::{Statement, Step, Value, literal};

const TABLES: [&str; 4] = [
    "CREATE TABLE parent (id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
    "CREATE TABLE t (a INTEGER REFERENCES parent, b TEXT, c AS (a + 1))",
    "CREATE INDEX t_by_b ON t (b DESC, a)",
    "INSERT INTO t (b) VALUES ('one'), ('2'), (NULL), ('[4.5]')",
];

/// Arguments by subject. A call takes most of its arguments from the subject of its function.
const NUMBERS: &[&str] = &[
    "0", "1", "2", "3", "-1", "0.5", "-2.25", "100", "1e300", "'7'",
];
const TEXTS: &[&str] = &[
    "'a'",
    "'Abc abc'",
    "' ä%_ '",
    "''",
    "'%d %s'",
    "'41'",
    "x'4142'",
    "2",
    "NULL",
];
const TIMES: &[&str] = &[
    "'2024-02-29 12:34:56.789'",
    "'+1 year'",
    "'start of month'",
    "'%Y %j %s'",
    "2460000.5",
];
const JSON: &[&str] = &[
    "'{\"a\":[1,2.5,null],\"b\":\"x\"}'",
    "'$.a'",
    "'$.a[#-1]'",
    "'[1,{}]'",
    "'$'",
    "7",
];
/// Four numbers each: libSQL leaves the padding of other sizes uninitialised.
const VECTORS: &[&str] = &[
    "'[1,2,3,4]'",
    "'[0.5,-4,8,0]'",
    "vector64('[3,1,2,9]')",
    "vector32('[1,0,1,0]')",
];

/// Functions whose result changes from call to call. Only its type is compared.
const VOLATILE: [&str; 6] = [
    "random",
    "randomblob",
    "current_date",
    "current_time",
    "current_timestamp",
    "fts5_locale",
];
const OF_TIME: [&str; 7] = [
    "date",
    "time",
    "datetime",
    "julianday",
    "unixepoch",
    "strftime",
    "timediff",
];

/// Calls each function, for each number of arguments that it takes.
pub(super) fn functions(rng: &mut Rng) -> anyhow::Result<Vec<Step>> {
    let mut steps = TABLES.map(Step::one).to_vec();
    let list = "SELECT DISTINCT name, type, narg FROM pragma_function_list ORDER BY 1, 2, 3";
    for row in Oracle::new()?.rows(list)? {
        let [Value::Text(name), Value::Text(kind), Value::Integer(count)] = &row[..] else {
            bail!("function_list has the row {row:?}");
        };
        let count = usize::try_from(*count).unwrap_or_else(|_| rng.usize(1..4));
        let is_of_time = OF_TIME.contains(&name.as_str());
        let subject = match name {
            _ if is_of_time => TIMES,
            _ if name.contains("json") || name.starts_with("->") => JSON,
            _ if name.contains("vector") => VECTORS,
            _ => [NUMBERS, TEXTS][rng.usize(..2)],
        };
        let mut arguments: Vec<_> = (0..count)
            .map(|_| {
                let pool = [subject, subject, subject, subject, NUMBERS, TEXTS][rng.usize(..6)];
                one(rng, pool)
            })
            .collect();
        if kind != "s" && count > 0 && rng.bool() {
            arguments[0] = "b";
        }
        let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let call = match is_word && !name.starts_with("current_") {
            true => format!("{name}({})", arguments.join(", ")),
            false => format!("\"{name}\"({})", arguments.join(", ")),
        };
        let reads_clock = name == "strftime" && count == 1;
        steps.push(Step::one(match kind.as_str() {
            _ if reads_clock || VOLATILE.contains(&name.as_str()) => {
                format!("SELECT typeof({call})")
            }
            "s" => format!("SELECT {call}"),
            "w" => format!("SELECT {call} OVER (ORDER BY rowid) FROM t"),
            _ => format!("SELECT {call} FROM t"),
        }));
    }
    Ok(steps)
}

/// Reads each PRAGMA, also as a table. If it is a setting, sets it, reads it back and restores it.
pub(super) fn pragmas() -> anyhow::Result<Vec<Step>> {
    let mut sql = TABLES.map(str::to_owned).to_vec();
    let oracle = Oracle::new()?;
    for name in oracle.texts("SELECT name FROM pragma_pragma_list ORDER BY name")? {
        let argument = match name.as_str() {
            "table_info" | "table_xinfo" | "table_list" | "index_list" | "foreign_key_list"
            | "foreign_key_check" | "integrity_check" | "quick_check" => "('t')",
            "index_info" | "index_xinfo" => "('t_by_b')",
            _ => "",
        };
        let read = format!("PRAGMA {name}{argument}");
        sql.push(read.clone());
        sql.push(format!("SELECT * FROM pragma_{name}{argument}"));
        if let Some(value) = setting(&name).filter(|_| argument.is_empty()) {
            let rows = oracle.rows(&read)?;
            let before = rows.first().map_or("0".to_owned(), |row| literal(&row[0]));
            sql.extend([format!("{read} = {value}"), read.clone()]);
            if before != value {
                sql.push(format!("{read} = {before}"));
            }
        }
    }
    Ok(sql.into_iter().map(Step::one).collect())
}

/// Returns a value to set a PRAGMA to, unless it is no setting.
fn setting(name: &str) -> Option<&'static str> {
    Some(match name {
        "collation_list" | "compile_options" | "data_version" | "database_list"
        | "freelist_count" | "function_list" | "incremental_vacuum" | "module_list"
        | "optimize" | "page_count" | "pragma_list" | "shrink_memory" | "wal_checkpoint" => {
            return None;
        }
        // These hold for the whole process, and so for the oracles of other programs.
        "hard_heap_limit" | "soft_heap_limit" => "0",
        "temp_store_directory" => "''",
        // The oracle's other client needs these as they are.
        "journal_mode" => "'wal'",
        "locking_mode" => "'normal'",
        // libSQL does not let these change in a transaction. A script sets them to other values.
        "synchronous" => "2",
        "temp_store" => "0",
        "encoding" => "'UTF-8'",
        "page_size" => "4096",
        "automatic_index" | "foreign_keys" | "short_column_names" | "trusted_schema" => "0",
        "analysis_limit" | "application_id" | "busy_timeout" | "cache_size"
        | "default_cache_size" | "journal_size_limit" | "max_page_count" | "mmap_size"
        | "schema_version" | "user_version" | "wal_autocheckpoint" => "54321",
        _ => "1",
    })
}

/// Reads each module as a table. Then makes a virtual table of it, uses that and drops it.
pub(super) fn modules() -> anyhow::Result<Vec<Step>> {
    let mut steps = TABLES.map(Step::one).to_vec();
    steps.push(Step::one("CREATE VIRTUAL TABLE words USING fts5(body)"));
    steps.push(Step::one("INSERT INTO words VALUES ('the tide is high')"));
    let list = "SELECT name FROM pragma_module_list WHERE name NOT GLOB 'pragma_*' ORDER BY name";
    for name in Oracle::new()?.texts(list)? {
        let (arguments, takes_rows) = match name.as_str() {
            "fts3" | "fts4" | "fts5" | "rtree" | "rtree_i32" => ("(id, low, high)", true),
            "fts5vocab" => ("(words, row)", false),
            "fts4aux" => ("(words)", false),
            _ => ("", false),
        };
        let create = format!("CREATE VIRTUAL TABLE made USING {name}{arguments}");
        let mut sql = vec![create.as_str()];
        sql.extend(takes_rows.then_some("INSERT INTO made VALUES (1, 2, 3)"));
        sql.extend(["SELECT * FROM made", "DROP TABLE made"]);
        steps.push(Step::one(format!("SELECT count(*) > 0 FROM {name}")));
        steps.push(Step::Own(sql.into_iter().map(Statement::new).collect()));
    }
    // A table that could not be made must not appear when the other client changes the schema.
    let other = |sql| Step::Other(vec![Statement::new(sql)]);
    steps.extend([
        other("CREATE INDEX IF NOT EXISTS others_by_both ON others (note, id)"),
        Step::one("CREATE VIRTUAL TABLE failed USING fts5(body, unknown = 1)"),
        other("DROP INDEX IF EXISTS others_by_both"),
        Step::one("CREATE TABLE failed (body)"),
    ]);
    Ok(steps)
}
