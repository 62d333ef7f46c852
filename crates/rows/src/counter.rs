//! Counts the rows that each of a series of transactions changed.
//!
//! The counts are those of [`crate::compare`], which reads the interior pages of all tables each time. A [`Decoder`] is much faster
//! for each transaction, but first reads the tables whole. So the counter opens one only when the series turns out to be long. It
//! still compares the states around a change of the schema, for which a decoder reports whole tables.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use tidemark_protocol::PageNo;
use tidemark_protocol::difference::RowCounts;
use tidemark_protocol::history_search::ChangedTable;

use crate::change::Change;
use crate::comparison::{Detail, compare_pages};
use crate::decoder::{Decoder, Options};
use crate::error::Result;
use crate::pages::Pages;
use crate::schema::{Layouts, Schema};

/// So many comparisons cost about as much as opening a decoder, since an interior page has more than this many children.
const COMPARISONS_MAX: usize = if cfg!(test) { 10 } else { 100 };

/// The rows that were changed, by table. `None` stands for an unknown number.
type Counts = BTreeMap<String, Option<RowCounts>>;

/// Follows a database from one transaction to the next. After an error it must be dropped.
#[derive(derive_more::Debug)]
#[debug("Counter({table:?})")]
pub struct Counter {
    layouts: Arc<dyn Layouts>,
    table: Option<String>,
    comparisons: usize,
    /// The tables of the last comparison, whose layouts the next one reuses.
    known: Schema,
    decoder: Option<Decoder>,
}

impl Counter {
    /// Creates a counter for the rows of one table, or of all.
    pub fn new(layouts: Arc<dyn Layouts>, table: Option<String>) -> Self {
        Self {
            layouts,
            table,
            comparisons: 0,
            known: Schema::default(),
            decoder: None,
        }
    }

    /// Counts the rows of the transaction that wrote the pages `written`. `old` must be the `new` of the last call.
    pub fn count(
        &mut self,
        old: &dyn Pages,
        new: &dyn Pages,
        written: &[PageNo],
    ) -> Result<Vec<ChangedTable>> {
        let counts = match self.decode(old, new, written)? {
            Some(counts) => counts,
            None => self.compare(old, new, written)?,
        };
        let tables = counts
            .into_iter()
            .map(|(name, rows)| ChangedTable { name, rows });
        Ok(tables.collect())
    }

    /// Estimates the memory of the schemas that the counter keeps between two calls.
    pub fn schema_bytes(&self) -> usize {
        self.known.bytes + self.decoder.as_ref().map_or(0, Decoder::schema_bytes)
    }

    /// Returns `None` if the states must be compared instead.
    fn decode(
        &mut self,
        old: &dyn Pages,
        new: &dyn Pages,
        written: &[PageNo],
    ) -> Result<Option<Counts>> {
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            None if self.comparisons < COMPARISONS_MAX => return Ok(None),
            none @ None => {
                let options = Options {
                    tables: self.table.clone().map(|table| vec![table]),
                    ..Options::default()
                };
                none.insert(Decoder::open(old, Arc::clone(&self.layouts), options)?)
            }
        };
        let (mut counts, mut has_new_schema) = (Counts::new(), false);
        let mut count = |change: Change<'_>| {
            match change {
                Change::Drop(_)
                | Change::Rename { .. }
                | Change::Truncate(_)
                | Change::Schema { .. } => has_new_schema = true,
                Change::Touched(table) => drop(counts.insert(table.name.clone(), None)),
                Change::Read(row)
                | Change::Create(row)
                | Change::Update { after: row, .. }
                | Change::Delete(row) => {
                    let name = &row.table.name;
                    let rows = match counts.get_mut(name) {
                        Some(rows) => rows,
                        None => counts.entry(name.clone()).or_default(),
                    };
                    change.count_in(rows.get_or_insert_default());
                }
            }
            ControlFlow::Continue(())
        };
        decoder.advance(old, new, written.iter().copied(), &mut count)?;
        Ok((!has_new_schema).then_some(counts))
    }

    fn compare(&mut self, old: &dyn Pages, new: &dyn Pages, written: &[PageNo]) -> Result<Counts> {
        self.comparisons += 1;
        let detail = Detail {
            table: self.table.as_deref(),
            rows: 0,
        };
        let known = (&*self.layouts, &mut self.known);
        let found = compare_pages([new, old], None, written, known, detail)?.into_iter();
        let changed = found.filter(|it| it.uncounted || it.counts != RowCounts::default());
        Ok(changed
            .map(|it| (it.name, (!it.uncounted).then_some(it.counts)))
            .collect())
    }
}
