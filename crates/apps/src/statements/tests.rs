//! Tests the parser of files of statements.

#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn each_source_reads_as_the_same_definition() {
    let file = "\u{feff}-- shared: all\r\n-- The lists.\r\n-- name: all\r\nSELECT ':x; -- name: y' -- name: a column\r\n\r\n\
        -- NAME: add(id text, due integer?)\r\n--require:not_yours\r\nSELECT :due, $sub, :due; /* why */\r\n\
        INSERT INTO t VALUES (replace(:id, 'a', 'b'));\r\n-- A comment on the next one.\r\n";
    let definitions = parse_statements(file).unwrap();
    let steps = definitions.iter().flat_map(|it| &it.steps);
    let steps = Vec::from_iter(steps.map(|it| (it.line, it.require.as_deref(), &*it.sql)));
    assert_eq!(
        steps,
        [
            (4, None, "SELECT ':x; -- name: y'"),
            (8, Some("not_yours"), "SELECT ?1, ?2, ?1"),
            (9, None, "INSERT INTO t VALUES (replace(?1, 'a', 'b'))")
        ]
    );
    for definition in &definitions {
        let again = Definition::of_source(&definition.name, &definition.source).unwrap();
        assert_eq!(
            (&again.source, &again.arguments),
            (&definition.source, &definition.arguments)
        );
    }
}

#[test]
fn ordinary_comments_are_no_marks() {
    for comment in [
        "same owner",
        "Public",
        "Rule: only owners may delete",
        "Game: chess",
        "named parameters",
        "name, title",
        "requires login",
        "requirements: none",
        "requires sign-in",
        "TODO: index",
    ] {
        let text = format!("-- name: a\n-- {comment}\nSELECT $sub; -- {comment}");
        assert_eq!(
            parse_statements(&text).map(|it| it.len()),
            Ok(1),
            "{comment}"
        );
    }
}

#[test]
fn what_could_open_other_users_rows_is_refused_with_its_line() {
    for (body, line, reason) in [
        ("SELECT * FROM t", 1, "uses no claim"),
        ("SELECT '$sub' -- $sub", 1, "uses no claim"),
        (
            "SELECT $sub;\n-- shared\n-- name: b\nSELECT 1",
            3,
            "between a line",
        ),
        (
            "INSERT OR REPLACE INTO t VALUES ($sub)",
            2,
            "REPLACE deletes",
        ),
        (
            "WITH a AS (SELECT $sub) replace INTO t SELECT * FROM a",
            2,
            "REPLACE deletes",
        ),
        ("SELECT $sub;\nDELETE FROM t", 2, "would be dropped"),
        (
            "-- requires: x\nDELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "-- reqirement: not-yours;\nDELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "-- require x\nDELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "/* require: x */ DELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "DELETE FROM t\n-- require: x\nWHERE u = $sub",
            3,
            "inside a statement",
        ),
        (
            "DELETE FROM t WHERE u = $sub; -- require: x",
            2,
            "on a line of its own",
        ),
        (
            "DELETE FROM t WHERE u = $sub;\n-- require: x",
            1,
            "must end with",
        ),
        (
            "-- @require(x)\nDELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "DELETE FROM t WHERE u = $sub;\n-- name = purge\nDELETE FROM t",
            3,
            "write this as",
        ),
        (
            "-- requrie: x\nDELETE FROM t WHERE u = $sub",
            2,
            "write this as",
        ),
        (
            "DELETE FROM t WHERE u = $sub;\n-- name purge\nDELETE FROM t",
            3,
            "write this as",
        ),
        (
            "DELETE FROM t WHERE u = $sub;\n-- nmae: purge(a text)\nDELETE FROM t",
            3,
            "write this as",
        ),
        ("PRAGMA foreign_keys = $sub", 2, "begins with PRAGMA"),
        ("SELECT $sub, :b", 2, "not among the arguments"),
        ("SELECT $sub, ?", 2, "neither an argument"),
        ("SELECT $sub, 'open", 2, "does not close"),
        (
            "SELECT $sub;\n-- name: a\nSELECT $sub",
            3,
            "on line 1 already",
        ),
    ] {
        let error = parse_statements(&format!("-- name: a(a text)\n{body}")).unwrap_err();
        assert!(
            error.line == line && error.reason.contains(reason),
            "{body}: {error}"
        );
    }
    let error = parse_statements("-- shared\n-- name: a\nSELECT 1").unwrap_err();
    assert!(error.reason.contains("shared: all"), "{error}");
}

const RULE: &str =
    "-- rule: member(org)\n-- require: no\nSELECT 1 FROM m WHERE o = :org AND u = $sub;\n";

#[test]
fn mistakes_with_rules_and_values_are_refused_with_their_line() {
    for (body, line, reason) in [
        ("-- require: member\nSELECT $sub", 6, "is a rule"),
        ("-- require: Member\nSELECT $sub", 6, "member(…)"),
        ("-- require: membr\nSELECT $sub", 6, "looks like a rule"),
        ("-- require: membr(:a)\nSELECT 1", 5, "no rule 'membr'"),
        (
            "-- require member(:a, 1, 2)\nSELECT $sub",
            5,
            "write this as",
        ),
        ("-- require: member()\nSELECT 1", 5, "has 1, and gets 0"),
        ("-- require: member(o)\nSELECT 1", 5, "cannot take `o`"),
        (
            "-- require: member(:a) OR member(1)\nSELECT 1",
            5,
            "not among",
        ),
        ("SELECT 1;\n-- require: member(:a)", 4, "must end with"),
        (
            "DELETE FROM t;\n-- require: member(:a)\n-- name: b\nSELECT $sub",
            4,
            "meant for the next",
        ),
        (
            "SELECT $sub;\n-- rule: r\nSELECT $sub",
            6,
            "end with a check",
        ),
        (
            "SELECT $sub;\n-- rule: r\nSELECT $sub;\n-- require: member(1)",
            7,
            "would be dropped",
        ),
        (
            "SELECT $sub;\n-- rule: r\n-- require: r()",
            7,
            "no rule 'r'",
        ),
        (
            "SELECT $sub;\n-- rule: r\n-- require: x\nDELETE FROM t",
            6,
            "only select",
        ),
        ("SELECT $sub;\n-- rule: r(a text)", 6, "without types"),
        (
            "-- let: a\nSELECT $sub;\nSELECT 1",
            5,
            "has a value already",
        ),
        ("-- let: b\nSELECT :b;\nSELECT $sub", 6, "not among"),
        (
            "DELETE FROM t;\n-- let: b\nSELECT 1;\n-- require: member(:b)",
            4,
            "would return the row",
        ),
        ("-- public\nDELETE FROM t", 4, "is a write"),
        (
            "SELECT $sub;\n-- public\n-- name: b\nSELECT 1",
            6,
            "between a line",
        ),
        ("-- conflict: name taken\nDELETE FROM t", 5, "no name"),
    ] {
        let error = parse_statements(&format!("{RULE}-- name: a(a text)\n{body}")).unwrap_err();
        assert!(
            error.line == line && error.reason.contains(reason),
            "{body}: {error}"
        );
    }
}

#[test]
fn rules_that_double_each_other_reach_a_limit() {
    let mut file = RULE.replace("member", "r0");
    for at in 0..40 {
        let uses = format!("-- require: r{at}(1)\n").repeat(2);
        let _ = writeln!(file, "-- rule: r{}(a)\n{uses}", at + 1);
    }
    assert!(
        parse_statements(&file)
            .unwrap_err()
            .reason
            .contains("more than 100")
    );
}

#[test]
fn released_source_keeps_its_meaning() {
    let source = "-- name: a\n-- public\n-- rule: only owners\n-- let: them in\n-- conflict: none here\n-- require: no\nSELECT $sub";
    let released = Definition::of_source("a", source).unwrap();
    assert!(!released.is_public && !released.is_read());
}

#[test]
fn first_version_refuses_each_source_that_it_would_misread() {
    for (body, is_refused) in [
        ("-- require: no\nDELETE FROM t WHERE u = $sub", false),
        ("-- require: member(1)\nDELETE FROM t", true),
        ("-- conflict: taken\nINSERT INTO t VALUES ($sub)", true),
        ("-- public\nSELECT $sub", true),
    ] {
        let parsed = parse_statements(&format!("{RULE}-- name: a\n{body}")).unwrap();
        assert_eq!(
            parse(&parsed[0].source, false).is_err(),
            is_refused,
            "{body}"
        );
    }
}

#[test]
fn comments_that_look_like_marks_are_found_and_stay_comments() {
    let text = "-- name: add(id text)\r\n-- Conflict: t.id = taken\n-- conflicts: t.id = taken\n-- Public\n-- Role: any\n\
                -- Lets a user add a row.\nINSERT INTO t VALUES (:id, $sub, '-- Rule: a'); -- let: b\n-- conflict";
    let found = [(2, "conflict"), (3, "conflict"), (4, "public"), (7, "let")];
    assert_eq!(near_marks(text), found);
    let definitions = parse_statements(text).expect("they are comments");
    assert!(!definitions[0].is_public);
    assert_eq!(
        near_marks("-- name: a\n-- public\n-- conflict: t.id = taken\nSELECT 1;"),
        []
    );
}
