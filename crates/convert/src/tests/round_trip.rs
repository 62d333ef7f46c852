//! Every export format can be imported again.

use std::fs;

use fastrand::Rng;
use tidemark_protocol::convert::{FileFormat, OutputFile};
use tidemark_protocol::{ValueRef, dump};

use super::harness::{Database, import, refuses};
use crate::options::RowOptions;
use crate::script::Script;
use crate::{csv, from_sql, json, sql};

const ALL: &str = "SELECT * FROM t";
const PIECES: [&str; 26] = [
    "a", "Zü", "🌊", " ", "\"", "'", ",", ";", "\t", "|", "\n", "\r", "\r\n", "\0", "\\n", "007",
    "1.10", "1e5", "NULL", "=", "---", "#", "\x1a", "\x0c", "{", "]",
];
const NAMES: [&str; 8] = [
    "id",
    "two  words",
    " pad",
    "a,b",
    "a|b",
    "say \"x\"",
    "2024",
    "größe\n",
];

fn text(random: &mut Rng, pieces_max: usize) -> String {
    (0..random.usize(..=pieces_max))
        .map(|_| random.choice(PIECES).unwrap())
        .collect()
}

fn real(random: &mut Rng) -> f64 {
    let real = match random.u8(..8) {
        0 => random
            .choice([
                f64::INFINITY,
                f64::NEG_INFINITY,
                f64::MAX,
                5e-324,
                4e-7,
                1e16,
                3.0,
            ])
            .unwrap(),
        1 | 2 => f64::from_bits(random.u64(..)),
        _ => format!(
            "{}e-{}",
            random.i64(..) >> random.u8(10..60),
            random.u8(..15)
        )
        .parse()
        .unwrap(),
    };
    if real.is_nan() { 0.0 } else { real }
}

/// Returns a random SQL literal of the type `kind`.
fn value(random: &mut Rng, kind: &str) -> String {
    let text = text(random, 4);
    let value = match kind {
        _ if random.u8(..4) == 0 => ValueRef::Null,
        "INTEGER" => ValueRef::Integer(random.i64(..) >> random.u8(..64)),
        "REAL" | "NUMERIC" => ValueRef::Real(real(random)),
        "BLOB" => ValueRef::Blob(text.as_bytes()),
        _ => ValueRef::Text(text.as_bytes()),
    };
    let mut sql = Vec::new();
    dump::write_value_for(&mut sql, value, |_| None);
    String::from_utf8(sql).unwrap()
}

/// Returns the file and the notes.
fn export(database: &mut Database, format: FileFormat, escape_formulas: bool) -> (Vec<u8>, String) {
    let folder = tempfile::tempdir().unwrap();
    let sql = folder.path().join("sql");
    fs::write(&sql, database.dump()).unwrap();
    let output = OutputFile {
        format,
        tables: Vec::new(),
        escape_formulas,
    };
    let (file, notes) = from_sql(&sql, &output, folder.path(), usize::MAX).unwrap();
    (fs::read(file).unwrap(), notes.concat())
}

#[test]
fn random_tables_come_back_from_every_format() {
    use FileFormat::{Csv, Json, Jsonl, Sql, Sqlite, Tsv};

    // The last seed has a row whose only value is a form feed.
    for seed in (0..30).chain([676]) {
        let random = &mut Rng::with_seed(seed);
        let kinds = [
            "INTEGER",
            "REAL",
            "NUMERIC",
            "BLOB",
            "TEXT",
            "TEXT DEFAULT 'x'",
        ];
        let kinds: Vec<_> = (0..random.usize(1..5))
            .map(|_| random.choice(kinds).unwrap())
            .collect();
        let mut names = NAMES.map(dump::quoted);
        random.shuffle(&mut names);
        let mut columns: Vec<_> = names
            .iter()
            .zip(&kinds)
            .map(|(name, kind)| format!("{name} {kind}"))
            .collect();
        if random.u8(..3) == 0 {
            columns.insert(1, format!("size AS (length({}))", names[0]));
        }
        let columns = columns.join(",");
        let mut sql = format!("CREATE TABLE t({columns});");
        let count = random.usize(..12);
        for _ in 0..count {
            let values: Vec<_> = kinds.iter().map(|kind| value(random, kind)).collect();
            sql += &format!("INSERT INTO t VALUES({});", values.join(","));
        }
        let mut original = Database::new(&sql).unwrap();
        for format in [Sql, Sqlite, Csv, Tsv, Json, Jsonl] {
            let (file, _) = export(&mut original, format, false);
            // JSON values carry their types, so the table need not exist.
            let table = match format {
                Sql | Sqlite => "",
                Json if count > 0 => "",
                Csv | Tsv | Json | Jsonl => &columns,
            };
            let copy = import(&format!("t.{}", format.file_extension()), table, &file);
            let (mut copy, notes) =
                copy.unwrap_or_else(|error| panic!("seed {seed}, {format:?}: {error:#}"));
            assert_eq!(
                copy.query(ALL),
                original.query(ALL),
                "seed {seed}, {format:?}: {notes}"
            );
        }
    }
}

#[test]
fn texts_in_numeric_columns_come_back() {
    let texts = ["n/a", "NULL", "true", "t", "inf", "12 kg", "no, never", ""];
    for (kind, text) in ["INT", "REAL", "DECIMAL", "BOOLEAN"]
        .into_iter()
        .flat_map(|kind| texts.map(|text| (kind, text)))
    {
        for (columns, rows) in [
            (format!("n {kind}"), format!("('{text}'),(2)")),
            (format!("n {kind}, m TEXT"), format!("('{text}','a')")),
        ] {
            let sql = format!("CREATE TABLE t({columns}); INSERT INTO t VALUES{rows};");
            let mut original = Database::new(&sql).unwrap();
            for format in [FileFormat::Csv, FileFormat::Tsv] {
                let (file, _) = export(&mut original, format, false);
                let copy = import(&format!("t.{}", format.file_extension()), &columns, &file);
                let (mut copy, notes) = copy.unwrap_or_else(|error| panic!("{sql} {error:#}"));
                assert_eq!(copy.query(ALL), original.query(ALL), "{sql} {notes}");
            }
        }
    }
    // A new table gets the text without its quotes.
    let (mut copy, _) = import("t.tsv", "", b"n\tm\n\"n/a\"\ta\n2\tb\n").unwrap();
    assert!(copy.query(ALL).starts_with(r#"{"n":"n/a","#));
}

#[test]
fn one_column_comes_back_exactly_without_its_table() {
    for seed in 0..150 {
        let random = &mut Rng::with_seed(seed);
        let name = random.choice(["v", "my v", "a|b", "a;b", "a = b"]).unwrap();
        let mut values: Vec<_> = (0..random.usize(..6))
            .map(|_| value(random, "TEXT"))
            .collect();
        let lists = [
            "'a|b'", "'1|2'", "'a;b'", "'a\tb'", "'--'", "'c = d'", "''", "NULL",
        ];
        let list = random.choice(lists).unwrap();
        values.extend(vec![list.to_owned(); random.usize(..4)]);
        // CSV has no types, so a column of numbers alone would get a numeric one.
        values.push("'x|y'".to_owned());
        random.shuffle(&mut values);
        let (name, values) = (dump::quoted(name), values.join("),("));
        let sql = format!("CREATE TABLE t({name} TEXT); INSERT INTO t VALUES({values});");
        let mut original = Database::new(&sql).unwrap();
        let format = random.choice([FileFormat::Csv, FileFormat::Tsv]).unwrap();
        let (file, _) = export(&mut original, format, false);
        let copy = import(&format!("t.{}", format.file_extension()), "", &file);
        let (mut copy, notes) = copy.unwrap_or_else(|error| panic!("seed {seed}: {error:#}"));
        assert_eq!(copy.query(ALL), original.query(ALL), "seed {seed}: {notes}");
    }
}

#[test]
fn an_export_is_refused_without_its_last_lines() {
    let sql = "CREATE TABLE t(a); INSERT INTO t VALUES(1),(2); CREATE INDEX i ON t(a);";
    let dump = Database::new(sql).unwrap().dump();
    let lines: Vec<_> = dump.split_inclusive(|byte| *byte == b'\n').collect();
    for count in 2..lines.len() {
        refuses(
            "t.sql",
            "",
            lines[..count].concat(),
            "the export is cut off",
        );
    }
}

/// SQLite reads about one decimal number in thousands as a neighbour of the nearest double.
#[test]
fn every_double_comes_back_in_a_new_table() {
    let random = &mut Rng::with_seed(1);
    let values: Vec<_> = (0..10_000).map(|_| value(random, "REAL")).collect();
    let sql = format!(
        "CREATE TABLE t(v REAL); INSERT INTO t VALUES({});",
        values.join("),(")
    );
    let mut original = Database::new(&sql).unwrap();
    let (file, _) = export(&mut original, FileFormat::Csv, false);
    let (mut copy, _) = import("t.csv --empty-rows keep", "", &file).unwrap();
    let (copy, original) = (copy.query(ALL), original.query(ALL));
    assert_eq!(
        copy.lines()
            .zip(original.lines())
            .find(|(one, other)| one != other),
        None
    );
    assert_eq!(copy.len(), original.len());
}

#[test]
fn any_text_gives_rows_or_an_error_with_its_place() {
    for seed in 0..2000 {
        let text = text(&mut Rng::with_seed(seed), 30);
        let script = &mut Script::new().unwrap();
        if let Err(error) = sql::write(script, &text) {
            assert!(
                error.to_string().contains("carriage return"),
                "seed {seed}: {error}"
            );
        }
        let outcomes = [
            csv::write(script, (&text, b','), "t", None, &RowOptions::default()),
            json::write(script, &text, "t", None, false),
        ];
        for error in outcomes.into_iter().filter_map(Result::err) {
            let error = format!("{error:#}");
            assert!(
                error.contains("line ") || error.contains("the file"),
                "seed {seed}: {error}"
            );
        }
    }
}

#[test]
fn formulas_are_reported_and_escaped_on_request() {
    let sql =
        "CREATE TABLE t(\"@v\"); INSERT INTO t VALUES('=1+1'),(' -A1'),('-5'),(-5),('-'),('a=b');";
    let mut database = Database::new(sql).unwrap();
    let (plain, note) = export(&mut database, FileFormat::Csv, false);
    assert_eq!(plain, b"@v\n=1+1\n\" -A1\"\n-5\n-5\n-\na=b\n");
    assert!(note.contains("3 cells: --escape-formulas"), "{note}");
    let (safe, _) = export(&mut database, FileFormat::Csv, true);
    assert_eq!(safe, b"'@v\n'=1+1\n' -A1\n-5\n-5\n-\na=b\n");
    assert_eq!(export(&mut database, FileFormat::Json, true).1, "");
}

#[test]
fn text_that_is_not_utf8_is_not_exported_as_another() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sql");
    let sql = "CREATE TABLE t(v); INSERT INTO t VALUES('a'),(CAST(x'e9' AS TEXT));";
    fs::write(&path, sql).unwrap();
    for format in [FileFormat::Csv, FileFormat::Json] {
        let output = OutputFile {
            format,
            tables: Vec::new(),
            escape_formulas: false,
        };
        let work = tempfile::tempdir().unwrap();
        let error = from_sql(&path, &output, work.path(), usize::MAX).unwrap_err();
        assert!(error.to_string().starts_with("row 2 has a text"), "{error}");
    }
}
