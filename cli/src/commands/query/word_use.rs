//! Guesses whether a double-quoted word in a query was meant as a column name rather than as a string literal.
//!
//! It walks outwards from the word, through parentheses, casts and conditionals, to the expression that uses the value. A column was
//! meant if that expression needs a number, as in `sum("x")`, or a value that varies by row, as in `ORDER BY "x"`.

use std::ops::Range;

use tidemark_protocol::sql::{Token, TokenKind, tokens, unquoted};

const ARITHMETIC: [&str; 7] = ["+", "-", "*", "/", "%", "&", "~"];
const COMPARISONS: [&str; 11] = [
    "<", ">", "=", "BETWEEN", "GLOB", "IN", "IS", "ISNULL", "LIKE", "NOT", "NOTNULL",
];
const NUMERIC_FUNCTIONS: [&str; 7] = ["abs", "avg", "ceil", "floor", "round", "sum", "total"];
/// These functions return NULL for every word but "now" and "subsec".
const DATE_FUNCTIONS: [&str; 5] = ["date", "datetime", "julianday", "time", "unixepoch"];
/// These functions test their first argument, and may return another.
const CONDITIONALS: [&str; 4] = ["coalesce", "if", "ifnull", "iif"];
/// An operand of AND, or a whole expression, begins after each of these tokens.
const OPENERS: [&str; 13] = [
    "(", ",", "AND", "BY", "DISTINCT", "ELSE", "HAVING", "ON", "OR", "SELECT", "THEN", "WHEN",
    "WHERE",
];
/// An operand of AND, or a whole expression, ends before each of these tokens.
const CLOSERS: [&str; 19] = [
    ")", ",", ";", "AND", "AS", "ASC", "DESC", "ELSE", "END", "FROM", "GROUP", "HAVING", "LIMIT",
    "OR", "ORDER", "THEN", "UNION", "WHEN", "WHERE",
];

/// Whether the query sums up, tests or sorts by this double-quoted word, or compares it with a constant.
pub(crate) fn is_used_as_column(sql: &str, word: &str) -> bool {
    let tokens = Vec::from_iter(tokens(sql));
    let mut has_alias = false;
    (1..tokens.len())
        .filter(|at| tokens[*at].text.starts_with('"') && unquoted(tokens[*at].text) == word)
        .any(|at| {
            // After `AS "pro"`, a later `"pro"` may refer to that alias, so it is no evidence of a missing column.
            has_alias |= tokens[at - 1].is("AS");
            needs_column(&tokens, at..at + 1, word, has_alias)
        })
}

/// Whether the word is a whole result column with an alias, as in `"dept" AS d`, and the query or `combine` sums that alias up.
pub(super) fn is_summed_by_alias(sql: &str, combine: &str, word: &str) -> bool {
    let tokens = Vec::from_iter(tokens(sql).chain(tokens(combine)));
    let is_summed = |alias: &Token<'_>| {
        tokens.windows(4).any(|call| {
            call[0].is_any(&NUMERIC_FUNCTIONS)
                && call[1].is("(")
                && unquoted(call[2].text).eq_ignore_ascii_case(&unquoted(alias.text))
                && call[3].is(")")
        })
    };
    looks_like_name(word)
        && tokens.windows(4).any(|column| {
            column[0].is_any(&["SELECT", "DISTINCT", ","])
                && column[1].text.starts_with('"')
                && unquoted(column[1].text) == word
                && is_summed(&column[if column[2].is("AS") { 3 } else { 2 }])
        })
}

/// Whether the word begins as names do. A word such as "12" is a valid string in arithmetic, because SQLite converts it to a number.
fn looks_like_name(word: &str) -> bool {
    word.starts_with(|it: char| it.is_alphabetic() || it == '_')
}

fn needs_column(tokens: &[Token<'_>], mut span: Range<usize>, word: &str, has_alias: bool) -> bool {
    let is_name = looks_like_name(word);
    // Whether the expression in `span` has no other value than the word.
    let mut is_constant = true;
    loop {
        let (before, after) = (&tokens[..span.start], &tokens[span.end..]);
        let follows = |words: &[&str]| before.last().is_some_and(|it| it.is_any(words));
        let precedes = |words: &[&str]| after.first().is_some_and(|it| it.is_any(words));
        // `||` and JSON's arrows take strings, and bind more tightly than arithmetic.
        let is_after_arrow = follows(&[">"])
            && before
                .iter()
                .rfind(|it| !it.is(">"))
                .is_some_and(|it| it.is("-"));
        if follows(&["|", "."]) || precedes(&["|", "."]) || is_after_arrow {
            return false;
        }
        if follows(&ARITHMETIC) || precedes(&ARITHMETIC) {
            return is_name && !has_alias;
        }
        let is_argument = follows(&["(", ",", "DISTINCT", "THEN", "ELSE"])
            && precedes(&[")", ",", "AS", "WHEN", "ELSE", "END"]);
        let group = enclosing_group(tokens, &span).filter(|it| is_argument && it.start > 0);
        let Some(mut group) = group else {
            return is_constant && !has_alias && is_constant_test(before, after, is_name);
        };
        let (function, inner) = (
            &tokens[group.start - 1],
            &tokens[group.start + 1..group.end - 1],
        );
        let is_only_argument = follows(&["(", "DISTINCT"]) && precedes(&[")"]);
        if tokens[group.start].is("CASE") {
            is_constant = false;
        } else if function.kind == TokenKind::Sign || function.is_any(&OPENERS) {
            if !is_only_argument {
                return false;
            }
        } else if function.is_any(&NUMERIC_FUNCTIONS) {
            return is_name;
        } else if (function.is_any(&DATE_FUNCTIONS) && follows(&["("]))
            || (function.is("strftime") && span.start == group.start + 3)
        {
            let is_now = ["now", "subsec", "subsecond"].contains(&&*word.to_ascii_lowercase());
            return is_name && is_constant && !is_now;
        } else if function.is_any(&["count", "max", "min"]) && is_only_argument {
            // `max(CASE WHEN … THEN "yes" END)` makes sense with a string.
            return is_constant;
        } else {
            if function.is("CAST") {
                let target = after
                    .get(1)
                    .map(|it| it.text.to_ascii_uppercase())
                    .unwrap_or_default();
                if !["BLOB", "CHAR", "CLOB", "TEXT"]
                    .iter()
                    .any(|it| target.contains(it))
                {
                    return is_name;
                }
            } else if (function.is_any(&CONDITIONALS) || function.is("nullif"))
                && follows(&["("])
                && is_constant
            {
                return word.parse::<f64>().is_err();
            } else if function.is_any(&CONDITIONALS) || function.is_any(&["max", "min"]) {
                is_constant = false;
            } else {
                return is_constant
                    && is_only_argument
                    && follows(&["DISTINCT"])
                    && inner[0].is("DISTINCT");
            }
            group.start -= 1;
        }
        span = group;
    }
}

/// Returns a function that takes tokens in turn, and says how many parentheses and CASEs are open after each.
fn depth_counter() -> impl FnMut(&Token<'_>) -> isize {
    let mut depth = 0;
    move |token| {
        depth +=
            isize::from(token.is_any(&["(", "CASE"])) - isize::from(token.is_any(&[")", "END"]));
        depth
    }
}

/// Finds the nearest parentheses, or CASE and END, around a span. The result includes them.
fn enclosing_group(tokens: &[Token<'_>], span: &Range<usize>) -> Option<Range<usize>> {
    let (mut left, mut right) = (depth_counter(), depth_counter());
    let open = tokens[..span.start].iter().rposition(|it| left(it) > 0)?;
    let close = tokens[span.end..].iter().position(|it| right(it) < 0)?;
    Some(open..span.end + close + 1)
}

/// Whether a constant between these tokens makes a condition or a sort key that is the same for all rows. A comparison with
/// the present time counts only if the word `is_name`, since it makes sense for "2026-01-01".
fn is_constant_test(before: &[Token<'_>], after: &[Token<'_>], is_name: bool) -> bool {
    let Some(opener) = before.iter().rposition(|it| it.is_any(&OPENERS)) else {
        return false;
    };
    let (mut depth, mut is_in_between) = (depth_counter(), false);
    let right = after.iter().take_while(|it| {
        is_in_between |= it.is("BETWEEN");
        let is_nested = depth(it) + isize::from(it.is_any(&[")", "END"])) > 0;
        is_nested || !it.is_any(&CLOSERS) || (it.is("AND") && std::mem::take(&mut is_in_between))
    });
    let left = &before[opener + 1..];
    let rest = Vec::from_iter(left.iter().chain(right));
    let is_constant = |it: &&Token<'_>| {
        matches!(it.kind, TokenKind::Literal | TokenKind::Sign)
            || it.is_any(&COMPARISONS)
            || it.is_any(&["AND", "NULL", "TRUE", "FALSE"])
            || (is_name && it.is_any(&["CURRENT_DATE", "CURRENT_TIMESTAMP"]))
    };
    // Without the parenthesis, `date` or `time` is a column.
    let is_date_call = |at: usize| {
        is_name
            && (rest[at].is_any(&DATE_FUNCTIONS) || rest[at].is("strftime"))
            && rest.get(at + 1).is_some_and(|it| it.is("("))
    };
    let is_test = before[opener].is_any(&["BY", "HAVING", "WHERE"])
        || matches!(before, [.., case, when] if case.is("CASE") && when.is("WHEN"))
        || rest.iter().any(|it| it.is_any(&COMPARISONS));
    // A closing parenthesis on the left ends a call or a subquery, and the opener lies inside that.
    is_test
        && (0..rest.len()).all(|at| is_constant(&rest[at]) || is_date_call(at))
        && !left.iter().any(|it| it.is(")"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tested_argument_is_a_column_and_a_fallback_is_not() {
        for (sql, expected) in [
            (r#"SELECT sum(coalesce("dept", 0)) FROM t"#, true),
            (r#"SELECT IFNULL("dept", 0) AS "dept" FROM t"#, true),
            (r#"SELECT sum(id * "dept") FROM t"#, true),
            (r#"SELECT count(DISTINCT "dept") FROM t"#, true),
            (r#"SELECT coalesce(a, "dept") FROM t"#, false),
            (r#"SELECT coalesce("dept" || a, '') FROM t"#, false),
        ] {
            assert_eq!(is_used_as_column(sql, "dept"), expected, "{sql}");
        }
    }

    #[test]
    fn word_is_a_column_if_its_alias_is_summed_up() {
        for (sql, combine, expected) in [
            (r#"SELECT "x" AS d FROM t"#, "SELECT sum(D)", true),
            (r#"SELECT avg(d) FROM (SELECT 1, "x" d)"#, "", true),
            (r#"SELECT "x" AS d FROM t"#, "SELECT sum(d = 'x')", false),
            (r#"SELECT a = "x" AS d FROM t"#, "SELECT sum(d)", false),
        ] {
            assert_eq!(is_summed_by_alias(sql, combine, "x"), expected, "{sql}");
        }
    }

    /// In each query, `@` stands for the word.
    #[track_caller]
    fn check(word: &str, expected: bool, queries: &[&str]) {
        for query in queries {
            let sql = format!("SELECT {}", query.replace('@', &format!("\"{word}\"")));
            assert_eq!(is_used_as_column(&sql, word), expected, "{sql}");
        }
    }

    #[test]
    fn word_is_a_column_where_its_value_must_be_a_number_or_must_vary() {
        let queries = [
            "CAST(@ AS int)",
            "max((@))",
            "min(CAST(@ AS text))",
            "-@ AS @",
            "id - (@)",
            "@ - 1",
            "sum(CASE WHEN id > 1 THEN @ ELSE id END)",
            "avg(iif(id IN (1, 2), 0, (@)))",
            "total(coalesce(id, CASE WHEN id THEN max(@, 0) END))",
            "group_concat(DISTINCT @)",
            "sum(CASE WHEN @ THEN 1 END)",
            "sum(@ > 1)",
            "1 WHERE 100<@",
            "1 WHERE id AND (@) >= -1 ORDER BY 1",
            "1 WHERE @ BETWEEN 1 AND 2 AND id",
            "1 WHERE @ NOT IN (1, 2)",
            "1 WHERE NOT @ IS NULL",
            "1 WHERE @ NOTNULL",
            "1 WHERE id AND @ ISNULL",
            "1 ORDER BY @ DESC",
            "1 WHERE @ > date('now', '-1 day')",
            "1 WHERE @ >= strftime('%Y', 'now')",
            "1 WHERE @ > current_timestamp",
            "date(@, '+1 day')",
            "strftime('%Y', @)",
        ];
        check("dept", true, &queries);
    }

    #[test]
    fn word_is_a_string_where_a_string_makes_sense() {
        let queries = [
            "@, (@), CAST(@ AS varchar(9))",
            "@ AS @ ORDER BY @",
            "sum(plan = @), sum(@ = plan)",
            "sum(CASE plan WHEN @ THEN 1 END)",
            "sum(iif(plan IS NOT @, 1, 0))",
            "count(CASE WHEN id THEN @ END)",
            "max(CASE id WHEN 1 THEN @ END)",
            "min(iif(id, @, 0))",
            "count(DISTINCT iif(id, @, NULL))",
            r#"max(iif(id, @, "free"))"#,
            "max(CASE WHEN id THEN plan ELSE @ END)",
            "count(DISTINCT coalesce(plan, @))",
            "group_concat(iif(id, @, NULL), @)",
            "sum(instr(plan, @)) - length(@)",
            "sum(nullif(id, @))",
            "data ->> @ + 1, data -> @ = 1",
            "1 WHERE data ->> 'plan' = @",
            "1 WHERE substr(plan, 1, 3) = @",
            "1 WHERE plan IN (@) OR @ IN ('a', plan)",
            "1 WHERE @ LIKE '%' || plan",
            "1 WHERE plan BETWEEN 'a' AND @",
            "1 WHERE date > @ OR @ < date(at)",
            "1 WHERE (plan, id) = (@, 1)",
            "1 WHERE iif(id, @, NULL) = 'pro'",
            "1 GROUP BY CASE WHEN id THEN @ END",
            "* FROM (SELECT DISTINCT @)",
        ];
        check("pro", false, &queries);
        check("NOW", false, &["date(@), strftime('%Y', @)"]);
        check("utc", false, &["date(at, @), strftime('%Y', at, @)"]);
        check("12", false, &["CAST(@ AS int) - @", "sum(iif(id, @, 0))"]);
    }
}
