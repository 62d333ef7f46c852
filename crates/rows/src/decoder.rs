//! Follows a database from state to state, and reports what changes.

use std::sync::Arc;

use tidemark_protocol::{FILE_HEADER_BYTES, PageNo};

use crate::change::{Change, Sink, Table};
use crate::cursor::Rows;
use crate::error::{Error, Result};
use crate::pages::{Pager, Pages};
use crate::pairing::report_rows;
use crate::renames;
use crate::sabotage::{Fault, is_injected};
use crate::schema::{Layouts, Object, SCHEMA_ROOT, Schema, vector_tables};
use crate::table_pair::{States, TablePair};
use crate::walk::{CellRanges, PageMap, Walk};

pub(crate) const KEY_BYTES_MAX: usize = 64 << 20;

type Report<'a> = &'a mut dyn FnMut(Change<'_>) -> Result<()>;

/// The settings of a decoder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The tables to report (case-insensitive), or `None` for all. Other tables' pages are not read. So a table that is renamed to a
    /// listed name is reported as newly created, with all its rows.
    pub tables: Option<Vec<String>>,
    /// Report only row changes, not schema changes. A table that is dropped, truncated or renamed yields a delete for each row
    /// instead. So does a table whose column names now refer to different values, as after `RENAME COLUMN`.
    pub rows_only: bool,
    /// The memory for pairing rows whose key is not the rowid. Less makes huge changes slower, with the same result.
    pub key_bytes_max: usize,
    /// Reports suspected renames without verifying them, as release 0.2.0 did. Needed to resume that release's stream cursors.
    pub guesses_renames: bool,
    /// Reports `sqlite_sequence` too, the table of AUTOINCREMENT's counters.
    pub shows_sequence: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tables: None,
            rows_only: false,
            key_bytes_max: KEY_BYTES_MAX,
            guesses_renames: false,
            shows_sequence: false,
        }
    }
}

/// Decodes page changes into row changes. It keeps the current state's schema and page map, but no page contents.
#[derive(Clone, derive_more::Debug)]
#[debug("Decoder {{ options: {options:?}, .. }}")]
pub struct Decoder {
    layouts: Arc<dyn Layouts>,
    options: Options,
    map: PageMap,
    schema: Schema,
    corrected: Vec<(String, String)>,
}

impl Decoder {
    /// Creates a decoder at the state `pages`. It reads the pages of the selected tables once.
    pub fn open(pages: &dyn Pages, layouts: Arc<dyn Layouts>, options: Options) -> Result<Self> {
        Self::begin(pages, layouts, options, None)
    }

    /// Like [`Decoder::open`], and reports the state: a [`Change::Schema`] for each table, and a [`Change::Read`] for each row.
    pub fn snapshot(
        pages: &dyn Pages,
        layouts: Arc<dyn Layouts>,
        options: Options,
        sink: &mut dyn Sink,
    ) -> Result<Self> {
        let mut report = |change: Change<'_>| {
            let change = if let Change::Create(row) = change {
                Change::Read(row)
            } else {
                change
            };
            send(sink, change)
        };
        Self::begin(pages, layouts, options, Some(&mut report))
    }

    /// Goes from `old`, where the decoder is, to `new`, and reports the net change. Any number of transactions may lie between them.
    ///
    /// `written` must have every page that is in both states and differs. More pages, in any order, give the same result.
    /// After an error the decoder is still at `old`.
    pub fn advance(
        &mut self,
        old: &dyn Pages,
        new: &dyn Pages,
        written: impl IntoIterator<Item = PageNo>,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let (old, new) = (Pager::new(old), Pager::new(new));
        let mut written: Vec<_> = written.into_iter().map(|page| page.0).collect();
        // Ignore page 1 if only the file header changed, as it does whenever the file grows. This avoids rereading the schema.
        if written.contains(&SCHEMA_ROOT)
            && old.get(SCHEMA_ROOT)?[FILE_HEADER_BYTES..]
                == new.get(SCHEMA_ROOT)?[FILE_HEADER_BYTES..]
        {
            written.retain(|page| *page != SCHEMA_ROOT);
        }
        self.step(
            &States { old, new },
            &written,
            Some(&mut |change| send(sink, change)),
        )
    }

    /// Returns the selected tables of the current state, sorted by name.
    pub fn tables(&self) -> impl Iterator<Item = &Table> {
        self.schema.tables.iter().map(|stored| &*stored.table)
    }

    /// Whether a page of the current state belongs to the selected table whose B-tree begins at the page `root`.
    pub fn is_in_tree(&self, page: PageNo, root: PageNo) -> bool {
        self.map.root_of(page.0) == Some(root.0)
    }

    /// Returns the old and new name of each table whose suspected rename the last `advance` corrected. Only these tables are reported
    /// differently with [`Options::guesses_renames`].
    pub fn corrected(&self) -> &[(String, String)] {
        &self.corrected
    }

    /// Returns the size of the page map in bytes: the part of the decoder that grows with the database.
    pub fn bytes(&self) -> usize {
        self.map.bytes()
    }

    pub(crate) fn schema_bytes(&self) -> usize {
        self.schema.bytes
    }

    fn begin(
        pages: &dyn Pages,
        layouts: Arc<dyn Layouts>,
        options: Options,
        report: Option<Report<'_>>,
    ) -> Result<Self> {
        let mut decoder = Self {
            layouts,
            options,
            map: PageMap::default(),
            schema: Schema::default(),
            corrected: Vec::new(),
        };
        let nothing = Vec::new();
        let (old, new) = (Pager::new(&nothing), Pager::new(pages));
        decoder.step(&States { old, new }, &[], report)?;
        Ok(decoder)
    }

    fn step(
        &mut self,
        states: &States<'_>,
        written: &[u32],
        report: Option<Report<'_>>,
    ) -> Result<()> {
        let Self {
            layouts,
            options,
            map,
            schema,
            corrected,
        } = self;
        corrected.clear();
        let page_count = states.old.count.max(states.new.count);
        let mut walk = Walk::new(map, page_count);
        let roots = walk.mark(written);
        let is_schema_written = roots.contains(&SCHEMA_ROOT);
        let next = if is_schema_written || states.old.count == 0 {
            let runs = walk.visit_new_tree(&states.new, SCHEMA_ROOT, None)?;
            Some(read_schema(
                &states.new,
                &runs,
                options,
                schema,
                &**layouts,
            )?)
        } else {
            None
        };
        let mut pairs = match &next {
            Some(next) => TablePair::all(schema, next, !options.rows_only),
            None => written_tables(schema, &roots),
        };
        if next.is_some() && options.rows_only {
            for pair in &mut pairs {
                pair.keeps_rows &= pair.reads_alike_by_name();
            }
        }
        TablePair::walk_all(&mut pairs, &mut walk, states)?;
        if let Some(next) = next.as_ref().filter(|_| !options.guesses_renames) {
            let schemas = (&*schema, next);
            *corrected =
                renames::correct(&mut pairs, schemas, states, &walk, options.key_bytes_max)?;
        }
        if !corrected.is_empty() {
            // Walk again: the first walk skipped the pages that a corrected table shares between the two states.
            drop(walk);
            walk = Walk::new(map, page_count);
            walk.mark(written);
            walk.visit_new_tree(&states.new, SCHEMA_ROOT, None)?;
            TablePair::walk_all(&mut pairs, &mut walk, states)?;
        }
        if is_schema_written {
            walk.visit_old_tree(&states.old, SCHEMA_ROOT)?;
        }
        if let Some(report) = report {
            if !options.rows_only {
                report_tables(&pairs, states, report)?;
            }
            for pair in &pairs {
                report_table_rows(pair, states, &walk, options, report)?;
            }
        }
        walk.commit();
        if let Some(next) = next {
            *schema = next;
        }
        Ok(())
    }
}

fn send(sink: &mut dyn Sink, change: Change<'_>) -> Result<()> {
    sink.change(change).continue_value().ok_or(Error::Stopped)
}

fn read_schema(
    pager: &Pager<'_>,
    runs: &CellRanges,
    options: &Options,
    known: &Schema,
    layouts: &dyn Layouts,
) -> Result<Schema> {
    let objects = Object::read_all(pager, runs)?;
    let of_vectors = vector_tables(&objects);
    let is_wanted = |table: &Object| {
        let is_internal =
            table.is_sqlite_internal() || of_vectors.contains(&table.name.to_ascii_lowercase());
        let has_name = |names: &Vec<String>| {
            names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(&table.name))
        };
        let is_shown = options.shows_sequence && table.name == "sqlite_sequence";
        (!is_internal || is_shown || is_injected(Fault::ShowsInternalTables))
            && options.tables.as_ref().is_none_or(has_name)
    };
    Schema::new(pager, &objects, is_wanted, known, layouts)
}

/// Returns a pair for each table with one of these root pages. The schema is unchanged, so both sides are the same.
fn written_tables<'a>(schema: &'a Schema, roots: &[u32]) -> Vec<TablePair<'a>> {
    let mut indexes: Vec<_> = roots
        .iter()
        .filter_map(|root| schema.by_root.get(root))
        .collect();
    indexes.sort_unstable();
    indexes.dedup();
    let tables = indexes.into_iter().map(|at| &schema.tables[*at]);
    tables
        .map(|it| TablePair::new(Some(it), it, true))
        .collect()
}

fn report_tables(pairs: &[TablePair<'_>], states: &States<'_>, report: Report<'_>) -> Result<()> {
    for pair in pairs.iter().filter(|pair| pair.new.is_none()) {
        report(Change::Drop(pair.table))?;
    }
    for pair in pairs {
        if let Some(old) = pair.old
            && old.table.name != pair.table.name
            && !is_injected(Fault::HidesRenames)
        {
            report(Change::Rename {
                from: &old.table,
                to: pair.table,
            })?;
        }
    }
    for pair in pairs.iter().filter(|pair| pair.new.is_some()) {
        let (before, after) = (pair.old.map(|old| &*old.table), pair.table);
        let mut added = 0;
        match before {
            Some(before) if pair.keeps_rows => {
                added = after
                    .layout
                    .columns
                    .len()
                    .saturating_sub(before.layout.columns.len());
            }
            Some(_) => report(Change::Truncate(after))?,
            None => {}
        }
        if before.is_none_or(|before| before.sql != after.sql) {
            report(Change::Schema {
                before,
                after,
                added,
            })?;
        }
        if !after.has_rows() && (!pair.keeps_rows || pair.is_touched(states)?) {
            report(Change::Touched(after))?;
        }
    }
    Ok(())
}

fn report_table_rows(
    pair: &TablePair<'_>,
    states: &States<'_>,
    walk: &Walk<'_>,
    options: &Options,
    report: Report<'_>,
) -> Result<()> {
    let (old, new) = pair.rows(states);
    if options.rows_only
        && !pair.keeps_rows
        && let Some(table) = pair.old.map(|old| &*old.table)
        && table.has_rows()
    {
        Rows { table, ..old }.for_each(|row| report(Change::Delete(row)))?;
    }
    match (pair.table.has_rows(), pair.keeps_rows) {
        (true, true) => report_rows(old, new, Some(walk), options.key_bytes_max, report),
        (true, false) => new.for_each(|row| report(Change::Create(row))),
        (false, _) => Ok(()),
    }
}
