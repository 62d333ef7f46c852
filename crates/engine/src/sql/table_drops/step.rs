//! Which table a statement writes, and which it reads.

use tidemark_protocol::sql::{tokens, unquoted};

/// A statement's effect, as far as the check of drops needs it. Names are in lower case.
#[derive(PartialEq, Eq, Debug)]
pub(in crate::sql) enum Step {
    Drop(String),
    /// A `DELETE` without a condition.
    Empty(String),
    Copy(CopyRows),
    Rename {
        from: String,
        to: String,
    },
    RenameColumn {
        table: String,
        from: String,
        to: String,
    },
    /// An `ALTER TABLE` that drops a column of this table.
    DropColumn(String),
    Savepoint(String),
    Release(String),
    RollBackTo(String),
    Other,
}

/// An `INSERT`, `UPDATE` or `CREATE TABLE` that has a `FROM`.
#[derive(PartialEq, Eq, Debug)]
pub(in crate::sql) struct CopyRows {
    pub(super) table: String,
    /// The statement is a REPLACE, which deletes conflicting rows.
    pub(super) replaces: bool,
    /// The name after each `FROM` and `JOIN`.
    pub(super) sources: Vec<String>,
    /// Every word after the first `FROM`.
    pub(super) names: Vec<String>,
}

impl Step {
    pub(in crate::sql) fn of(sql: &str) -> Self {
        if let Some(step) = Self::of_savepoint(sql) {
            return step;
        }
        let has_from = tokens(sql).any(|token| token.is("from"));
        let changes_schema = tokens(sql).take(1).any(|it| it.is_any(&["drop", "alter"]));
        if !has_from && !changes_schema {
            return Self::Other;
        }
        let mut words: Vec<String> = Vec::new();
        // Where the statement itself begins, after any WITH.
        let (mut verb, mut depth) = (None, 0);
        for token in tokens(sql).filter(|token| !token.is_any(&["if", "not", "exists", ";"])) {
            depth += i32::from(token.is("(")) - i32::from(token.is(")"));
            let is_verb = token.is_any(&["insert", "replace", "update", "delete", "select"]);
            if depth == 0 && (is_verb || (words.is_empty() && !token.is("with"))) {
                verb.get_or_insert(words.len());
            }
            if !token.is(".") {
                words.push(unquoted(token.text).to_ascii_lowercase());
            } else if words.last().is_some_and(|it| it == "main") {
                words.pop();
            } else {
                words.push(".".to_owned());
            }
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let head = &words[verb.unwrap_or(0).min(words.len())..];
        match *head {
            ["drop", "table", table] => Self::Drop(table.to_owned()),
            ["delete", "from", table] => Self::Empty(table.to_owned()),
            ["alter", "table", from, "rename", "to", to] => Self::Rename {
                from: from.to_owned(),
                to: to.to_owned(),
            },
            ["alter", "table", table, "rename", .., from, "to", to] => Self::RenameColumn {
                table: table.to_owned(),
                from: from.to_owned(),
                to: to.to_owned(),
            },
            ["alter", "table", table, "drop", ..] => Self::DropColumn(table.to_owned()),
            ["insert" | "replace", "into", table, ..]
            | ["insert", "or", _, "into", table, ..]
            | ["update", "or", _, table, ..]
            | ["update", table, ..]
            | ["create", "table", table, ..]
            | ["create", _, "table", table, ..] => {
                let pairs = words.windows(2);
                let sources = pairs.filter(|it| ["from", "join"].contains(&it[0]) && it[1] != "(");
                let names = words.iter().skip_while(|word| **word != "from");
                Self::Copy(CopyRows {
                    table: table.to_owned(),
                    replaces: matches!(head, ["replace", ..] | ["insert", "or", "replace", ..]),
                    sources: sources.map(|pair| pair[1].to_owned()).collect(),
                    names: names.map(|name| (*name).to_owned()).collect(),
                })
            }
            _ => Self::Other,
        }
    }

    /// Returns what remains of a step whose table is a temporary one. Such a table may have the name of a stored one, and hide it.
    pub(in crate::sql) fn on_temporary_table(self) -> Self {
        let Self::Copy(copy) = self else {
            return Self::Other;
        };
        let table = format!("temp.{}", copy.table);
        Self::Copy(CopyRows { table, ..copy })
    }

    fn of_savepoint(sql: &str) -> Option<Self> {
        let mut words = tokens(sql).filter(|token| !token.is(";"));
        let step = match words.next()? {
            verb if verb.is("savepoint") => Self::Savepoint,
            verb if verb.is("release") => Self::Release,
            verb if verb.is("rollback") && words.any(|it| it.is("to")) => Self::RollBackTo,
            _ => return None,
        };
        Some(step(unquoted(words.last()?.text).to_ascii_lowercase()))
    }
}

/// Returns the tables that the statements in a trigger's body write, with their quotes.
pub(super) fn written_in(body: &str) -> impl Iterator<Item = &str> {
    let mut is_next = false;
    let mut previous = "";
    tokens(body).filter_map(move |token| {
        let was = |word| previous.eq_ignore_ascii_case(word);
        let is_table = is_next && !token.is("or") && !was("or");
        is_next = (is_next && !is_table)
            || token.is_any(&["into", "update"])
            || (was("delete") && token.is("from"));
        previous = token.text;
        is_table.then_some(token.text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_found_in_any_spelling() {
        let drop = Step::of("drop table if exists main.[Users] ;");
        assert_eq!(drop, Step::Drop("users".to_owned()));
        let sql = "WITH k AS (SELECT replace(a, 1, 2) FROM kept) INSERT OR REPLACE INTO `Post` SELECT * FROM k";
        let Step::Copy(copy) = Step::of(sql) else {
            panic!("it copies rows");
        };
        assert_eq!((copy.table.as_str(), copy.replaces), ("post", true));
        assert_eq!(copy.sources, ["kept", "k"]);
        let body = "UPDATE OR IGNORE a SET x = 1; DELETE FROM b; INSERT INTO [c] SELECT 1 FROM d;";
        assert_eq!(Vec::from_iter(written_in(body)), ["a", "b", "[c]"]);
    }

    #[test]
    fn no_text_makes_the_parser_panic() {
        let pieces: Vec<&str> = "WITH DROP ALTER TABLE INSERT INTO FROM main . ( ) ; ' t"
            .split(' ')
            .collect();
        for number in 0..pieces.len().pow(4) {
            let piece = |place| pieces[number / pieces.len().pow(place) % pieces.len()];
            let sql = [0, 1, 2, 3].map(piece).join(" ");
            if let Step::Drop(_) = Step::of(&sql) {
                assert!(sql.contains("DROP"), "{sql}");
            }
        }
    }
}
