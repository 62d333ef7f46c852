//! Matches the old and new rows of a table by key, in bounded memory and without sorting.
//!
//! Both sides are read in B-tree order, so a merge join finds every match if the key is the rowid. With another key it can miss some:
//! `REPLACE` gives a row a new rowid, and the join ignores collations. Unmatched keys are therefore collected in batches that fit in
//! memory, and each batch is looked up in one scan of the other side. Less memory means more scans, with the same result.

use std::cmp::Ordering;
use std::collections::HashMap;

use crate::change::Change;
use crate::charge::Charge;
use crate::cursor::{Cursor, Entry, Rows};
use crate::error::Result;
use crate::node::Node;
use crate::record::is_identical;
use crate::sabotage::{Fault, is_injected};
use crate::walk::{CellRanges, Walk};

/// The hash table's overhead per key.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The page and cell of the row with each key, if there is such a row.
type RowsByKey = HashMap<Box<[u8]>, Option<(u32, u16)>>;

/// Reports the deletes, then the creates and updates. Pass `walk` only if identical cells mean equal rows: they are skipped.
pub(crate) fn report_rows(
    old: Rows<'_>,
    new: Rows<'_>,
    walk: Option<&Walk<'_>>,
    key_bytes_max: usize,
    report: &mut dyn FnMut(Change<'_>) -> Result<()>,
) -> Result<()> {
    let (mut old_runs, mut new_runs) = (old.runs.clone(), new.runs.clone());
    if let Some(walk) = walk {
        trim::<true>(walk, (old, &mut old_runs), (new, &mut new_runs))?;
        trim::<false>(walk, (old, &mut old_runs), (new, &mut new_runs))?;
    }
    let old = Rows {
        runs: &old_runs,
        ..old
    };
    let new = Rows {
        runs: &new_runs,
        ..new
    };
    Merge::new(old, new, walk)?.pair(key_bytes_max, |entry, partner| match partner {
        Some(_) => Ok(()),
        None => old.with_row(entry, |row| report(Change::Delete(row))),
    })?;
    Merge::new(new, old, walk)?.pair(key_bytes_max, |entry, partner| {
        new.with_row(entry, |after| {
            let Some((page, index)) = partner else {
                return report(Change::Create(after));
            };
            let node = Node::read(old.pager, page)?;
            old.with_row(&Entry { node, index }, |before| {
                let mut pairs = before.values.iter().zip(after.values);
                match pairs.all(|(before, after)| is_identical(*before, *after)) {
                    true => Ok(()),
                    false => report(Change::Update { before, after }),
                }
            })
        })
    })
}

/// Whether the two sides differ in any record. It needs no layout.
pub(crate) fn records_differ(old: Rows<'_>, new: Rows<'_>) -> Result<bool> {
    let (mut olds, mut news) = (old.cursor(), new.cursor());
    loop {
        let (before, after) = match (olds.next()?, news.next()?) {
            (Some(before), Some(after)) => (before, after),
            (before, after) => return Ok(before.is_some() || after.is_some()),
        };
        let (before, after) = (before.cell()?, after.cell()?);
        if before.rowid != after.rowid
            || before.record(old.pager)?.bytes != after.record(new.pager)?.bytes
        {
            return Ok(true);
        }
    }
}

/// Removes the common prefix (`FRONT`) or suffix of the old and new cells. For a small transaction, only changed rows remain.
fn trim<const FRONT: bool>(
    walk: &Walk<'_>,
    (old, old_runs): (Rows<'_>, &mut CellRanges),
    (new, new_runs): (Rows<'_>, &mut CellRanges),
) -> Result<()> {
    let outer = |runs: &CellRanges| if FRONT { 0 } else { runs.len() - 1 };
    while !old_runs.is_empty() && !new_runs.is_empty() {
        let (old_at, new_at) = (outer(old_runs), outer(new_runs));
        let before = Node::read(old.pager, old_runs[old_at].page)?;
        let after = Node::read(new.pager, new_runs[new_at].page)?;
        let (olds, news) = (&mut old_runs[old_at].cells, &mut new_runs[new_at].cells);
        for _ in 0..olds.len().min(news.len()) {
            let (one, other) = if FRONT {
                (olds.start, news.start)
            } else {
                (olds.end - 1, news.end - 1)
            };
            if !walk.is_same(&before.cell(one)?, &after.cell(other)?) {
                return Ok(());
            }
            match FRONT {
                true => (olds.start, news.start) = (one + 1, other + 1),
                false => (olds.end, news.end) = (one, other),
            }
        }
        for (runs, at) in [(&mut *old_runs, old_at), (&mut *new_runs, new_at)] {
            if runs[at].cells.is_empty() {
                runs.remove(at);
            }
        }
    }
    Ok(())
}

/// A merge join: iterates over the left rows, and advances through the right rows to find each one's match.
#[derive(Clone)]
struct Merge<'a> {
    left: Rows<'a>,
    right: Rows<'a>,
    lefts: Cursor<'a>,
    rights: Cursor<'a>,
    /// The next unconsumed right row.
    candidate: Option<Entry>,
    walk: Option<&'a Walk<'a>>,
    /// Whether rows must be matched by primary key instead of rowid.
    uses_keys: bool,
    /// With `uses_keys`, the key of the last left row.
    key: Vec<u8>,
    /// The key of `candidate`. Empty until it is needed.
    candidate_key: Vec<u8>,
}

impl<'a> Merge<'a> {
    fn new(left: Rows<'a>, right: Rows<'a>, walk: Option<&'a Walk<'a>>) -> Result<Self> {
        let (mut rights, layout) = (right.cursor(), &left.table.layout);
        let candidate = rights.next()?;
        Ok(Self {
            left,
            right,
            lefts: left.cursor(),
            rights,
            uses_keys: candidate.is_some()
                && !layout.key.is_empty()
                && layout
                    .rowid_alias
                    .and(right.table.layout.rowid_alias)
                    .is_none(),
            candidate,
            walk,
            key: Vec::new(),
            candidate_key: Vec::new(),
        })
    }

    /// Calls `visit` with each left row and the page and cell of the matching right row. Unchanged rows may be skipped.
    fn pair(
        mut self,
        key_bytes_max: usize,
        mut visit: impl FnMut(&Entry, Option<(u32, u16)>) -> Result<()>,
    ) -> Result<()> {
        let (mut partners, mut charge) = (RowsByKey::new(), Charge::default());
        while let Some((entry, partner)) = self.next()? {
            let mut partner = partner.map(|it| (it.node.page, it.index));
            if partner.is_none() && self.uses_keys && !is_injected(Fault::PairsOnlyNeighbours) {
                partner = match partners.get(&*self.key) {
                    Some(partner) => *partner,
                    None => {
                        self.clone()
                            .look_ahead(key_bytes_max, &mut partners, &mut charge)?;
                        partners[&*self.key]
                    }
                };
            }
            visit(&entry, partner)?;
        }
        Ok(())
    }

    /// Fills `partners` in one scan of the right rows, for the current key and the next keys that the merge cannot match.
    fn look_ahead(
        mut self,
        key_bytes_max: usize,
        partners: &mut RowsByKey,
        charge: &mut Charge,
    ) -> Result<()> {
        partners.clear();
        partners.insert(self.key[..].into(), None);
        let mut bytes = self.key.len();
        while bytes < key_bytes_max
            && charge.try_cover(self.left.pager, bytes)
            && let Some((_, partner)) = self.next()?
        {
            if partner.is_none() {
                bytes += self.key.len() + KEY_OVERHEAD_BYTES;
                partners.insert(self.key[..].into(), None);
            }
        }
        let (mut rights, mut missing) = (self.right.cursor(), partners.len());
        while missing > 0
            && let Some(entry) = rights.next()?
        {
            self.right.key(&entry, &mut self.key)?;
            if let Some(partner @ None) = partners.get_mut(&*self.key) {
                *partner = Some((entry.node.page, entry.index));
                missing -= 1;
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Result<Option<(Entry, Option<Entry>)>> {
        'left: while let Some(entry) = self.lefts.next()? {
            let cell = entry.cell()?;
            self.key.clear();
            while let Some(candidate) = &self.candidate {
                let other = candidate.cell()?;
                if self.walk.is_some_and(|walk| walk.is_same(&cell, &other)) {
                    self.advance_right()?;
                    continue 'left;
                }
                let mut order = other.rowid.cmp(&cell.rowid);
                if order.is_eq() && self.uses_keys {
                    if self.key.is_empty() {
                        self.left.key(&entry, &mut self.key)?;
                    }
                    if self.candidate_key.is_empty() {
                        self.right.key(candidate, &mut self.candidate_key)?;
                    }
                    order = self.candidate_key.cmp(&self.key);
                }
                match order {
                    Ordering::Less => drop(self.advance_right()?),
                    Ordering::Equal => return Ok(Some((entry, self.advance_right()?))),
                    Ordering::Greater => break,
                }
            }
            if self.uses_keys && self.key.is_empty() {
                self.left.key(&entry, &mut self.key)?;
            }
            return Ok(Some((entry, None)));
        }
        Ok(None)
    }

    fn advance_right(&mut self) -> Result<Option<Entry>> {
        self.candidate_key.clear();
        Ok(std::mem::replace(&mut self.candidate, self.rights.next()?))
    }
}
