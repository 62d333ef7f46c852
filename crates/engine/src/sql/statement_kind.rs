//! Classifies a statement by its first words, before it is compiled.

use tidemark_protocol::sql::{skip_to_statement, tokens};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StatementKind {
    pub(crate) verb: Verb,
    /// EXPLAIN stands before the verb.
    pub(crate) is_explained: bool,
}

/// The kinds of statements that the engine treats differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    /// A statement that changes the parsed schema: CREATE, DROP, ALTER or ANALYZE. Even *compiling* one can write, because that is
    /// when libSQL creates and drops the tables of a vector index.
    Define,
    Pragma,
    Vacuum,
    Other,
}

impl StatementKind {
    /// Classifies the first statement of `sql`.
    pub(crate) fn of(sql: &str) -> Self {
        let mut is_explained = false;
        for token in tokens(skip_to_statement(sql)) {
            let is = |word| token.is(word);
            let verb = if is("EXPLAIN") || (is_explained && (is("QUERY") || is("PLAN"))) {
                is_explained = true;
                continue;
            } else if is("CREATE") || is("DROP") || is("ALTER") || is("ANALYZE") {
                Verb::Define
            } else if is("PRAGMA") {
                Verb::Pragma
            } else if is("VACUUM") {
                Verb::Vacuum
            } else {
                break;
            };
            return Self { verb, is_explained };
        }
        let verb = Verb::Other;
        Self { verb, is_explained }
    }
}

/// Whether a text is `VACUUM`, perhaps with the name of a schema, and nothing else.
pub(crate) fn is_vacuum(sql: &str) -> bool {
    let mut words = tokens(skip_to_statement(sql)).map(|token| token.text);
    if !words
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case("VACUUM"))
    {
        return false;
    }
    let name = words.next();
    name.is_none_or(|name| !name.eq_ignore_ascii_case("INTO")) && words.all(|word| word == ";")
}

/// Whether the VACUUM that a text begins with writes to another file.
pub(super) fn is_vacuum_into(sql: &str) -> bool {
    let words = tokens(sql).map(|token| token.text);
    let mut first = words.take(3).take_while(|word| *word != ";");
    first.any(|word| word.eq_ignore_ascii_case("INTO"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verb_is_found_behind_comments_and_explain() {
        for (sql, verb, is_explained) in [
            ("; /* a */ create table t(a)", Verb::Define, false),
            ("EXPLAIN QUERY PLAN DROP INDEX i", Verb::Define, true),
            ("explain pragma x", Verb::Pragma, true),
            ("SELECT 'create'", Verb::Other, false),
            ("", Verb::Other, false),
        ] {
            assert_eq!(
                StatementKind::of(sql),
                StatementKind { verb, is_explained },
                "{sql}"
            );
        }
    }

    #[test]
    fn only_a_vacuum_by_itself_is_one() {
        for sql in ["VACUUM", " vacuum main ;; -- end", "VACUUM;"] {
            assert!(is_vacuum(sql), "{sql}");
        }
        for sql in ["VACUUM INTO 'f'", "VACUUM main INTO 'f'", "VACUUM; ANALYZE"] {
            assert!(!is_vacuum(sql), "{sql}");
        }
    }
}
