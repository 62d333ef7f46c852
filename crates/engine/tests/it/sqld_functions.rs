//! The functions that sqld adds to libSQL: regular expressions and UUIDs.

use tidemark_protocol::Value;

use crate::support::Node;

/// Compares expressions with their results, which are written as SQL literals.
#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let node = Node::new();
    for (expression, expected) in cases {
        let found = node.read(&format!("SELECT quote({expression})")).1.text();
        assert_eq!(found, *expected, "{expression}");
    }
}

#[test]
fn regexp_reads_every_kind_of_value_as_sqld_does() {
    check(&[
        ("'abc' REGEXP 'a.c'", "1"),
        ("'abc' NOT REGEXP '^b'", "1"),
        ("regexp_like('ABC', 'b')", "0"),
        ("regexp_like('ÄBC', '(?i)äb')", "1"),
        ("NULL REGEXP 'a'", "0"),
        ("NULL REGEXP NULL", "0"),
        ("'' REGEXP ''", "1"),
        ("x'' REGEXP '^$'", "1"),
        (r"12.5 REGEXP '^\d+\.5$'", "1"),
        ("x'6162' REGEXP 'ab'", "1"),
        ("x'61ff' REGEXP 'a'", "0"),
        ("x'610062' REGEXP 'b'", "0"),
        (r"regexp_substr('the year 2021', '\d+')", "'2021'"),
        ("regexp_substr('abc', 'x')", "NULL"),
        ("regexp_substr('abc', 'x*')", "''"),
        ("regexp_substr(NULL, 'x')", "NULL"),
        ("regexp_capture('abcdef', 'b(.)d')", "'bcd'"),
        ("regexp_capture('abcdef', 'b(.)d', 1)", "'c'"),
        ("regexp_capture('abcdef', 'b(.)d', 2)", "NULL"),
        ("regexp_capture('abcdef', 'b(.)d', -1)", "NULL"),
        ("regexp_capture('b', '(a)|(b)', 1)", "''"),
        ("regexp_capture('a', '(a)|(b)', 2)", "NULL"),
    ]);
}

#[test]
fn patterns_mean_what_they_mean_in_pcre() {
    check(&[
        (r"regexp_substr('a cat cat', '\b(\w+) \1\b')", "'cat cat'"),
        (r"regexp_substr('a1 b2', '(?<=b)\d(?!x)')", "'2'"),
        (
            r"regexp_substr('x(a(b))', '(\((?:[^()]|\g<1>)*\))')",
            "'(a(b))'",
        ),
        ("('a' || char(10)) REGEXP '^a$'", "1"),
        (r"('a' || char(10, 10)) REGEXP 'a\Z'", "0"),
        (r"regexp_substr('fa b', '.\h.')", "'a b'"),
        (r"regexp_substr('a <b>', '\<b\>')", "'<b>'"),
        ("regexp_substr('a[&~]', '[][&&~~]+')", "'[&~]'"),
        ("regexp_substr('a-./', '[--/]+')", "'-./'"),
        ("regexp_substr('a+,-', '[+--]+')", "'+,-'"),
        (r"regexp_substr('axb a.$', '\Qa.$\E')", "'a.$'"),
        ("regexp_substr('1été2', '[[:alpha:]]+')", "'été'"),
        ("regexp_substr('été12', '[[:^alpha:]]+')", "'12'"),
        // One statement meets texts with and without a newline at the end.
        (
            "(SELECT group_concat(value REGEXP 'a$') FROM json_each('[\"a\",\"a\\n\",\"ab\",\"a\\n\"]'))",
            "'1,1,0,1'",
        ),
        (
            "(SELECT group_concat('a' REGEXP value) FROM json_each('[\"a\",\"b\",\"a|b\"]'))",
            "'1,0,1'",
        ),
    ]);
}

#[test]
fn regexp_replace_replaces_every_match() {
    check(&[
        (r"regexp_replace('a1b22', '\d+', '#')", "'a#b#'"),
        (
            r"regexp_replace('a b', '(\w) (?<z>\w)', '$2$1x${z}$$')",
            "'baxb$'",
        ),
        (
            r"regexp_replace('an été', '(\w)(\w*)', '\u$1$2\.')",
            "'An. Été.'",
        ),
        (r"regexp_replace('ab', '(a)', '\U$1x\Ey\x41')", "'AXyAb'"),
        ("regexp_replace('baaé', 'a*', '-')", "'-b--é-'"),
        ("regexp_replace(12, 'x', 'y')", "12"),
        ("regexp_replace(12, '1', '')", "'2'"),
        (
            "regexp_replace('ab', '(a)|(?<b>b)', '<$1,$b>')",
            "'<a,><,b>'",
        ),
        ("regexp_replace(NULL, 'a', 'b')", "NULL"),
    ]);
}

#[test]
fn a_bad_or_costly_pattern_fails_its_statement_and_says_why() {
    let mut node = Node::new();
    for (expression, expected) in [
        ("'a' REGEXP NULL", "missing regexp pattern"),
        (r"regexp_replace('a b', '(a) (b)', '\2 \1')", "write $1"),
        ("regexp_replace('ab', 'a', 'US$')", "$$ for a dollar sign"),
        (
            "regexp_replace('ab', '(a)', '$2')",
            "a group that the pattern has",
        ),
        (
            "regexp_replace('ab', '(a)', '$name')",
            "a group that the pattern has",
        ),
        ("regexp_replace('ab', 'a', NULL)", "the replacement is NULL"),
        ("regexp_replace(x'61ff', 'a', 'b')", "not UTF-8"),
        (
            "'a' REGEXP '(a'",
            "invalid regexp pattern '(a': Opening parenthesis",
        ),
        ("'a' REGEXP '[z-a]'", "invalid character class range"),
        (
            "regexp_capture('a', 'a', '0')",
            "group number should be integer",
        ),
        (
            "'a' REGEXP printf('%.50001c', 'a')",
            "it has 50001 bytes, the limit is 50000",
        ),
        (r"'a' REGEXP '(\w{100}){100}'", "it is too large"),
        (
            r"'a' REGEXP replace(printf('%.99c', 'x'), 'x', '(?=\w{99})')",
            "it is too large",
        ),
        (
            r"printf('%.40cbc', 'a') REGEXP '^(a|aa|a)+\1c'",
            "backtracks too much",
        ),
        (
            "regexp_replace(printf('%.99c', 'a'), 'a+', printf('%.9c', 'b') || replace(printf('%.700000c', 'x'), 'x', '$0'))",
            "string or blob too big",
        ),
    ] {
        let message = node.refused(&format!("SELECT {expression}"));
        assert!(message.contains(expected), "{expression}: {message}");
    }
}

#[test]
fn the_bounds_admit_ordinary_patterns_and_long_texts() {
    check(&[
        (r"'name' REGEXP '^\w{3,255}$'", "1"),
        (r"printf('%.20000c', 'a') REGEXP '.*\bword\b.*'", "0"),
        ("printf('%.5000cb', 'a') REGEXP '^(a+)+$'", "0"),
    ]);
}

#[test]
fn uuids_are_converted_and_what_is_none_gives_null() {
    let plain = "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'";
    check(&[
        ("uuid_str('{A0EEBC99-9c0b4ef8-bb6d6bb9-bd380a11}')", plain),
        ("uuid_str('a0eebc999c0b4ef8bb6d6bb9bd380a11')", plain),
        ("uuid_str(x'a0eebc999c0b4ef8bb6d6bb9bd380a11')", plain),
        (
            &format!("uuid_blob({plain})"),
            "X'A0EEBC999C0B4EF8BB6D6BB9BD380A11'",
        ),
        (
            "uuid_str(uuid_blob(zeroblob(16)))",
            "'00000000-0000-0000-0000-000000000000'",
        ),
        ("uuid_str('a0eebc999c0b4ef8bb6d6bb9bd380a110')", "NULL"),
        ("uuid_str('a-0eebc999c0b4ef8bb6d6bb9bd380a11')", "NULL"),
        ("uuid_blob(x'00')", "NULL"),
        ("uuid_blob(7)", "NULL"),
        (
            "uuid7_timestamp_ms('017f22e2-79b0-7cc3-98c4-dc0c0c07398f')",
            "1645557742000",
        ),
        ("uuid7_timestamp_ms(uuid4())", "NULL"),
        (
            "abs(uuid7_timestamp_ms(uuid7()) / 1000 - unixepoch()) < 600",
            "1",
        ),
    ]);
}

#[test]
fn the_schema_may_use_them_and_each_row_gets_a_new_uuid() {
    let mut node = Node::new();
    node.commit(
        r"CREATE TABLE t(id DEFAULT (uuid4()) UNIQUE, mail CHECK (mail REGEXP '^\S+@\S+$'),
                         host AS (regexp_capture(mail, '@(.*)', 1)) STORED);
          CREATE INDEX by_name ON t(regexp_replace(mail, '@.*', '')) WHERE regexp_like(mail, 'a');
          CREATE TABLE log(id UNIQUE);
          CREATE TRIGGER logged AFTER INSERT ON t BEGIN INSERT INTO log VALUES(gen_random_uuid()), (uuid7()); END;
          CREATE VIEW v AS SELECT host FROM t WHERE id REGEXP '^[0-9a-f-]{14}4...-[89ab]...-.{12}$';
          INSERT INTO t(mail) VALUES('a@one'), ('b@two');",
    );
    let rows = node
        .read("SELECT * FROM v ORDER BY 1")
        .1
        .statements
        .remove(0)
        .rows;
    assert_eq!(rows, ["one", "two"].map(|host| [Value::Text(host.into())]));
    assert_eq!(
        node.read("SELECT count(DISTINCT uuid4()) FROM log")
            .1
            .integer(),
        4
    );
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
    let message = node.refused("INSERT INTO t(mail) VALUES('nobody')");
    assert!(message.starts_with("CHECK constraint failed"), "{message}");
    let message = node.refused("CREATE INDEX random ON t(uuid4())");
    assert!(message.starts_with("non-deterministic"), "{message}");
}
