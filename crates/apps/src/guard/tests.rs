//! Tests the detection of SQL guards that can never reject a call, and that similar valid guards are accepted.

use super::GuardFlaw;
use crate::parse_statements;

#[track_caller]
fn check(expected: Option<GuardFlaw>, guards: &[&str]) {
    let views = [
        ("counted", "SELECT count(*) AS n FROM m"),
        ("everybody", "SELECT u FROM m"),
    ];
    let views =
        views.map(|(name, query)| (name.to_owned(), format!("CREATE VIEW {name} AS {query}")));
    for sql in guards {
        let parsed = parse_statements(&format!("-- name: a\n-- shared\n-- require: no\n{sql}"));
        assert_eq!(
            parsed.expect("a definition")[0].steps[0].guard_flaw(&views),
            expected,
            "{sql}"
        );
    }
}

#[test]
fn select_that_always_has_a_row_is_found() {
    let guards = [
        "SELECT EXISTS (SELECT 1 FROM m WHERE u = $sub)",
        "select not exists (select 1 from m where u = $sub) as ok",
        "SELECT (SELECT 1 FROM m WHERE u = $sub)",
        "SELECT $sub IS NOT DISTINCT FROM 'ada'",
        "SELECT count(*) > 0 FROM m WHERE u = $sub ORDER BY 1 LIMIT 1",
        "SELECT u, coalesce(\"MAX\"(min(n, 1)), 0) FROM m WHERE u = $sub",
        "SELECT json_group_array(u) FILTER (WHERE u = $sub) FROM m",
        "SELECT sum(count(*)) OVER () FROM m LIMIT 1 OFFSET 0",
        "SELECT count(*) FROM m HAVING count(*) >= 0",
        "VALUES ($sub = 'ada')",
        "SELECT * FROM (SELECT total(n) FROM m) AS t",
        "WITH a(n) AS MATERIALIZED (SELECT sum(n) FROM m), b AS (SELECT n FROM a) SELECT 1 FROM b, a",
        "WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 3) SELECT i FROM r",
        "SELECT n FROM Counted GROUP BY n",
        "WITH counted AS (SELECT 1 FROM m) SELECT 1 FROM main.[counted]",
        "SELECT 1 FROM (SELECT 1) LEFT OUTER JOIN m ON u = $sub",
        "SELECT 1 FROM m RIGHT JOIN counted USING (n)",
        "SELECT 1 FROM m UNION ALL VALUES (0)",
        "SELECT 1 EXCEPT SELECT 1 FROM m UNION SELECT avg(n) FROM m",
        "SELECT 1 WHERE EXISTS (SELECT count(*) FROM m WHERE u = $sub)",
        "SELECT 1 WHERE $sub = 'ada' OR (1 = 1 AND true)",
    ];
    check(Some(GuardFlaw::AlwaysReturnsRow), &guards);
}

#[test]
fn guard_that_can_fail_is_accepted() {
    let guards = [
        "SELECT 1 FROM m WHERE u = $sub",
        "SELECT 1 WHERE EXISTS (SELECT 1 FROM m WHERE u = $sub)",
        "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM m WHERE u = $sub)",
        "SELECT 1 WHERE (SELECT count(*) FROM m WHERE u = $sub OR 1)",
        "SELECT 1 WHERE 1 = 1 AND $sub BETWEEN 1 AND 2",
        "SELECT 1 WHERE CASE WHEN 0 OR 1 OR 0 THEN $sub END",
        "SELECT count(*) FROM m HAVING count(*) < 5",
        "SELECT count(*) FROM m GROUP BY u",
        "SELECT max(n, 1), 'count(*)' AS count FROM m",
        "SELECT count(*) OVER (), sum(n) FILTER (WHERE n) OVER w FROM m WINDOW w AS ()",
        "SELECT (SELECT count(*) FROM m) FROM m",
        "SELECT u ->> 'a' FROM m",
        "SELECT u, n = 1 AS ok FROM m WHERE u = $sub AND ok",
        "SELECT 1 FROM (SELECT n = 1 AS ok FROM m WHERE u = $sub) WHERE ok",
        "SELECT (SELECT n FROM m WHERE u = $sub) AS n FROM m",
        "SELECT count(*) FILTER (WHERE n = 1) AS c FROM m HAVING c > 0",
        "SELECT 1 FROM counted WHERE n > 0",
        "SELECT 1 FROM counted, m",
        "SELECT 1 FROM counted JOIN (SELECT 1) ON n > 0",
        "SELECT 1 FROM counted NATURAL JOIN (SELECT 1 AS n)",
        "SELECT 1 FROM m LEFT JOIN counted",
        "SELECT 1 FROM json_each($sub)",
        "WITH counted AS (SELECT 1 FROM m) SELECT 1 FROM counted",
        "WITH m AS (SELECT 1) SELECT 1 FROM everybody",
        "WITH RECURSIVE r AS (SELECT n FROM m UNION SELECT n FROM r) SELECT 1 FROM r",
        "SELECT $sub INTERSECT SELECT 'ada'",
        "SELECT 1 UNION SELECT 2 EXCEPT SELECT n FROM m",
        "SELECT 1 UNION ALL SELECT 1 FROM m LIMIT 1 OFFSET 1",
        "SELECT 1 LIMIT (SELECT count(*) FROM m)",
        "UPDATE m SET n = (SELECT count(*) FROM m)",
        "INSERT OR IGNORE INTO m VALUES ($sub, 1)",
        "INSERT INTO m SELECT $sub, 1 WHERE $sub <> ''",
        "INSERT INTO m VALUES ($sub, 1) ON CONFLICT DO NOTHING",
        "INSERT INTO m VALUES ($sub, 1) ON CONFLICT DO UPDATE SET n = 1 WHERE u = $sub",
    ];
    check(None, &guards);
}

#[test]
fn guard_that_checks_less_than_it_seems_to_is_found() {
    check(
        Some(GuardFlaw::SelectsCondition),
        &[
            "SELECT n = 1 FROM m WHERE u = $sub",
            "SELECT (n = 1) AS ok FROM m WHERE u = $sub",
            "SELECT iif(n = 1, 1, NULL) FROM m WHERE u = $sub",
            "SELECT coalesce((u ->> 'a' = 1), 0) ok FROM m",
            "SELECT u, n = 1 FROM m WHERE u = $sub",
            "SELECT (SELECT n = 1) FROM m WHERE u = $sub",
            "SELECT n FROM m WHERE u = $sub UNION SELECT u = $sub FROM m",
            "SELECT ok FROM (SELECT u, n = 1 AS ok FROM m WHERE u = $sub)",
            "SELECT 1 WHERE EXISTS (SELECT n = 1 FROM m WHERE u = $sub)",
        ],
    );
    let inserts = [
        "INSERT INTO m SELECT $sub, count(*) FROM m RETURNING n",
        "INSERT INTO m VALUES ($sub, 1) ON CONFLICT DO UPDATE SET n = 1",
    ];
    check(Some(GuardFlaw::AlwaysInserts), &inserts);
}

#[test]
fn deep_nesting_does_not_exhaust_the_stack() {
    for depth in [90, 100_000] {
        let (open, close) = ("(".repeat(depth), ")".repeat(depth));
        check(
            None,
            &[&format!(
                "WITH a AS (SELECT 1 FROM {open}a{close}) SELECT 1 FROM a"
            )],
        );
    }
}
