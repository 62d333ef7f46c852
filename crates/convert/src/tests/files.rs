//! Each file gives the rows that its author meant, or a refusal that names the cause.

use std::io::Write as _;

use tidemark_protocol::convert::{Allowed, SQLITE_MAGIC};

use super::harness::{reads, refuses};
use crate::input;

const PEOPLE: &str = "id:1,name:'Ann' id:2,name:'Bob'";

#[test]
fn a_quote_swallows_no_rows() {
    refuses(
        "t.csv",
        "",
        "id,v\n1,\"six\n2,b\n",
        "opened on line 2 has no end",
    );
    refuses(
        "t.csv",
        "",
        "id,v\n1,\"six\n2,\"b\"\n",
        "middle of a cell on line 3",
    );
    refuses("t.csv", "", "id,v\n1,\"a \\\"b\\\"\"\n", "opened on line 2");
    refuses("t.csv", "", "id;\"v\n1;a\n2;b\n", "opened on line 1");
    reads(
        "t.csv --no-quotes",
        "",
        "v\n\"six\nb\n",
        "v:'\"six' v:'b'",
        "",
    );
    let doubtful = "id\tv\n1\t\"a\n2\tb\"\n";
    refuses(
        "t.tsv",
        "",
        doubtful,
        "line 2 encloses lines that look like rows",
    );
    reads("t.tsv --quotes", "", doubtful, r"id:1,v:'a\n2\tb'", "");
    refuses("t.csv", "", doubtful.replace('\t', ","), "--no-quotes");
    let address = "a,b\nAnn,\"Lane\nYork, UK\"\n";
    reads("t.csv", "", address, r"a:'Ann',b:'Lane\nYork, UK'", "");
}

#[test]
fn quotation_marks_of_a_text_stay() {
    let songs = "n\tv\n1\t\"A\" live\n2\t\"B\n3\tC\"\n";
    reads(
        "t.tsv",
        "",
        songs,
        r#"n:1,v:'"A" live' n:2,v:'"B' n:3,v:'C"'"#,
        "kept as text",
    );
    reads(
        "t.tsv",
        "",
        "n\tv\n1\t\"A\"\n2\tB\n",
        r#"n:1,v:'"A"' n:2,v:'B'"#,
        "--quotes",
    );
    reads(
        "t.tsv",
        "",
        "n\tv\n1\t\"A, a\"\n2\tB\n",
        "n:1,v:'A, a' n:2,v:'B'",
        "",
    );
    reads(
        "t.csv",
        "",
        "a,b\n5\" nail,\"A\" live\n",
        r#"a:'5" nail',b:'"A" live'"#,
        "",
    );
    reads(
        "t.csv",
        "",
        "a, b\n1, \"Berg, Anna\"\n",
        "a:1,b:'Berg, Anna'",
        "",
    );
}

#[test]
fn the_table_is_found_between_titles_and_footers() {
    for (text, note) in [
        ("id|name\n1|Ann\n2|Bob\n", ""),
        ("\"sep=:\"\r\nid:name\r\n1:Ann\r\n2:Bob\r\n\x1a", ""),
        ("\"id\" \"name\"\n1 \"Ann\"\n2 \"Bob\"\n", ""),
        (
            "Sales 2024\rid\tname\r1\tAnn\r2\tBob\r",
            "header is on line 2",
        ),
        (
            "Sales, 2024\nid;name\n1;Ann\n2;Bob\n",
            "header is on line 2",
        ),
        (
            "Sales,,\n,,\nid,name,\n1,Ann,\n2,Bob,\n,,\n",
            "header is on line 3",
        ),
        ("id;name\n1;Ann\n2;Bob\n\nEnd of report\n", "on line 5"),
        (
            " id | name \n----+------\n  1 | Ann\n  2 | Bob\n(2 rows)\n\n",
            "footer",
        ),
        (
            "+----+------+\n| id | name |\n+----+------+\n|  1 | Ann  |\n|  2 | Bob  |\n+----+------+\n",
            "",
        ),
        ("| id | name |\n|---|---|\n| 1 | Ann |\n| 2 | Bob |\n", ""),
    ] {
        reads("t.csv", "", text, PEOPLE, note);
        reads("t.csv", "id INTEGER, name TEXT", text, PEOPLE, note);
    }
    reads(
        "t.csv",
        "",
        "Our staff,\nname,town\nAnn,York\n",
        "name:'Ann',town:'York'",
        "line 2",
    );
    let bank = "Konto;DE12\nVon;1.3.2024\nBis;2.3.2024\n\nTag;Text;Betrag\n1.3.2024;Miete;-1.200,50\n\nSaldo;7,00\n";
    reads(
        "t.csv --decimal-comma",
        "",
        bank,
        "Tag:'1.3.2024',Text:'Miete',Betrag:-1200.5",
        "line 5",
    );
    let summed = "a,n\nx,1\nTotal,1\n";
    refuses("t.csv", "", summed, "--last-line 2");
    reads(
        "t.csv --last-line 3",
        "",
        summed,
        "a:'x',n:1 a:'Total',n:1",
        "",
    );
    reads("t.csv --last-line 2", "", summed, "a:'x',n:1", "");
}

#[test]
fn a_code_does_not_become_a_power_of_ten() {
    refuses("t.csv", "v NUMERIC", "v\n12E3\n", "may be a code");
    refuses("t.csv", "v INTEGER", "v\n12e3\n", "may be a code");
    reads("t.csv", "v INTEGER", "v\n1E+3\n", "v:1000", "");
}

#[test]
fn rows_are_not_taken_for_titles_or_footers() {
    reads(
        "t.csv",
        "",
        "tags\na|b\nc|d\n",
        "tags:'a|b' tags:'c|d'",
        "one column",
    );
    reads("t.tsv", "", "name\nBerg, Anna\n", "name:'Berg, Anna'", "");
    reads(
        "t.csv --decimal-comma",
        "",
        "v\n1,5\n2,5\n",
        "v:1.5 v:2.5",
        "",
    );
    refuses("t.csv", "", "Staff\nname;town\nAnn;York\n", "--header-line");
    refuses("t.csv", "", "id,price\n1,2,5\n2,3,5\n", "line 2: 3 cells");
    refuses("t.csv", "", "a,b\nx,y\nz\n", "line 3: 1 cells");
    reads(
        "t.csv --short-rows",
        "",
        "a,b\nx,y\nz\n",
        "a:'x',b:'y' a:'z',b:null",
        "",
    );
}

#[test]
fn missing_and_repeated_names_are_made_up() {
    reads("t.csv", "", ",v\n0,a\n", "column_1:0,v:'a'", "has no name");
    reads("t.csv", "v TEXT", ",v\n0,a\n", "v:'a'", "left out");
    reads(
        "t.csv",
        "",
        "\"v\",\"w\"\n\"x\",1,2\n",
        "column_1:'x',v:1,w:2",
        "has no name",
    );
    reads(
        "t.csv",
        "",
        "v,V,v_2\n1,2,3\n",
        "v:1,V_3:2,v_2:3",
        "repeats",
    );
}

#[test]
fn empty_cells_rows_and_files_are_taken() {
    reads(
        "t.csv",
        "a REAL, b TEXT",
        "a,b\nNA,NA\n",
        "a:null,b:'NA'",
        "",
    );
    let table = "a TEXT NOT NULL DEFAULT 'new', b INTEGER DEFAULT 7, c INTEGER";
    reads(
        "t.csv",
        table,
        "a,b,c\n,,1\n\"\",2,\n",
        "a:'new',b:null,c:1 a:'',b:2,c:null",
        "--use-defaults",
    );
    reads(
        "t.csv --use-defaults --null NA",
        table,
        "a,b,c\n,NA,NA\n",
        "a:'new',b:7,c:null",
        "",
    );
    reads(
        "t.csv",
        "",
        "a,b\n,\n1,2\n",
        "a:1,b:2",
        "1 empty row left out",
    );
    reads("t.csv --empty-rows keep", "", "a\n\n1\n", "a:null a:1", "");
    reads("t.csv", "a, b", "a,b\r\n,\r\n", "", "left out");
    reads("t.jsonl", "", "{\"a\":1}\n{}\n", "a:1 a:null", "");
    for (name, text) in [("t.csv", "a,b\n"), ("t.json", "[]"), ("t.jsonl", "")] {
        reads(name, table, text, "", "0 rows");
    }
}

#[test]
fn a_new_column_keeps_every_digit() {
    for (cells, rows, note) in [
        ("4e-7\n1E+03", "v:4e-7 v:1000.0", ""),
        ("12E3\n5", "v:'12E3' v:'5'", "as it is written"),
        ("1e5\n12E3", "v:'1e5' v:'12E3'", "as it is written"),
        ("0.10000000000000001", "v:0.1", ""),
        (
            "0.12345678901234567890",
            "v:'0.12345678901234567890'",
            "more digits",
        ),
        (
            "9007199254740993\n0.5",
            "v:'9007199254740993' v:'0.5'",
            "more digits",
        ),
        ("1.0e-999", "v:'1.0e-999'", "more digits"),
        ("1.1\n1.10", "v:'1.1' v:'1.10'", "\"1.10\" on line 3"),
        ("3.10\n3.9", "v:'3.10' v:'3.9'", "may be a version"),
        (
            "9.90\n9.95\n12.5\n5\n5.00",
            "v:9.9 v:9.95 v:12.5 v:5.0 v:5.0",
            "",
        ),
        (
            "1152921504606847000\n0.5",
            "v:'1152921504606847000' v:'0.5'",
            "more digits",
        ),
        ("$5", "v:'$5'", "not written as"),
        ("1\nn/a", "v:'1' v:'n/a'", "\"n/a\" on line 3"),
    ] {
        reads("t.csv", "", format!("v\n{cells}\n"), rows, note);
    }
    let long = "0.12345678901234567890123";
    reads(
        "t.json",
        "",
        format!("{{\"v\":{long}}}"),
        &format!("v:'{long}'"),
        "more digits",
    );
    reads("t.json", "", "{\"v\":9.9900000000000002131}", "v:9.99", "");
}

#[test]
fn a_column_that_would_change_a_digit_refuses_the_number() {
    for (column, number) in [
        ("v INTEGER", "11040320260000000001"),
        ("v REAL", "9007199254740993"),
        ("v DECIMAL(30,2)", "123456789012345678901.23"),
        ("v REAL", "1152921504606847000"),
        ("v REAL", "1e400"),
    ] {
        refuses(
            "t.csv",
            column,
            format!("v\n{number}\n"),
            "does not fit into 64 bits",
        );
        refuses(
            "t.json",
            column,
            format!("{{\"v\":{number}}}"),
            "does not fit",
        );
        refuses(
            "t.json",
            column,
            format!("{{\"v\":\"{number}\"}}"),
            "does not fit",
        );
    }
    reads(
        "t.csv --round-numbers",
        "v REAL",
        "v\n0.50000000000000000001\n",
        "v:0.5",
        "",
    );
    reads(
        "t.csv",
        "v INTEGER",
        "v\n9007199254740993.0\n",
        "v:9007199254740993",
        "",
    );
    reads(
        "t.json",
        "v TEXT",
        "{\"v\":0.30000000000000004}",
        "v:'0.30000000000000004'",
        "",
    );
}

#[test]
fn a_column_without_a_type_gets_numbers_only_from_an_export() {
    reads(
        "t.csv",
        "a, b",
        "a,b\n1,007\n2.0,8\n",
        "a:1,b:'007' a:2.0,b:'8'",
        "gets numbers",
    );
    reads(
        "t.csv",
        "a, b",
        "b;a\n1;2\n",
        "a:'2',b:'1'",
        "stored as texts",
    );
}

#[test]
fn a_decimal_comma_counts_for_numbers_alone() {
    let comma = "t.csv --decimal-comma";
    reads(comma, "", "a;b, kg\nx;1,5\n", "a:'x',b, kg:1.5", "");
    reads(
        comma,
        "a DECIMAL, b REAL, c TEXT",
        "a;b;c\n1.000,5;1,5E+01;1,5\n",
        "a:1000.5,b:15.0,c:'1,5'",
        "",
    );
    refuses("t.csv", "a NUMERIC, b", "a;b\n1,5;x\n", "--decimal-comma");
    reads(
        comma,
        "",
        "a;b\n192.168.100.200;0.125\n",
        "a:'192.168.100.200',b:0.125",
        "",
    );
    refuses(comma, "a REAL", "a\n1.5\n1.234\n", "\"1.234\" on line 3");
}

#[test]
fn a_point_that_may_part_thousands_needs_a_sign_or_a_flag() {
    let text = "a;b\n1.234;x\n";
    reads("t.csv", "", text, "a:'1.234',b:'x'", "--decimal-point");
    refuses("t.csv", "a INT, b", text, "\"1.234\" on line 2");
    reads("t.csv --decimal-point", "", text, "a:1.234,b:'x'", "");
    reads("t.csv", "", "a;b\n1.234;0.5\n", "a:1.234,b:0.5", "");
    reads("t.csv", "", "a,b\n1.234,x\n", "a:1.234,b:'x'", "");
}

#[test]
fn an_existing_column_loses_no_zero_that_may_count() {
    for (cells, rounded) in [
        (["1.1", "1.10"], "v:1.1 v:1.1"),
        (["1", "007"], "v:1.0 v:7.0"),
        (["1", "+49"], "v:1.0 v:49.0"),
    ] {
        let csv = format!("v\n{}\n", cells.join("\n"));
        let json = cells.map(|cell| format!("{{\"v\":\"{cell}\"}}\n")).concat();
        for (name, text, line) in [("t.csv", csv, "line 3"), ("t.json", json, "line 2")] {
            refuses(name, "v REAL", &text, line);
            reads(
                &format!("{name} --round-numbers"),
                "v REAL",
                &text,
                rounded,
                "",
            );
        }
    }
    reads(
        "t.csv",
        "v REAL",
        "v\n9.90\n9.5\n+0.5\n",
        "v:9.9 v:9.5 v:0.5",
        "",
    );
}

#[test]
fn what_may_be_meant_otherwise_is_refused() {
    for (columns, text, cause) in [
        ("", "1,Ann\n2,Bob\n", "--no-header"),
        ("", "Ann,1990\nBob,1985\n", "--no-header"),
        ("", "a,b\n1,2\na,b\n3,4\n", "line 3 repeats"),
        ("", "a;b,c\n1;2,5\n", "--delimiter"),
        ("v BLOB", "v\ncafe\ntea\n", "\"tea\" on line 3"),
        ("v TEXT", ",v\nMazda,a\n", "no column \"column_1\""),
    ] {
        refuses("t.csv", columns, text, cause);
    }
    reads("t.csv", "", "a,2024\nx,7\n", "a:'x',2024:7", "");
    reads("t.csv --header-line 1", "", "a,1\nx,7\n", "a:'x',1:7", "");
    refuses(
        "t.sql",
        "",
        "-- MySQL dump 10.13\nSELECT 'a\\nb';",
        "as CSV",
    );
}

#[test]
fn answers_in_json_stand_for_their_rows() {
    let answer =
        r#"[{"results":[{"id":1,"name":"Ann"},{"ID":2,"name":"Bob"}],"success":true,"meta":{}}]"#;
    reads("t.json", "", answer, PEOPLE, "answer to a query");
    reads(
        "t.json",
        "",
        format!(r#"{{"result":{answer},"success":true,"errors":[]}}"#),
        PEOPLE,
        "",
    );
    reads(
        "t.json",
        "",
        r#"{"data":[{}]}"#,
        "data:'[{}]'",
        "the file is one row",
    );
    refuses(
        "t.json",
        "",
        r#"[{"v":NaN}]"#,
        "line 1, column 7: NaN is no JSON",
    );
}

#[test]
fn no_comment_of_sql_swallows_lines_that_end_in_cr() {
    let sql = "CREATE TABLE t(a);\rINSERT INTO t VALUES('--\r');\r";
    reads("t.sql", "", sql, r"a:'--\r'", "");
    refuses("t.sql", "", format!("-- it's\r{sql}"), "carriage return");
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn compressed_files_are_read_whole_or_not_at_all() {
    let parts = ["id,name\n1,Ann\n", "2,Bob\n"].map(str::as_bytes);
    for (name, parts) in [
        ("t.csv.gz", parts.map(gzip)),
        (
            "t.csv.zst",
            parts.map(|part| zstd::encode_all(part, 1).unwrap()),
        ),
    ] {
        let file = parts.concat();
        reads(name, "", &file, PEOPLE, "");
        for end in (4..file.len()).filter(|end| *end != parts[0].len()) {
            refuses(name, "", &file[..end], "cut off");
        }
    }
}

#[test]
fn compression_hides_nothing_from_a_nodes_limits() {
    let allowed = Allowed {
        sqlite: false,
        text_bytes_max: 100,
    };
    for (content, cause) in [
        (&SQLITE_MAGIC[..], "administrators"),
        (&[b'a'; 101], "100 bytes"),
    ] {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&gzip(content)).unwrap();
        let error = input::read(file.path(), allowed).map(drop).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn other_files_are_named() {
    refuses("t.sql.xz", "", b"\xfd7zXZ\0\0", "compressed with xz");
    refuses("t.csv", "", b"BZh91AY&SY", "compressed with bzip2");
    refuses("t.xls", "", b"\xd0\xcf\x11\xe0\xa1", "spreadsheet");
    refuses("t.csv", "", "<!DOCTYPE html>\n<p>Sign in", "HTML");
    refuses(
        "t.tgz",
        "",
        gzip(&[&[0; 257][..], b"ustar\0"].concat()),
        "tar archive",
    );
}

#[test]
fn a_sqlite_file_that_ends_inside_its_last_page_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("t.db");
    let sql = "CREATE TABLE t(v); INSERT INTO t VALUES(123456789);";
    drop(tidemark_engine::SqliteFile::create(&path, sql, usize::MAX).unwrap());
    let file = std::fs::read(path).unwrap();
    reads("t.db", "", [&file[..], b"\n"].concat(), "v:123456789", "");
    let cut = &file[..file.len() - 1];
    refuses("t.db", "", cut, "cut off");
    refuses("t.db.gz", "", gzip(cut), "cut off");
}

#[test]
fn one_column_may_hold_lists() {
    reads(
        "t.csv",
        "",
        "v\nx\n\na;b\nc;d\n",
        "v:'x' v:'a;b' v:'c;d'",
        "",
    );
    let rows = "my v:'a|b' my v:'x' my v:'c|d' my v:'e|f'";
    reads("t.csv", "", "my v\na|b\nx\nc|d\ne|f\n", rows, "one column");
}

#[test]
fn commas_before_units_are_no_delimiters() {
    let text = "a, m;b, kg\n1,5;2,5\n";
    reads("t.csv --decimal-comma", "", text, "a, m:1.5,b, kg:2.5", "");
}

#[test]
fn lines_of_one_psql_cell_do_not_become_rows() {
    let text = " a | b \n---+---\n 1 | x+\n   | y\n(1 row)\n";
    refuses("t.csv", "", text, "line 5 says (1 row)");
}

#[test]
fn lists_of_json_may_follow_each_other() {
    reads("t.json", "", "[{\"v\":1}][]\n[{\"v\":2}]", "v:1 v:2", "");
    refuses(
        "t.json",
        "",
        "[]\n[{\"v\":2}",
        "line 2: the list has no end",
    );
}

#[test]
fn bytes_in_an_answer_of_d1_stay_bytes() {
    let answer = r#"{"results":[{"v":[0,255]}],"success":true}"#;
    reads("t.json", "v BLOB", answer, "v:{'base64:'AP8='}", "");
    reads("t.json", "v TEXT", answer, "v:'[0,255]'", "");
}

#[test]
fn tables_that_sqlite3_draws_are_read_or_refused_by_name() {
    let rule = "+---+-----+\n";
    let table = |rows: &str| format!("{rule}| n |  v  |\n{rule}{rows}{rule}");
    let markdown = |rows: &str| format!("| n |  v  |\n|---|-----|\n{rows}");
    for (text, mode) in [
        ("┌────┐\n│ id │\n├────┤\n│ 1  │\n└────┘\n".to_owned(), "box"),
        ("id  name\n--  ----\n1   Ann \n".to_owned(), "column"),
        ("n  v\n-  -\n1  a\n".to_owned(), "column"),
        ("name\n----\nAnna\n".to_owned(), "column"),
        ("1   Ann\n22  Bob\n".to_owned(), "column"),
        ("   id = 1\n name = Berg, Ann\n".to_owned(), "line"),
        ("    v = 1\n\n    v = 2\n".to_owned(), "line"),
        ("id\x1fv\x1e1\x1fa,b\nc\x1e".to_owned(), "ascii"),
        ("v\x1ea\x1e".to_owned(), "ascii"),
        ("'id','v'\n1,'a,''b\nc'\n2.5,NULL\n".to_owned(), "quote"),
        ("1,X'00'\r\n2,'a'\r\n".to_owned(), "quote"),
        (table("| 1 | a|b |\n"), "table"),
        (
            table(&format!("| 1 | a   |\n|   | b   |\n{rule}| 2 | c   |\n")),
            "table",
        ),
        (table("| 1 | a   |\n|   | b   |\n"), "table"),
        (format!("{rule}| n |  v  |\n{rule}| 1 | a   |\n"), "table"),
        (markdown("| 1 | a|b |\n"), "markdown"),
        (markdown("| a | 1   |\n| b |     |\n"), "markdown"),
        (markdown("| 1 | a   |\n|   | b   |\n"), "markdown"),
    ] {
        refuses("t.txt", "", text, &format!("`.mode {mode}`"));
    }
    let rows = "| 1 | \"a\" |\n| 2 | b,c |\n";
    for text in [table(rows), markdown(rows)] {
        reads("t.txt", "", text, r#"n:1,v:'"a"' n:2,v:'b,c'"#, "");
    }
    let rows = "| 1 | a   |\n| 2 |     |\n";
    for text in [table(rows), markdown(rows)] {
        reads(
            "t.txt",
            "",
            text,
            "n:1,v:'a' n:2,v:null",
            "a row of its own",
        );
    }
    reads("t.csv --delimiter comma", "", "v\n--\n", "v:'--'", "");
    reads("t.csv --delimiter comma", "", "'v'\n1\n", "'v':1", "");
    reads("t.csv", "", "v\n'a'\n", "v:''a''", "");
}

#[test]
fn two_quotes_in_a_numeric_column_are_a_text_if_the_file_tells_it_from_a_missing_number() {
    let columns = "id INTEGER PRIMARY KEY, a REAL, b DATE, c INT NOT NULL DEFAULT 5";
    let export = "id,a,b,c\n1,\"\",\"\",\"\"\n2,,\" \",\n";
    let kept = "id:1,a:'',b:'',c:'' id:2,a:null,b:' ',c:5";
    reads("t.csv", columns, export, kept, "which stays text");
    reads("t.tsv", columns, export.replace(',', "\t"), kept, "");
    reads("t.csv", "a INT", "a\n\"\"\n", "a:''", "");
    let missing = "id:1,a:null,b:null,c:5";
    for start in [
        "id,a,b,c\n\"1\"",
        "\"id\",\"a\",\"b\",\"c\"\n\"1\"",
        "\"id\",\"a\",\"b\",\"c\"\n1",
    ] {
        let text = format!("{start},\"\",\"\",\"\"\n");
        reads("t.csv", columns, text, missing, "not as an empty text");
    }
    reads(
        "t.csv --null=",
        columns,
        "id,a,b,c\n1,\"\",\"\",\"\"\n",
        missing,
        "",
    );
}

#[test]
fn a_strict_table_gets_no_text_for_a_number() {
    let columns = "id INT, a REAL, c INT NOT NULL DEFAULT 5, d TEXT STRICT";
    let text = "id,a,c,d\n1,\"\",\"\",\"\"\n";
    reads("t.csv", columns, text, "id:1,a:null,c:5,d:''", "missing");
    refuses("t.csv", columns, "id,a,c,d\n1,\"n/a\",2,\n", "no number");
}

#[test]
fn a_word_in_a_numeric_column_needs_quotes_that_say_so() {
    let columns = "id INT, n INT";
    let kept = "id:1,n:'NA' id:2,n:null";
    let text = "id,n\n1,\"NA\"\n2,NA\n";
    reads("t.csv", columns, text, kept, "on line 2, which stays text");
    for text in [
        "id,n\n1,n/a\n",
        "id,n\n1,\"1,5\"\n",
        "id,n\n1,\"$1,200\"\n",
        "id,n\n\"1\",\"n/a\"\n",
        "\"id\",\"n\"\n1,\"n/a\"\n",
        "n,id\n\"n/a\",1\n",
    ] {
        refuses("t.csv", columns, text, "no number");
    }
}

#[test]
fn one_column_of_an_earlier_export_keeps_its_nulls_and_bars() {
    let text = "genres\n\nAction|Drama\nCrime|War\n";
    let rows = "genres:null genres:'Action|Drama' genres:'Crime|War'";
    reads("t.csv", "", text, rows, "kept as NULLs");
}

#[test]
fn sql_that_may_be_cut_off_runs_only_if_that_is_harmless() {
    let sql = "CREATE TABLE t(a); INSERT INTO t VALUES(1),(2);\nDELETE FROM t WHERE a = 1";
    refuses("t.sql", "", sql, "no semicolon");
    refuses("t.sql", "", "PRAGMA foreign_keys=OFF;\n", "cut off");
    reads("t.sql", "", &sql[..sql.rfind(';').unwrap()], "a:1 a:2", "");
    reads("t.csv", "", "a,b\n1,2", "a:1,b:2", "no line end");
}

#[test]
fn the_count_of_rows_is_said_of_the_file() {
    let columns = "a INT UNIQUE ON CONFLICT IGNORE, b";
    let note = "the file has 2 rows";
    reads("t.csv", columns, "a,b\n1,x\n1,y\n", "a:1,b:'x'", note);
}
