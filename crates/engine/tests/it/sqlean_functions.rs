//! The functions that Turso loads from SQLean. The suite `clients` compares them with SQLean's own.

use std::time::{Duration, Instant};

use tidemark_engine::{Control, Limits, Options, ReadError};
use tidemark_host::budget::{Budget, Sizes};
use tidemark_protocol::Value;
use tidemark_protocol::sql::AGGREGATES;
use xxhash_rust::xxh3::xxh3_64;

use crate::dump::{framed, import};
use crate::support::{Node, Random, Rows, statement, with};

const MANUAL: &str = include_str!("../../../../docs/reference/functions.md");

/// Returns the cells of each row in the manual's table of functions.
fn manual() -> impl Iterator<Item = Vec<&'static str>> {
    let rows = MANUAL.lines().take_while(|it| *it != "## Limits");
    let rows = rows.filter(|it| it.starts_with("| `"));
    rows.map(|it| {
        it.split('|')
            .skip(1)
            .map(|it| it.trim().trim_matches('`'))
            .collect()
    })
}

/// Returns the manual's scalar functions, each with the names of its arguments.
fn scalars() -> Vec<(&'static str, Vec<&'static str>)> {
    let rows = manual().filter(|it| !it[3].starts_with("(SELECT"));
    let calls = rows.flat_map(|it| it[0].split("`, `"));
    let calls = calls.map(|it| it.trim_end_matches(')').split_once('(').unwrap());
    calls
        .map(|(name, arguments)| (name, arguments.split(", ").collect()))
        .collect()
}

fn is_number(argument: &str) -> bool {
    ["n", "start", "end", "length"].contains(&argument)
}

/// Returns the value of an expression as a SQL literal, or else the error.
fn evaluate(node: &Node, expression: &str, params: Vec<Value>) -> Result<String, String> {
    let read = node.try_read(&[with(&format!("SELECT quote({expression})"), params)]);
    read.map(|it| it.1.text()).map_err(|it| it.to_string())
}

#[test]
fn the_examples_of_the_manual_hold() {
    let node = Node::new();
    assert!(manual().count() > 25);
    for row in manual() {
        assert_eq!(
            evaluate(&node, row[3], Vec::new()).as_deref(),
            Ok(row[4]),
            "{}",
            row[3]
        );
    }
}

/// The guard against too many aggregates, and the check of named statements, know an aggregate by this list.
#[test]
fn every_aggregate_is_listed() {
    let sql = "SELECT group_concat(DISTINCT name ORDER BY name) FROM pragma_function_list
        WHERE type = 'a' OR (type = 'w' AND name IN (SELECT value FROM json_each(?)))";
    let listed = Value::Text(serde_json::json!(AGGREGATES).to_string());
    let found = Node::new().try_read(&[with(sql, vec![listed])]).unwrap();
    assert_eq!(found.1.text(), AGGREGATES.join(","));
}

#[test]
fn the_differences_from_sqlean_hold() {
    let node = Node::new();
    #[rustfmt::skip]
    let cases = [
        ("levenshtein(NULL, 'a')", Ok("NULL")),
        ("hamming('é', 'e') || osa_distance('éa', 'aé') || jaro_winkler('é', 'é')", Ok("'111.0'")),
        ("osa_distance('abcd', 'abdc') || osa_distance('xyab', 'zba')", Ok("'13'")),
        ("script_code(NULL)", Ok("NULL")),
        ("(SELECT group_concat(value) FROM generate_series(3, 0, -1))", Ok("'3,2,1,0'")),
        ("(SELECT group_concat(value) FROM generate_series(10.0, '0', -4))", Ok("'10,6,2'")),
        ("(SELECT count(*) FROM generate_series(14, 13, 5))", Ok("0")),
        ("(SELECT count(*) FROM generate_series(0, 3, -1))", Err("needs a step")),
        ("(SELECT count(*) FROM generate_series(0, 3, 0))", Err("needs a step")),
        ("(SELECT count(*) FROM generate_series(0, 1, 0.25))", Err("whole numbers")),
        ("(SELECT count(*) FROM generate_series('2025-01-01', '2025-01-09'))", Err("whole numbers")),
        ("(SELECT quote(stddev(1)) || var_pop('1'))", Ok("'NULL0.0'")),
        ("(SELECT var_pop(1) WHERE false)", Ok("NULL")),
        ("(SELECT variance('n/a'))", Err("only numbers")),
        ("phonetic_hash('é')", Err("should be ASCII")),
        ("translit('é')", Err("no such function")),
        ("left('abc', 2.0)", Ok("'ab'")),
        ("left('abc', 4294967297) || right('abc', -9223372036854775808)", Ok("'abc'")),
        ("repeat(x'610062', 2) || encode(x'6100', 'url')", Ok("'aaa%00'")),
        ("hex(reverse(x'80f041'))", Ok("'41F080'")),
        ("encode('a', NULL)", Err("unknown encoding")),
        ("encode('a', 'base')", Err("unknown encoding")),
        ("decode('a=b=', 'base64')", Err("invalid input")),
        ("decode('uuuuu', 'base85')", Err("invalid input")),
        ("decode('me======', 'base32')", Err("invalid input")),
        ("decode(encode(x'0000000000', 'base85'), 'base85')", Ok("X'0000000000'")),
        ("(SELECT count(*) FROM generate_series(9223372036854775806, 9223372036854775807))", Ok("2")),
        ("(SELECT count(*) FROM generate_series(1, 3) a, generate_series(1, a.value))", Ok("6")),
        ("(SELECT 1 FROM generate_series)", Err("needs its first argument")),
        // SQLean replaces these, and gives other results.
        ("soundex('') || soundex('Ashcraft') || concat(1, x'00', 2) IS '?000A226' || 1 || x'00' || 2", Ok("1")),
    ];
    for (expression, expected) in cases {
        match (evaluate(&node, expression, Vec::new()), expected) {
            (Err(error), Err(words)) if error.contains(words) => {}
            (found, _) => assert_eq!(
                found.as_deref().map_err(|it| &**it),
                expected,
                "{expression}"
            ),
        }
    }
}

/// Returns what a generated column of an existing row makes of a call, or else `error`.
fn as_stored(node: &mut Node, call: &str, params: &[Value]) -> String {
    let literal = |it: &Value| evaluate(node, "?", vec![it.clone()]).unwrap();
    let call = (params.iter()).fold(call.to_owned(), |call, it| {
        call.replacen('?', &literal(it), 1)
    });
    if evaluate(node, &call, Vec::new()).is_err() {
        return "error".to_owned();
    }
    let table = format!(
        "DROP TABLE IF EXISTS t; CREATE TABLE t(x, g AS ({call})); INSERT INTO t(x) VALUES (1);"
    );
    import(node, &framed(&table));
    node.read("SELECT quote(g) FROM t").1.text()
}

/// Indexes and generated columns store these results. If this fails, keep the former results: do not record new ones.
#[test]
fn the_results_never_change() {
    const PIECES: [&str; 16] = [
        "a", "e", "r", "gh", "T", "ck", " ", "7", "é", "мир", "🙂", "=", "YQ", "%41", "AA", "w",
    ];
    let (mut node, mut found) = (Node::new(), String::new());
    for (name, arguments) in scalars() {
        let mut random = Random(1);
        let mut below = |bound: usize| usize::try_from(random.next() % bound as u64).unwrap();
        let call = format!("{name}({})", vec!["?"; arguments.len()].join(", "));
        let results = String::from_iter((0..400).map(|_| {
            let params = arguments.iter().map(|argument| match *argument {
                "format" => {
                    Value::Text(["hex", "base32", "base64", "base85", "url"][below(5)].to_owned())
                }
                _ if is_number(argument) => Value::Integer(i64::try_from(below(16)).unwrap() - 5),
                _ => Value::Text((0..below(7)).map(|_| PIECES[below(16)]).collect()),
            });
            let params = Vec::from_iter(params);
            if ["caverphone", "jaro_winkler", "split_part", "text_split"].contains(&name) {
                return as_stored(&mut node, &call, &params) + ",";
            }
            evaluate(&node, &call, params).unwrap_or_else(|_| "error".to_owned()) + ","
        }));
        found += &format!("{name} {:016x}\n", xxh3_64(results.as_bytes()));
    }
    assert!(found == include_str!("sqlean_functions.txt"), "{found}");
}

#[test]
fn indexes_generated_columns_views_and_triggers_use_them() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE t (name CHECK (char_length(name) > 1), code AS (caverphone(name)) STORED);
        CREATE INDEX hashes ON t (sha256(name));
        CREATE VIEW middle AS SELECT median(value) FROM generate_series(1, (SELECT count(*) FROM t));
        CREATE TRIGGER more AFTER INSERT ON t BEGIN INSERT INTO t SELECT repeat(new.name, value) FROM generate_series(2, 3); END;
        INSERT INTO t VALUES ('ann')",
    );
    let node = node.reopen();
    let found = "SELECT code || (SELECT * FROM middle) FROM t INDEXED BY hashes WHERE sha256(name) = sha256('annann')";
    assert_eq!(node.read(found).1.text(), "ANN11111112.0");
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
}

#[test]
fn long_arguments_get_an_answer_or_a_refusal_and_leave_no_memory_charged() {
    let options = Options {
        budget: Budget::new(Sizes {
            statement_bytes: 200 << 20,
            ..Sizes::default()
        }),
        ..Options::default()
    };
    let (node, long) = (Node::with(&options), "a".repeat(30_000_000));
    let (mut calls, all) = (Vec::new(), scalars());
    // Such a name is another name of the same function.
    let is_alias = |name: &str| {
        all.iter()
            .any(|it| name.strip_prefix("text_") == Some(it.0))
    };
    for (name, arguments) in all.iter().filter(|it| !is_alias(it.0)) {
        let argument = |it: &&str| match *it {
            "format" => "?2",
            _ if is_number(it) => "30000001",
            _ => "?1",
        };
        let call = format!(
            "{name}({})",
            Vec::from_iter(arguments.iter().map(argument)).join(", ")
        );
        let formats = ["hex", "base32", "base64", "base85", "url"];
        let count = if arguments.contains(&"format") {
            formats.len()
        } else {
            1
        };
        calls.extend(
            formats[..count]
                .iter()
                .map(|it| call.replace("?2", &format!("'{it}'"))),
        );
    }
    calls.extend(
        [
            "median(?1)",
            "stddev(?1)",
            "percentile(1, ?1)",
            "translate(?1, 'a', 'é')",
            "btrim(?1, 'a')",
            "text_count(?1, 'a')",
        ]
        .map(str::to_owned),
    );
    for call in calls {
        let refusals = [
            "too big",
            "too long",
            "list of characters",
            "invalid input",
            "percentile",
            "only numbers",
        ];
        let answer = evaluate(
            &node,
            &format!("typeof({call})"),
            vec![Value::Text(long.clone())],
        );
        assert!(
            answer
                .as_ref()
                .err()
                .is_none_or(|error| refusals.iter().any(|it| error.contains(it))),
            "{call}: {answer:?}"
        );
        assert_eq!(options.budget.statement_bytes.used(), 0, "{call}");
    }
}

#[test]
fn results_and_collected_values_count_as_the_memory_of_their_statement() {
    let node = Node::with(&Options {
        budget: Budget::new(Sizes {
            statement_bytes: 4 << 20,
            ..Sizes::default()
        }),
        ..Options::default()
    });
    for expression in [
        "(SELECT median(value) FROM generate_series(1, 1000000))",
        "length(repeat('a', 5000000))",
        "levenshtein(repeat('a', 100000), 'b')",
    ] {
        let refused = evaluate(&node, expression, Vec::new()).unwrap_err();
        assert!(refused.contains("memory"), "{expression}: {refused}");
    }
}

/// The statement has fewer steps than SQLite takes between two checks, and would end with its own error.
#[test]
fn the_deadline_is_checked_after_each_long_call() {
    let node = Node::new();
    let calls = ["levenshtein(?1, ?1 || random())"; 8].join(" + ");
    let sql = with(
        &format!("SELECT {calls} + json(?1)"),
        vec![Value::Text("a".repeat(3900))],
    );
    let control = Control::until(Instant::now() + Duration::from_millis(20));
    let read = node.database.read(&[sql], &control, &mut Rows::default());
    assert!(matches!(read, Err(ReadError::Deadline)), "{read:?}");
}

#[test]
fn the_limits_of_d1_refuse_them() {
    let node = Node::with(&Options {
        limits: Limits::strict_d1(),
        ..Options::default()
    });
    for row in manual() {
        let refused = node.try_read(&[statement(&format!("SELECT {}", row[3]))]);
        assert!(
            refused.unwrap_err().to_string().contains("no such"),
            "{}",
            row[3]
        );
    }
}
