//! Which table a statement writes, and which it reads.

use tidemark_protocol::sql::{SavepointOp, Verb, first_statement, head, lower_name, tokens};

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
    Savepoint(SavepointOp),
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
        let head = head(sql);
        let Some(named) = head.table() else {
            return head.savepoint().map_or(Self::Other, Self::Savepoint);
        };
        let table = match named.schema.filter(|it| it != "main") {
            Some(schema) => format!("{schema}.{}", named.name),
            None => named.name,
        };
        match (head.verb, first_statement(named.rest).next()) {
            (Verb::Drop, _) => Self::Drop(table),
            (Verb::Delete, None) => Self::Empty(table),
            (Verb::Alter, _) => Self::of_alteration(table, &words(named.rest)),
            (Verb::Insert | Verb::Update | Verb::Create, _)
                if tokens(sql).any(|it| it.is("from")) =>
            {
                let words = words(sql);
                let is_source =
                    |it: &&[String]| ["from", "join"].contains(&&*it[0]) && it[1] != "(";
                let verb = &sql[..sql.len() - named.rest.len()];
                Self::Copy(CopyRows {
                    table,
                    replaces: head.verb == Verb::Insert
                        && tokens(verb).any(|it| it.depth == 0 && it.is("replace")),
                    sources: Vec::from_iter(
                        words.windows(2).filter(is_source).map(|it| it[1].clone()),
                    ),
                    names: words.into_iter().skip_while(|it| it != "from").collect(),
                })
            }
            _ => Self::Other,
        }
    }

    fn of_alteration(table: String, words: &[String]) -> Self {
        match Vec::from_iter(words.iter().map(String::as_str))[..] {
            ["rename", "to", to] => Self::Rename {
                from: table,
                to: to.to_owned(),
            },
            ["rename", .., from, "to", to] => Self::RenameColumn {
                table,
                from: from.to_owned(),
                to: to.to_owned(),
            },
            ["drop", ..] => Self::DropColumn(table),
            _ => Self::Other,
        }
    }

    /// Returns what remains of a step whose table is a temporary one. Such a table may have the name of a stored one, and hide it.
    pub(in crate::sql) fn on_temporary_table(self) -> Self {
        // Its drop may still reach stored tables, through a trigger.
        if let Self::Drop(table) = self {
            return Self::Drop(format!("temp.{table}"));
        }
        let Self::Copy(copy) = self else {
            return Self::Other;
        };
        let table = format!("temp.{}", copy.table);
        Self::Copy(CopyRows { table, ..copy })
    }
}

/// Returns the tokens of a statement as SQLite compares names, and without `main.` before them.
fn words(sql: &str) -> Vec<String> {
    let mut words = Vec::new();
    for token in first_statement(sql) {
        if !token.is(".") || words.pop_if(|it| it == "main").is_none() {
            words.push(lower_name(token.text));
        }
    }
    words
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
