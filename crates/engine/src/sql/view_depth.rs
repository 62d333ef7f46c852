//! Limits how deeply views may select from other views. SQLite expands them recursively, and thousands overflow the stack.

use std::collections::{HashMap, HashSet};
use std::ffi::CStr;

use tidemark_protocol::sql::{tokens, unquoted};

use crate::ffi::{Code, Connection, Step};

/// The most views in one chain. A 2 MiB stack can take twice as many.
pub(super) const CHAIN_MAX: usize = 2000;

const COUNT: &CStr = c"SELECT (SELECT count(*) FROM sqlite_schema WHERE type = 'view')
    + (SELECT count(*) FROM sqlite_temp_schema WHERE type = 'view')";
/// A chain of temporary views may continue with ordinary ones, but not the other way round.
const VIEWS: [&CStr; 2] = [
    c"SELECT name, sql FROM sqlite_temp_schema WHERE type = 'view'",
    c"SELECT name, sql FROM sqlite_schema WHERE type = 'view'",
];

/// Whether the database's views may form a chain longer than `CHAIN_MAX`.
pub(super) fn chain_is_too_long(connection: &Connection) -> Result<bool, Code> {
    let mut count = connection.prepare_internal(COUNT)?;
    count.step()?;
    if usize::try_from(count.integer(0)).is_ok_and(|count| count <= CHAIN_MAX) {
        return Ok(false);
    }
    let mut longest = 0;
    for sql in VIEWS {
        let mut rows = connection.prepare_internal(sql)?;
        let mut views = Vec::new();
        while rows.step()? == Step::Row {
            let mut text = |column| rows.text(column).unwrap_or_default().to_ascii_lowercase();
            views.push((text(0), text(1)));
        }
        longest += longest_chain(&views);
    }
    Ok(longest > CHAIN_MAX)
}

/// A bound on the longest chain among views, given by name and text. A view may read each one whose name it contains.
fn longest_chain(views: &[(String, String)]) -> usize {
    let names = views.iter().map(|(name, _)| name.as_str());
    let numbers: HashMap<&str, usize> = names.zip(0..).collect();
    let mut readers = vec![Vec::new(); views.len()];
    let mut unresolved = Vec::new();
    for (reader, (_, sql)) in views.iter().enumerate() {
        let named = tokens(sql).filter_map(|token| numbers.get(&*unquoted(token.text)).copied());
        let read: HashSet<usize> = named.filter(|view| *view != reader).collect();
        unresolved.push(read.len());
        read.into_iter().for_each(|view| readers[view].push(reader));
    }
    // Sort topologically, level by level, starting with the views that read no other view.
    let mut level: Vec<usize> = (0..views.len()).filter(|at| unresolved[*at] == 0).collect();
    let (mut levels, mut left) = (0, views.len());
    while !level.is_empty() {
        levels += 1;
        left -= level.len();
        let above = level.iter().flat_map(|view| &readers[*view]).copied();
        level = above
            .filter(|reader| {
                unresolved[*reader] -= 1;
                unresolved[*reader] == 0
            })
            .collect();
    }
    // The remaining views depend on a cycle of names, so assume that they are all in one chain.
    levels + left
}
