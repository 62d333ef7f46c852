//! Tests the conversion of real-world files to SQL.
#![allow(clippy::unwrap_used)]

mod files;
mod harness;
mod round_trip;

use std::fs;

use super::options::RowOptions;
use super::script::{Script, ScriptFile};
use super::table::{Affinity, Column, Table};
use super::{csv, encoding, json};

fn written(
    write: impl FnOnce(&mut Script) -> anyhow::Result<u64>,
) -> Result<(String, ScriptFile), String> {
    let mut script = Script::new().unwrap();
    write(&mut script).map_err(|error| format!("{error:#}"))?;
    let script = script.finish().unwrap();
    Ok((fs::read_to_string(script.file.path()).unwrap(), script))
}

fn from_csv(text: &str, known: Option<&Table>, shape: &RowOptions) -> Result<String, String> {
    written(|script| csv::write(script, (text, b','), "t", known, shape)).map(|(sql, _)| sql)
}

fn from_json(text: &str) -> Result<String, String> {
    written(|script| json::write(script, text, "t", None, false)).map(|(sql, _)| sql)
}

fn column(name: &str, affinity: Affinity) -> Column {
    Column::new(name.to_owned(), affinity)
}

#[test]
fn one_table_is_the_same_with_each_separator_and_line_end() {
    let want = "CREATE TABLE \"t\" (\"id\" INTEGER, \"town, and \"\"land\"\"\" TEXT, \"price\" REAL);\n\
         INSERT INTO \"t\" (\"id\",\"town, and \"\"land\"\"\",\"price\") VALUES(1,'O''Hara',2.5);\n\
         INSERT INTO \"t\" (\"id\",\"town, and \"\"land\"\"\",\"price\") VALUES(2,replace('a\\nb','\\n',char(10)),3);\n";
    for separator in [",", ";", "\t"] {
        for end in ["\n", "\r\n"] {
            let text = [
                "id,\"town, and \"\"land\"\"\",price",
                "1,O'Hara,2.5",
                "2,\"a\nb\",3",
                "",
            ]
            .join(end);
            let text = text
                .replace(',', separator)
                .replace(&format!("town{separator}"), "town,");
            assert_eq!(
                from_csv(&text, None, &RowOptions::default()).unwrap(),
                want,
                "{separator:?} {end:?}"
            );
        }
    }
    let typed = "id, n\n1, 2.5e+00\n  \n2, 3\n";
    assert!(
        from_csv(typed, None, &RowOptions::default())
            .unwrap()
            .starts_with("CREATE TABLE \"t\" (\"id\" INTEGER, \"n\" REAL);\n")
    );
    let told = "sep=|\r\nid|n\r\n1|2\r\n";
    assert!(
        from_csv(told, None, &RowOptions::default())
            .unwrap()
            .ends_with("VALUES(1,2);\n")
    );
}

#[test]
fn cells_keep_what_they_say() {
    // Codes with leading zeros stay text, empty cells become NULL, `""` is an empty text, and blank rows are skipped.
    let text = "zip,n,note\n01234,,\"\"\n99999,7,x\n,,\n";
    assert_eq!(
        from_csv(text, None, &RowOptions::default()).unwrap(),
        "CREATE TABLE \"t\" (\"zip\" TEXT, \"n\" INTEGER, \"note\" TEXT);\n\
         INSERT INTO \"t\" (\"zip\",\"n\",\"note\") VALUES('01234',NULL,'');\n\
         INSERT INTO \"t\" (\"zip\",\"n\",\"note\") VALUES('99999',7,'x');\n"
    );
}

/// Numbers with a decimal comma stay text. The import must report that, or sums over them go wrong unnoticed.
#[test]
fn numbers_with_a_comma_are_kept_and_reported() {
    let text = "id;price\n1;2,5\n   \n2;-0,25\n";
    let notes = |shape: &RowOptions| {
        let mut script = Script::new().unwrap();
        csv::write(&mut script, (text, b','), "t", None, shape).unwrap();
        script.finish().unwrap().converted.notes.join("; ")
    };
    let told = notes(&RowOptions::default());
    assert!(
        told.contains("column price has numbers with a comma"),
        "{told}"
    );
    assert!(told.contains("id integer, price text"), "{told}");
    let comma = &RowOptions {
        decimal_comma: true,
        ..RowOptions::default()
    };
    assert_eq!(
        notes(comma),
        "the table t is new, with id integer, price real"
    );
}

/// Spreadsheets write thousands separators like these in locales with a decimal comma.
#[test]
fn thousands_may_be_set_apart_where_commas_are_decimal() {
    let comma = &RowOptions {
        decimal_comma: true,
        ..RowOptions::default()
    };
    for (cell, read) in [
        ("1.234,50", "1234.50"),
        ("-12.345.678,9", "-12345678.9"),
        ("1\u{a0}234,5", "1234.5"),
        ("1.234", "1234"),
        ("1234,5", "1234.5"),
    ] {
        let sql = from_csv(&format!("price;n\n0,5;1\n{cell};2\n"), None, comma).unwrap();
        assert!(sql.contains(&format!("({read},2)")), "{cell}: {sql}");
        assert!(sql.contains("\"price\" REAL"), "{cell}: {sql}");
    }
    for text in ["24.12.2026", "1.2345,6", "12345.678,9", "1,2,3", ",5"] {
        let sql = from_csv(&format!("price;n\n0,5;1\n{text};2\n"), None, comma).unwrap();
        assert!(sql.contains(&format!("('{text}',2)")), "{text}: {sql}");
    }
}

#[test]
fn rows_go_to_the_columns_that_the_header_names() {
    let mut table = Table {
        name: "Shop".to_owned(),
        refers_to_itself: false,
        is_strict: false,
        columns: vec![
            column("id", Affinity::Integer),
            column("Name", Affinity::Text),
            column("price", Affinity::Real),
            column("open", Affinity::Boolean),
        ],
    };
    table.columns[1].is_required = true;
    let rows = |text: &str, shape: &RowOptions| from_csv(text, Some(&table), shape);
    assert_eq!(
        rows("price;name;OPEN\n1.5;;TRUE\n", &RowOptions::default()).unwrap(),
        "INSERT INTO \"Shop\" (\"price\",\"Name\",\"open\") VALUES(1.5,'',1);\n"
    );
    let comma = &RowOptions {
        decimal_comma: true,
        ..RowOptions::default()
    };
    assert!(
        rows("price;name\n1,5;a\n", comma)
            .unwrap()
            .ends_with("VALUES(1.5,'a');\n")
    );
    for (text, words) in [
        (
            "price;name\n2;a\n1,5;b\n",
            "line 3, column 1 (\"price\"): \"1,5\" is no number: is it a decimal comma?",
        ),
        (
            "id,size\n1,2\n",
            "table Shop has no column \"size\"; it has id, Name, price, open",
        ),
        (
            "id,name\n1,\"a\nb\"\n2\n",
            "line 4: 1 cells, but the header on line 1 names 2 columns",
        ),
        ("id,id\n1,2\n", "the header has two columns named \"id\""),
        (
            "Our prices\n1,a\n",
            "line 2: 2 cells, but the header on line 1",
        ),
        ("Our prices\n", "has no column \"Our prices\""),
    ] {
        let error = rows(text, &RowOptions::default()).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
    let titled = &RowOptions {
        header_line: Some(2),
        ..RowOptions::default()
    };
    assert!(rows("Our prices\nid,name\n1,a\n", titled).is_ok());

    // Without a header, values are assigned by column order, as in other programs.
    let bare = &RowOptions {
        no_header: true,
        ..RowOptions::default()
    };
    let sql = rows("1,a,2.5,true\n2,b,,\n", bare).unwrap();
    assert_eq!(sql.lines().count(), 2, "{sql}");
    assert!(sql.ends_with("VALUES(2,'b',NULL,NULL);\n"), "{sql}");
    let error = rows("1,a,2.5\n", bare).unwrap_err();
    assert!(
        error.contains("line 1: 3 cells, but the table Shop has 4 columns"),
        "{error}"
    );
    let error = from_csv("1,a\n", None, bare).unwrap_err();
    assert!(error.contains("there is no table t"), "{error}");
}

#[test]
fn lines_of_the_sql_lead_back_to_those_of_the_file() {
    let text = "\n\na,b\r\n1,\"x\r\ny\"\r\n\r\n2,z\r\n";
    let (sql, script) =
        written(|script| csv::write(script, (text, b','), "t", None, &RowOptions::default()))
            .unwrap();
    assert_eq!(sql.lines().count(), 3);
    let lines = [1, 2, 3].map(|line| script.converted.source_of(line));
    assert_eq!(lines, [Some(3), Some(4), Some(7)]);
}

#[test]
fn lists_and_lines_of_json_are_the_same_rows() {
    let want = "CREATE TABLE \"t\" (\"b\" INTEGER, \"a\", \"c\" REAL, \"d\" TEXT);\n\
         INSERT INTO \"t\" (\"b\",\"a\",\"c\") VALUES(9007199254740993,'x',0.5);\n\
         INSERT INTO \"t\" (\"b\",\"a\",\"d\") VALUES(1,X'00FF','{\"e\":[1]}');\n";
    let first = "{\"b\": 9007199254740993, \"a\": \"x\", \"c\": 0.5}";
    let second = "{\"b\": true, \"a\": {\"base64\": \"AP8=\"}, \"d\": {\"e\":[1]}}";
    for text in [
        format!("{first}\n{second}\n"),
        format!("[\n  {first},\n  {second}\n]\n"),
        format!("[{first},{second}]"),
    ] {
        assert_eq!(from_json(&text).unwrap(), want, "{text}");
    }
    for (text, words) in [
        (
            "{\"a\": 1}\n{\"a\": 1,}",
            "line 2, column 9: trailing comma",
        ),
        ("[{\"a\": 1}", "the list has no end"),
        ("{\"a\": 1}\n\n7", "line 3, column 1: invalid type"),
        (
            "{\"a\": 99999999999999999999}",
            "line 1, \"a\": 99999999999999999999 does not fit into 64 bits",
        ),
    ] {
        let error = from_json(text).map(drop).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn text_is_read_in_what_it_was_saved_in() {
    let want = "id;Straße\n1;Zürich – „Ost“\n";
    let utf_16 = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{want}")
            .encode_utf16()
            .flat_map(order)
            .collect()
    };
    for bytes in [
        want.as_bytes().to_vec(),
        format!("\u{feff}{want}").into_bytes(),
        utf_16(u16::to_le_bytes),
        utf_16(u16::to_be_bytes),
    ] {
        assert_eq!(encoding::decode(&bytes, None).unwrap(), want, "{bytes:?}");
    }
    let (cyrillic, ..) = encoding_rs::WINDOWS_1251.encode("v\nПривет\n");
    let named = encoding::decode(&cyrillic, Some("windows-1251"));
    assert_eq!(named.unwrap(), "v\nПривет\n");
    let damaged = ["\u{fffd}\n".as_bytes(), b"\xff"].concat();
    for bytes in [&*cyrillic, &damaged] {
        let error = encoding::decode(bytes, None).unwrap_err().to_string();
        assert!(error.starts_with("line 2 is not UTF-8"), "{error}");
        assert!(error.contains("--encoding"), "{error}");
    }
    harness::refuses("t.csv", "", b"v\0\n\0a\0", "--encoding");
}
