//! Splits a query into its clauses. It does not check the syntax, which SQLite does.

use std::borrow::Cow;

use tidemark_protocol::sql::{Token, tokens, unquoted};

/// The maximum nesting depth of parentheses.
const DEPTH_MAX: usize = 100;
/// These words end a clause of a SELECT.
const CLAUSES: [&str; 8] = [
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "ORDER",
    "LIMIT",
    "EXCEPT",
    "INTERSECT",
];

pub(super) enum Item<'t> {
    Token(Token<'t>),
    /// The items inside a pair of parentheses.
    Group(Vec<Item<'t>>),
}

/// A table of a WITH clause.
pub(super) struct Table<'a> {
    pub(super) name: Cow<'a, str>,
    pub(super) query: &'a [Item<'a>],
}

/// The clauses of one SELECT, without their keywords.
pub(super) struct Select<'a> {
    pub(super) columns: &'a [Item<'a>],
    pub(super) from: Option<&'a [Item<'a>]>,
    pub(super) filter: Option<&'a [Item<'a>]>,
    pub(super) is_grouped: bool,
    pub(super) having: Option<&'a [Item<'a>]>,
}

impl Item<'_> {
    pub(super) fn is(&self, word: &str) -> bool {
        self.is_any(&[word])
    }

    pub(super) fn is_any(&self, words: &[&str]) -> bool {
        matches!(self, Self::Token(it) if it.is_any(words))
    }

    /// Whether this item is the identifier `name`, with or without quotes.
    pub(super) fn names(&self, name: &str) -> bool {
        matches!(self, Self::Token(it) if unquoted(it.text).eq_ignore_ascii_case(name))
    }

    pub(super) fn is_positive(&self) -> bool {
        matches!(self, Self::Token(it) if it.text.parse().is_ok_and(|number: u64| number > 0))
    }

    pub(super) fn is_query(&self) -> bool {
        matches!(self, Self::Group(inner) if position(inner, &["SELECT", "VALUES"]).is_some())
    }
}

impl<'a> Select<'a> {
    pub(super) fn of(items: &'a [Item<'a>]) -> Option<Self> {
        let clause = |keyword| {
            let rest = &items[position(items, &[keyword])? + 1..];
            Some(&rest[..position(rest, &CLAUSES).unwrap_or(rest.len())])
        };
        Some(Self {
            columns: clause("SELECT")?,
            from: clause("FROM"),
            filter: clause("WHERE"),
            is_grouped: clause("GROUP").is_some(),
            having: clause("HAVING"),
        })
    }
}

/// Returns `None` if the parentheses do not match, or are nested too deeply.
pub(super) fn parse(sql: &str) -> Option<Vec<Item<'_>>> {
    let (mut outer, mut items) = (Vec::new(), Vec::new());
    for token in tokens(sql) {
        match token.text {
            "(" if outer.len() == DEPTH_MAX => return None,
            "(" => outer.push(std::mem::take(&mut items)),
            ")" => {
                let inner = std::mem::replace(&mut items, outer.pop()?);
                items.push(Item::Group(inner));
            }
            // `IS DISTINCT FROM` begins no clause.
            _ if token.is("FROM")
                && items.last().is_some_and(|it: &Item<'_>| it.is("DISTINCT")) => {}
            _ => items.push(Item::Token(token)),
        }
    }
    outer.is_empty().then_some(items)
}

/// Finds the first of these words outside parentheses.
pub(super) fn position(items: &[Item<'_>], words: &[&str]) -> Option<usize> {
    items.iter().position(|it| it.is_any(words))
}

/// Returns the parts between these words.
pub(super) fn split<'a>(items: &'a [Item<'a>], words: &[&str]) -> Vec<&'a [Item<'a>]> {
    items.split(|it| it.is_any(words)).collect()
}

/// Returns the tables of a statement's WITH clause, and the rest of the statement.
pub(super) fn split_ctes<'a>(statement: &'a [Item<'a>]) -> (Vec<Table<'a>>, &'a [Item<'a>]) {
    let verb = position(
        statement,
        &["SELECT", "VALUES", "INSERT", "UPDATE", "DELETE"],
    );
    let (with, rest) = statement.split_at(verb.unwrap_or(0));
    let table = |part: &'a [Item<'a>]| match part {
        [Item::Token(name), .., Item::Group(query)] => Some(Table {
            name: unquoted(name.text),
            query,
        }),
        _ => None,
    };
    let parts = split(with, &["WITH", "RECURSIVE", ","]);
    (parts.into_iter().filter_map(table).collect(), rest)
}
