//! Tab completion of dot commands, their arguments, tables, columns and SQL keywords.

use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_client::DatabaseInfo;
use tidemark_protocol::dump::quoted;

use super::command::HELP;
use super::mode::Mode;

/// Words that begin or join the parts of a statement.
const KEYWORDS: &str = "\
    alter and as asc begin between by case cast collate column commit create cross current_timestamp default \
    delete desc distinct drop else end except exists explain foreign from group having in index inner insert \
    intersect into is join key left like limit not null offset on or order pragma primary references returning \
    rollback select set table then trigger union unique update values view when where";

/// The names of databases, tables and columns. A background task fills them in after the prompt appears.
#[derive(Clone, Default)]
pub(crate) struct SharedNames(Arc<Mutex<Names>>);

/// A column: its table, its name, and whether that table has no rowids.
pub(crate) type Column = (String, String, bool);

/// Names that may be completed.
#[derive(Clone, Default, Debug)]
pub(crate) struct Names {
    databases: Vec<String>,
    tables: Vec<String>,
    columns: Vec<String>,
    /// The WITHOUT ROWID tables, in lower case.
    without_rowid: Vec<String>,
}

impl Names {
    /// Collects the names. `found` must list the columns of each table together.
    pub(crate) fn new(databases: Vec<DatabaseInfo>, found: Vec<Column>) -> Self {
        let databases = databases.into_iter().map(|database| database.name);
        let mut tables = Vec::new();
        let mut columns = Vec::new();
        let mut without_rowid = Vec::new();
        for (table, column, has_no_rowid) in found {
            columns.push(column);
            if tables.last() == Some(&table) {
                continue;
            }
            if has_no_rowid {
                without_rowid.push(table.to_lowercase());
            }
            tables.push(table);
        }
        Self {
            databases: databases.collect(),
            tables,
            columns,
            without_rowid,
        }
    }

    /// Whether an INSERT may target a WITHOUT ROWID table, in which case the last rowid is from an earlier INSERT.
    pub(crate) fn may_lack_rowid(&self, insert: &str) -> bool {
        let insert = insert.to_lowercase();
        self.without_rowid
            .iter()
            .any(|table| insert.contains(table))
    }
}

impl SharedNames {
    pub(crate) fn set(&self, names: Names) {
        *self.0.lock() = names;
    }

    pub(crate) fn get(&self) -> Names {
        let names = self.0.lock();
        names.clone()
    }
}

/// Returns the dot commands that the help text names.
fn dot_commands() -> impl Iterator<Item = &'static str> {
    let words = HELP.split_whitespace();
    let words = words.map(|word| word.trim_end_matches([',', ';', '.', ':']));
    words.filter(|word| word.starts_with('.') && word.len() > 1)
}

/// Returns the offset of the word before the cursor, and its completions.
pub(crate) fn candidates(typed: &str, names: &Names) -> (usize, Vec<String>) {
    if typed.starts_with('.') {
        let Some((command, _)) = typed.split_once(char::is_whitespace) else {
            let fitting = dot_commands().filter(|command| command.starts_with(typed));
            return (0, sorted(fitting.map(str::to_owned)));
        };
        let start = typed.rfind(char::is_whitespace).map_or(0, |at| at + 1);
        let word = &typed[start..];
        let choice: Vec<String> = match command {
            ".open" | ".use" | ".drop" => names.databases.clone(),
            ".schema" | ".dump" => names.tables.clone(),
            ".mode" => {
                let modes = <Mode as clap::ValueEnum>::value_variants();
                modes.iter().map(|mode| mode.name()).collect()
            }
            ".pager" | ".timer" | ".timing" => vec!["on".to_owned(), "off".to_owned()],
            ".session" => ["unconstrained", "primary", "none"]
                .map(str::to_owned)
                .to_vec(),
            ".explain" | ".watch" => return sql_candidates(typed, names),
            _ => Vec::new(),
        };
        let fitting = choice.into_iter().filter(|name| has_prefix(name, word));
        return (start, sorted(fitting));
    }
    sql_candidates(typed, names)
}

/// Like [`candidates`], for SQL.
fn sql_candidates(typed: &str, names: &Names) -> (usize, Vec<String>) {
    let in_word = |c: char| c.is_alphanumeric() || c == '_';
    let start = typed
        .char_indices()
        .rev()
        .take_while(|(_, c)| in_word(*c))
        .last()
        .map_or(typed.len(), |(at, _)| at);
    let word = &typed[start..];
    if word.is_empty() {
        return (start, Vec::new());
    }
    // Complete keywords in the case in which they were begun.
    let is_upper_case = word.chars().all(|c| !c.is_lowercase());
    let keywords = KEYWORDS.split(' ').map(|keyword| match is_upper_case {
        true => keyword.to_uppercase(),
        false => keyword.to_owned(),
    });
    let names = names.tables.iter().chain(&names.columns).map(|name| {
        let begins_well = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
        let is_plain = begins_well
            && name.chars().all(in_word)
            && !KEYWORDS
                .split(' ')
                .any(|keyword| keyword == name.to_lowercase());
        (name, is_plain)
    });
    let names = names.filter(|(name, _)| has_prefix(name, word));
    let names = names.map(|(name, is_plain)| if is_plain { name.clone() } else { quoted(name) });
    let keywords = keywords.filter(|keyword| has_prefix(keyword, word));
    (start, sorted(names.chain(keywords)))
}

fn has_prefix(name: &str, word: &str) -> bool {
    let start = name.get(..word.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(word))
}

fn sorted(words: impl Iterator<Item = String>) -> Vec<String> {
    let mut words: Vec<String> = words.collect();
    words.sort_unstable();
    words.dedup();
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_without_rowids_are_known() {
        let column = |table: &str, name: &str, plain| (table.to_owned(), name.to_owned(), plain);
        let found = [
            column("Notes", "id", true),
            column("Notes", "body", true),
            column("towns", "id", false),
        ];
        let names = Names::new(Vec::new(), found.to_vec());
        assert_eq!(names.tables, ["Notes", "towns"]);
        assert!(names.may_lack_rowid("INSERT INTO notes VALUES ('a')"));
        assert!(!names.may_lack_rowid("INSERT INTO towns VALUES (1)"));
    }

    #[test]
    fn each_place_offers_what_fits_there() {
        let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let names = Names {
            databases: list(&["shop", "stock"]),
            tables: list(&["Orders", "order"]),
            columns: list(&["ordered at", "id", "id"]),
            without_rowid: Vec::new(),
        };
        let check = |typed: &str, start: usize, want: &[&str]| {
            let want: Vec<String> = list(want);
            assert_eq!(candidates(typed, &names), (start, want), "{typed}");
        };
        check(".ti", 0, &[".timer", ".timing"]);
        check(".use s", 5, &["shop", "stock"]);
        check(".mode c", 6, &["csv"]);
        check(".schema o", 8, &["Orders", "order"]);
        check(
            "SELECT i",
            7,
            &[
                "id",
                "in",
                "index",
                "inner",
                "insert",
                "intersect",
                "into",
                "is",
            ],
        );
        check("SELECT ID", 7, &["id"]);
        check(
            "select * from t where ord",
            22,
            &["\"order\"", "\"ordered at\"", "Orders", "order"],
        );
        check("DEL", 0, &["DELETE"]);
        check(".explain sel", 9, &["select"]);
        check("SELECT ", 7, &[]);
        check("SELECT 'Zürich', ta", 18, &["table"]);
    }
}
