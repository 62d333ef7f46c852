//! Follows the rows and tables of a plan through each transaction, and marks the rows.
//!
//! A row's present values cannot show that it was changed and changed back, or that its key was
//! deleted and used again. The marks do. A rebuild with other columns reports all rows as new, so
//! it sets no marks: a row is then the same only if all its values are.

use std::collections::BTreeSet;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::transaction::Backing as _;
use tidemark_protocol::{Failure, PageNo, Position};
use tidemark_rows::{Change, Decoder, Pages, Row, Table};

use crate::children::{Children, new_children};
use crate::decoding::{decode, header, key_of, open, read_page, read_tables, table_of};
use crate::plan::{Fate, Plan, TablePlan};
use crate::schema::{Object, column, is_among};
use crate::states::unwritable;
use crate::{Request, alterations, refusal, values};

/// The mark of a row that a later transaction has changed, or replaced by another.
pub(crate) const CHANGED: u8 = 1;
/// The mark of a key whose row a later transaction has deleted, or for which it has inserted one.
pub(crate) const REPLACED: u8 = 2;
/// Joins another mark that a transaction after the preview has set.
pub(crate) const UNSEEN: u8 = 4;
/// Like [`REPLACED`], for the reverted transactions themselves.
pub(crate) const REUSED: u8 = 8;

/// Where the file's header has the schema version. A rebuild, a restore and a VACUUM raise it.
const SCHEMA_VERSION: usize = 40;
/// The bytes of a B-tree's page that have the number of its cells.
const CELL_COUNT: std::ops::Range<usize> = 3..5;

pub(crate) struct Follower {
    plan: Plan,
    decoder: Decoder,
    children: Children,
    /// The state after the reverted transactions, until it is reached.
    end: Option<Position>,
    previewed: Option<Position>,
}

/// One transaction.
pub(crate) struct Step<'s> {
    /// The states before and after it.
    pub(crate) states: [&'s dyn Pages; 2],
    /// How many of its statements have changed the schema.
    pub(crate) statements: usize,
    /// It came after the preview.
    pub(crate) is_unseen: bool,
    /// The indexes of the tables that it has rebuilt.
    rebuilt: Vec<usize>,
    /// Those in which it has renamed columns.
    renamed: Vec<usize>,
    /// The last table from which it has deleted a row. A table's deletes are reported first.
    deleted_from: Option<usize>,
}

impl Follower {
    pub(crate) fn new(plan: Plan, decoder: Decoder, request: &Request) -> Self {
        Self {
            plan,
            decoder,
            children: Children::default(),
            end: Some(request.states[1]),
            previewed: request.previewed,
        }
    }

    /// Follows the transaction that has led to `position`.
    pub(crate) fn step(
        &mut self,
        old: &dyn Pages,
        new: &dyn Pages,
        written: &[PageNo],
        position: Position,
    ) -> Result<(), Failure> {
        let is_later = self.end.is_none();
        self.end.take_if(|it| position.reached(it));
        let statements = match written.contains(&PageNo(1)) {
            true => {
                header(new, SCHEMA_VERSION)?.wrapping_sub(header(old, SCHEMA_VERSION)?) as usize
            }
            false => 0,
        };
        let (mut renamed, mut all) = (Vec::new(), [Vec::new(), Vec::new()]);
        if is_later && statements > 0 {
            all = [Object::all_of(old)?, Object::all_of(new)?];
            let schemas = [&*all[0], &*all[1]];
            let [olds, news] = schemas.map(|all| BTreeSet::from_iter(all.iter().map(|it| &it.sql)));
            // A VACUUM moves the tables, but keeps their definitions.
            if statements > 1 || olds != news {
                renamed = alterations::check(&self.plan.tables, schemas, statements)?;
            }
            // Dropping something and making it again takes two statements, and may leave no trace.
            let visible = alterations::visible_statements(schemas[0], schemas[1]);
            if statements >= visible + alterations::remaking_statements(schemas[0], schemas[1]) + 2
            {
                self.check_last_columns(old, written, schemas)?;
            }
        }
        let mut step = Step {
            states: [old, new],
            statements,
            is_unseen: self.previewed.is_some_and(|it| !it.reached(&position)),
            rebuilt: Vec::new(),
            renamed,
            deleted_from: None,
        };
        let Self {
            plan,
            decoder,
            children,
            ..
        } = self;
        plan.later_transactions += u64::from(is_later);
        (plan.parents.iter_mut()).for_each(|it| it.begin_transaction());
        decode(
            |sink| decoder.advance(old, new, written.iter().copied(), sink),
            |change| {
                let goes_back = !is_later && !is_among(&table_of(change).name, &plan.left);
                if !goes_back || matches!(change, Change::Rename { .. } | Change::Schema { .. }) {
                    for parent in &mut plan.parents {
                        parent.note(change, &step, &mut plan.memory)?;
                    }
                }
                if goes_back {
                    return step.note_reverted(plan, change);
                }
                let is_marked = is_later && step.note_later(plan, change)?;
                children.note(plan, change, is_marked, step.is_unseen)
            },
        )?;
        let names = new_children(plan, [&all[0], &all[1]]);
        if !names.iter().all(|it| is_among(it, &plan.followed)) {
            plan.followed.extend(names.iter().cloned());
            *decoder = open(new, &plan.followed)?;
        }
        read_tables(new, names, |row| {
            children.note(plan, Change::Read(row), false, step.is_unseen)
        })
    }

    /// Fails if a transaction may have dropped a table's last column and added it again, and that column must go back. Dropping a
    /// column writes every row, so a table whose rows were not written is safe.
    fn check_last_columns(
        &self,
        old: &dyn Pages,
        written: &[PageNo],
        [before, after]: [&[Object]; 2],
    ) -> Result<(), Failure> {
        for table in self
            .plan
            .tables
            .iter()
            .filter(|it| !it.is_gone && !it.is_virtual())
        {
            let layout = &table.now.layout;
            let last = table.writable().find(|(then, now)| {
                now + 1 == layout.columns.len()
                    && !layout.key.contains(now)
                    && (table.updated[*then] || table.has_deleted_rows)
            });
            let object = before
                .iter()
                .find(|it| it.is_table() && it.name == table.now.name);
            let kept =
                object.and_then(|it| it.same_table_in(after).filter(|new| new.name == it.name));
            let root = kept.and_then(|it| u32::try_from(it.place.1).ok().map(PageNo));
            let (Some((_, last)), Some(root)) = (last, root) else {
                continue;
            };
            if read_page(old, root)?[CELL_COUNT] == [0, 0]
                || written.iter().any(|it| self.decoder.is_in_tree(*it, root))
            {
                let problem = format!(
                    "one later transaction may have dropped its column {} and added it again, so the columns cannot be matched",
                    quoted(&layout.columns[last].name)
                );
                return Err(refusal(&table.now.name, &problem));
            }
        }
        Ok(())
    }

    /// Returns the plan for the state that was reached.
    pub(crate) fn finish(mut self) -> Result<Plan, Failure> {
        let tables = &mut self.plan.tables;
        tables.retain(|it| !(it.is_gone && matches!(it.fate, Fate::Created)));
        for TablePlan { now, is_gone, .. } in &*tables {
            let mut names = now.layout.columns.iter().map(|it| &it.name);
            if *is_gone {
                return Err(refusal(&now.name, "it was dropped since"));
            } else if names.any(|it| it.eq_ignore_ascii_case(now.rowid_name())) {
                return Err(refusal(
                    &now.name,
                    "its columns hide all names of the rowid",
                ));
            }
        }
        Ok(self.plan)
    }
}

impl Step<'_> {
    /// Notes the keys that one of the reverted transactions has freed or used.
    fn note_reverted(&mut self, plan: &mut Plan, change: Change<'_>) -> Result<(), Failure> {
        let name = &table_of(change).name;
        let Some(at) = plan.tables.iter().position(|it| it.then.name == *name) else {
            return Ok(());
        };
        if let Change::Delete(row) = change {
            self.deleted_from = Some(at);
            mark(plan, at, row, REUSED)?;
        } else if let Change::Create(row) = change {
            plan.tables[at].may_have_new_keys |=
                self.deleted_from == Some(at) && row.rowid.is_none();
            mark(plan, at, row, REUSED)?;
        }
        Ok(())
    }

    /// Notes a change of a later transaction. Returns whether it has marked a row.
    fn note_later(&mut self, plan: &mut Plan, change: Change<'_>) -> Result<bool, Failure> {
        let table = table_of(change);
        let find = |name: &str, is_gone| {
            let is_followed =
                |it: &TablePlan| !matches!(it.fate, Fate::Dropped { .. }) && it.is_gone == is_gone;
            (plan.tables.iter())
                .position(|it| is_followed(it) && it.now.name.eq_ignore_ascii_case(name))
        };
        let renamed = if let Change::Rename { from, .. } = change {
            &from.name
        } else {
            &table.name
        };
        let found = find(renamed, false).or_else(|| find(&table.name, true));
        let Some(at) = found.filter(|at| !self.rebuilt.contains(at)) else {
            return Ok(false);
        };
        let followed = &mut plan.tables[at];
        followed.has_unseen_change |= self.is_unseen;
        // A table that takes the name of a dropped one ends a rebuild of several transactions.
        if followed.is_gone || matches!(change, Change::Truncate(_)) {
            self.rebuilt.push(at);
            let is_altered = self.statements == 1 && !followed.is_gone;
            followed.rebuild(table, self.renamed.contains(&at), is_altered)?;
            return Ok(false);
        }
        if let Change::Delete(row) | Change::Update { before: row, .. } = change
            && self.statements > 0
            && row.rowid.is_some()
            && followed.needs_rowids()
        {
            return Err(followed.lacks_key());
        }
        let (row, how) = match change {
            Change::Drop(_) => {
                followed.is_gone = true;
                return Ok(false);
            }
            Change::Rename { .. } | Change::Schema { .. } => {
                followed.now = table.clone();
                return followed.check_lost_columns().map(|()| false);
            }
            Change::Truncate(_) | Change::Touched(_) | Change::Read(_) => return Ok(false),
            Change::Create(row) => {
                followed.note_return(row);
                (row, REPLACED)
            }
            Change::Delete(row) => (row, REPLACED),
            // A key that keeps its row also keeps its rowid, unless a VACUUM has renumbered that.
            Change::Update { before, after } => {
                let keeps_rowid = before.stored_rowid == after.stored_rowid
                    || self.statements > 0
                    || table.layout.is_without_rowid;
                (after, if keeps_rowid { CHANGED } else { REPLACED })
            }
        };
        mark(plan, at, row, how | if self.is_unseen { UNSEEN } else { 0 })
    }
}

/// Adds a mark to the entry with a row's key. Returns whether there is one.
fn mark(plan: &mut Plan, table: usize, row: Row<'_>, mark: u8) -> Result<bool, Failure> {
    let Some(&offset) = plan.tables[table].by_key.get(&key_of(row)) else {
        return Ok(false);
    };
    let marks = plan.file.bytes()[offset] | mark;
    let written = plan.file.overwrite(offset, &[marks]);
    written.map(|()| true).map_err(|it| unwritable(&it))
}

impl TablePlan {
    /// Matches the columns of a new definition by their names, unless they have kept their places.
    /// `is_altered` says that one statement has made the change, which so cannot be a rebuild.
    fn rebuild(
        &mut self,
        new: &Table,
        keeps_places: bool,
        is_altered: bool,
    ) -> Result<(), Failure> {
        let olds = std::mem::replace(&mut self.now, new.clone()).layout.columns;
        let news = &new.layout.columns;
        let is_new = |name: &str| !olds.iter().any(|it| it.name.eq_ignore_ascii_case(name));
        let has_new_name = news.iter().any(|it| is_new(&it.name));
        for place in &mut self.columns {
            let Some(at) = place.filter(|_| !keeps_places) else {
                continue;
            };
            let name = &olds[at].name;
            *place = column(new, name);
            if place.is_none() {
                self.lost.push(name.clone());
                // It may be all that told two rows apart.
                self.is_in_doubt |= has_new_name || !is_altered;
            }
        }
        self.is_gone = false;
        if self.needs_rowids() {
            return Err(self.lacks_key());
        }
        let key = self.then.layout.key.iter().map(|at| self.columns[*at]);
        if !key.eq(new.layout.key.iter().copied().map(Some))
            || new.has_rows() != self.then.has_rows()
        {
            return Err(refusal(&new.name, "it was rebuilt since with another key"));
        }
        // A deleted row can do without a dropped column, but a new name may be that column's.
        for (at, column) in self.then.layout.columns.iter().enumerate() {
            let is_needed = self.updated[at] || (self.has_deleted_rows && has_new_name);
            if self.columns[at].is_none() && is_needed && !column.is_generated {
                let problem = format!(
                    "a later transaction has left it with no column {}",
                    quoted(&column.name)
                );
                return Err(refusal(&new.name, &problem));
            }
        }
        self.check_lost_columns()
    }

    /// Fails if a dropped column seems to be there again. A restore may have brought it back, with its values.
    fn check_lost_columns(&self) -> Result<(), Failure> {
        let olds = self.then.layout.columns.iter().zip(&self.columns);
        let lost = olds.filter(|it| it.1.is_none()).map(|it| &it.0.name);
        let mut lost = lost.chain(&self.lost);
        let Some(name) = lost.find(|it| self.has_deleted_rows && column(&self.now, it).is_some())
        else {
            return Ok(());
        };
        let problem = format!(
            "its column {} was dropped since, and the one that has got this name cannot be matched",
            quoted(name)
        );
        Err(refusal(&self.now.name, &problem))
    }

    /// Counts a new row that equals a deleted one without a key.
    fn note_return(&mut self, row: Row<'_>) {
        if !self.returned.is_empty() {
            let values = self.columns.iter().flatten().map(|at| row.values[*at]);
            self.returned
                .entry(values::hash(values))
                .and_modify(|count| *count += 1);
        }
    }

    /// Whether the plan has rows that only a rowid identifies, which SQLite may renumber.
    fn needs_rowids(&self) -> bool {
        self.has_rows_without_key && !self.is_virtual()
    }

    fn lacks_key(&self) -> Failure {
        let problem = "its rows have no primary key, and a VACUUM or a change of the schema may have renumbered them since";
        refusal(&self.now.name, problem)
    }
}
