//! Guesses indexes from the words of a statement. A wrong guess only takes time, because the planner will not use it.

use tidemark_protocol::dump::{quote_text, quoted};
use tidemark_protocol::sql::{Token, TokenKind, tokens, unquoted};

use super::schema_copy::SchemaCopy;
use crate::sql::RunError;
use crate::tools::client_schema::clients_can_index;

/// Bounds the indexes that the planner is offered at once.
const CANDIDATES_MAX: usize = 512;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Index {
    pub(super) table: String,
    /// Columns or expressions, as SQL.
    pub(super) keys: Vec<String>,
}

impl Index {
    /// Returns a name such as `idx_orders_customer_id`.
    pub(super) fn name(&self) -> String {
        let text = format!("{} {}", self.table, self.keys.join(" ")).to_lowercase();
        let words = text.split(|letter: char| !letter.is_alphanumeric());
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        format!("idx_{}", words.join("_"))
    }

    pub(super) fn statement(&self, name: &str) -> String {
        let (table, keys) = (quoted(&self.table), self.keys.join(", "));
        format!("CREATE INDEX {name} ON {table} ({keys})")
    }
}

#[derive(Default)]
pub(super) struct Candidates {
    pub(super) indexes: Vec<Index>,
}

impl Candidates {
    pub(super) fn of(copy: &SchemaCopy, sql: &str) -> Result<Self, RunError> {
        let text = with_views(copy, sql)?;
        let words: Vec<_> = tokens(&text).collect();
        let words = without_qualifiers(&words);
        let mut candidates = Self::default();
        let tables = "SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY name";
        for table in copy.rows(tables)?.concat() {
            if words.iter().any(|word| is_identifier(word, &table)) {
                candidates.add_from_words(copy, &table, &words)?;
            }
            candidates.add_foreign_keys(copy, &table, &words)?;
        }
        Ok(candidates)
    }

    fn add_from_words(
        &mut self,
        copy: &SchemaCopy,
        table: &str,
        words: &[Token<'_>],
    ) -> Result<(), RunError> {
        let literal = quote_text(table);
        let columns = format!("SELECT name FROM pragma_table_xinfo({literal})");
        let columns = copy.rows(&columns)?.concat();
        let (mut keys, mut unselective) = (Vec::new(), Vec::new());
        for at in 0..words.len() {
            // Skip `x IS NULL` if `x` is mostly NULL. The planner would assume that it is selective, and ignore better indexes.
            if let [name, is, null, ..] = &words[at..]
                && is.is("IS")
                && null.is("NULL")
                && let Some(key) = column(name, &columns)
                && copy.is_mostly_null(table, &key)?
            {
                unselective.push(key);
            } else {
                keys.extend(keys_at(&words[at..], &columns));
            }
        }
        for key in &keys {
            self.add(table, vec![key.clone()]);
        }
        for clause in words.split(|word| word.is("BY")).skip(1) {
            self.add(table, sort_keys(clause, &columns));
        }
        // Also offer two-column indexes that start like an existing one, which the planner may prefer to any single column.
        let first_columns = format!(
            "SELECT c.name FROM pragma_index_list({literal}) i, pragma_index_info(i.name) c WHERE c.seqno = 0"
        );
        for first in copy.rows(&first_columns)?.concat() {
            let first = quoted(&first);
            if keys.contains(&first) || unselective.contains(&first) {
                for key in keys.iter().filter(|key| **key != first) {
                    self.add(table, vec![first.clone(), key.clone()]);
                }
            }
        }
        Ok(())
    }

    /// Adds the table's foreign key columns if the statement names their parent. Deleting a parent row searches them.
    fn add_foreign_keys(
        &mut self,
        copy: &SchemaCopy,
        table: &str,
        words: &[Token<'_>],
    ) -> Result<(), RunError> {
        let literal = quote_text(table);
        let references =
            format!("SELECT \"table\", \"from\" FROM pragma_foreign_key_list({literal})");
        for reference in copy.rows(&references)? {
            if words.iter().any(|word| is_identifier(word, &reference[0])) {
                self.add(table, vec![quoted(&reference[1])]);
            }
        }
        Ok(())
    }

    fn add(&mut self, table: &str, keys: Vec<String>) {
        let table = table.to_owned();
        let index = Index { table, keys };
        let has_room = self.indexes.len() < CANDIDATES_MAX;
        if has_room && !index.keys.is_empty() && !self.indexes.contains(&index) {
            self.indexes.push(index);
        }
    }

    /// Returns variants of `index` with the keys of each other candidate on its table appended, and prepended.
    pub(super) fn extensions<'a>(&'a self, index: &'a Index) -> impl Iterator<Item = Index> {
        let others = self.indexes.iter().filter(|other| {
            other.table == index.table && !other.keys.iter().any(|key| index.keys.contains(key))
        });
        let pairs = others.flat_map(move |other| [(index, other), (other, index)]);
        pairs.map(|(first, second)| Index {
            table: first.table.clone(),
            keys: [&first.keys[..], &second.keys[..]].concat(),
        })
    }
}

/// Appends the definition of each view that the text names, directly or through other views.
fn with_views(copy: &SchemaCopy, sql: &str) -> Result<String, RunError> {
    let mut views = copy.rows("SELECT name, sql FROM sqlite_schema WHERE type = 'view'")?;
    let mut texts = vec![sql.to_owned()];
    let mut next = 0;
    while let Some(text) = texts.get(next).cloned() {
        let words: Vec<_> = tokens(&text).collect();
        let named = views.extract_if(.., |view| {
            words.iter().any(|word| is_identifier(word, &view[0]))
        });
        texts.extend(named.map(|view| view[1].clone()));
        next += 1;
    }
    Ok(texts.join("\n;"))
}

/// Turns `o.total` into `total`.
fn without_qualifiers<'t>(words: &[Token<'t>]) -> Vec<Token<'t>> {
    let mut kept = Vec::new();
    for word in words {
        if word.is(".") {
            kept.pop();
        } else {
            kept.push(*word);
        }
    }
    kept
}

fn is_identifier(word: &Token<'_>, name: &str) -> bool {
    matches!(word.kind, TokenKind::Word | TokenKind::Quoted)
        && unquoted(word.text).eq_ignore_ascii_case(name)
}

/// Returns the quoted column that a word names.
fn column(word: &Token<'_>, columns: &[String]) -> Option<String> {
    let found = columns.iter().find(|column| is_identifier(word, column));
    found.map(|column| quoted(column))
}

/// Returns the keys that `words` begin with: a column, also with the collation of its comparison, or a function of a column.
fn keys_at(words: &[Token<'_>], columns: &[String]) -> Vec<String> {
    if let [function, open, argument, close, ..] = words
        && function.kind == TokenKind::Word
        && open.is("(")
        && clients_can_index(function.text, u16::MAX)
        && close.is(")")
        && let Some(column) = column(argument, columns)
    {
        return vec![format!("{}({column})", function.text)];
    }
    let Some(column) = column(&words[0], columns) else {
        return Vec::new();
    };
    // Both `a COLLATE x = ?` and `a = ? COLLATE x` are usual.
    let collation = words.windows(2).take(4).find(|pair| pair[0].is("COLLATE"));
    let collated = collation.map(|pair| format!("{column} COLLATE {}", pair[1].text));
    collated.into_iter().chain([column]).collect()
}

/// Returns the columns that an ORDER BY or a GROUP BY begins with. SQLite reads an index in either direction, so the first
/// key always ascends.
fn sort_keys(clause: &[Token<'_>], columns: &[String]) -> Vec<String> {
    let descends = |term: &[Token<'_>]| term.get(1).is_some_and(|word| word.is("DESC"));
    let keys = clause.split(|word| word.is(",")).map_while(|term| {
        let column = column(term.first()?, columns)?;
        let order = if descends(term) == descends(clause) {
            ""
        } else {
            " DESC"
        };
        Some(column + order)
    });
    keys.collect()
}
