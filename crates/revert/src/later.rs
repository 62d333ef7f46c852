//! Follows the rows and tables of a plan through the transactions after it, and marks what they change.
//!
//! A row's present values cannot show that a value was changed and changed back, or that a key was deleted and used again. The
//! marks do. A rebuild reports all rows as new, so it sets no marks: the present values then decide. A value that
//! differs without a mark was changed by a rebuild, which may have given the key to another row.

use std::collections::BTreeSet;

use tidemark_protocol::dump::quoted;
use tidemark_protocol::transaction::Backing as _;
use tidemark_protocol::{Failure, PAGE_SIZE, PageNo, Position};
use tidemark_rows::{Change, Decoder, Pages, Row, Table};

use crate::decoding::{decode, key_of, table_of};
use crate::plan::{Fate, Plan, TablePlan};
use crate::schema::{Object, is_among};
use crate::states::{undecoded, unwritable};
use crate::{alterations, refusal, values};

/// The mark of a value that was changed, and of its row.
pub(crate) const CHANGED: u8 = 1;
/// The mark of a key whose row was deleted, or for which a row was inserted.
pub(crate) const REPLACED: u8 = 2;
/// Joins another mark that a transaction after the preview has set.
pub(crate) const UNSEEN: u8 = 4;

/// The bytes of page 1 that have the schema version. A rebuild and a VACUUM raise it.
const SCHEMA_VERSION: std::ops::Range<usize> = 40..44;
/// The bytes of a B-tree's page that have the number of its cells.
const CELL_COUNT: std::ops::Range<usize> = 3..5;

pub(crate) struct Follower {
    plan: Plan,
    decoder: Decoder,
    previewed: Option<Position>,
}

/// One later transaction.
struct Step {
    has_new_schema: bool,
    /// [`UNSEEN`], or nothing.
    unseen: u8,
    /// The indexes of the tables that it has rebuilt.
    rebuilt: Vec<usize>,
    /// Those in which it has renamed columns.
    renamed: Vec<usize>,
    /// The names of the tables that it may have dropped and created alike, which looks like updates of their rows.
    may_be_rebuilt: Vec<String>,
}

impl Follower {
    pub(crate) fn new(plan: Plan, decoder: Decoder, previewed: Option<Position>) -> Self {
        Self {
            plan,
            decoder,
            previewed,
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
        let is_seen = self.previewed.is_none_or(|it| it.reached(&position));
        let statements = match written.contains(&PageNo(1)) {
            true => schema_version(new)?.wrapping_sub(schema_version(old)?) as usize,
            false => 0,
        };
        let (mut renamed, mut may_be_rebuilt) = (Vec::new(), Vec::new());
        if statements > 0 {
            let schemas = [&*Object::all_of(old)?, &*Object::all_of(new)?];
            let [olds, news] = schemas.map(|all| BTreeSet::from_iter(all.iter().map(|it| &it.sql)));
            // A VACUUM moves the tables, but keeps their definitions.
            if statements > 1 || olds != news {
                renamed = alterations::check(&self.plan.tables, schemas, statements)?;
            }
            // Dropping something and making it again takes two statements, and may leave the schema as it was.
            let visible = alterations::visible_statements(schemas[0], schemas[1]);
            if statements >= visible + 2 {
                may_be_rebuilt = alterations::possibly_rebuilt(schemas[0], schemas[1], statements);
            }
            if statements >= visible + alterations::remaking_statements(schemas[0], schemas[1]) + 2
            {
                self.check_last_columns(old, written, schemas)?;
            }
        }
        let mut step = Step {
            has_new_schema: statements > 0,
            unseen: if is_seen { 0 } else { UNSEEN },
            rebuilt: Vec::new(),
            renamed,
            may_be_rebuilt,
        };
        let Self { plan, decoder, .. } = self;
        plan.later_transactions += 1;
        (plan.parents.iter_mut()).for_each(|it| it.begin_transaction(&step.may_be_rebuilt));
        decode(
            |sink| decoder.advance(old, new, written.iter().copied(), sink),
            |change| {
                plan.note_parents(change, old)?;
                step.note(plan, change)
            },
        )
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
                .find(|it| it.kind == "table" && it.name == table.now.name);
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

impl Step {
    fn note(&mut self, plan: &mut Plan, change: Change<'_>) -> Result<(), Failure> {
        let table = table_of(change);
        let refers_to = |it: &&TablePlan| {
            it.children_if_rekeyed
                .as_ref()
                .is_some_and(|all| is_among(&table.name, all))
        };
        if let (Change::Create(_) | Change::Update { .. }, Some(parent)) =
            (change, plan.tables.iter().find(refers_to))
        {
            return Err(parent.has_used_keys());
        }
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
            return Ok(());
        };
        let followed = &mut plan.tables[at];
        followed.has_unseen_change |= self.unseen != 0;
        // A table that takes the name of a dropped one ends a rebuild of several transactions.
        if followed.is_gone || matches!(change, Change::Truncate(_)) {
            self.rebuilt.push(at);
            return followed.rebuild(table, self.renamed.contains(&at));
        }
        if let Change::Delete(row) | Change::Update { before: row, .. } = change
            && self.has_new_schema
            && row.rowid.is_some()
            && followed.needs_rowids()
        {
            return Err(followed.lacks_key());
        }
        match change {
            Change::Drop(_) => followed.is_gone = true,
            Change::Rename { .. } | Change::Schema { .. } => {
                followed.now = table.clone();
                followed.check_lost_columns()?;
            }
            Change::Truncate(_) | Change::Touched(_) | Change::Read(_) => {}
            Change::Create(row) => {
                followed.note_return(row);
                self.mark(plan, at, row, None)?;
            }
            Change::Delete(row) => self.mark(plan, at, row, None)?,
            Change::Update { before, after } => self.mark(plan, at, after, Some(before))?,
        }
        Ok(())
    }

    /// Marks the entry of a row. Only an update has the row as it was `before`.
    fn mark(
        &self,
        plan: &mut Plan,
        table: usize,
        row: Row<'_>,
        before: Option<Row<'_>>,
    ) -> Result<(), Failure> {
        let table = &mut plan.tables[table];
        let Some(&offset) = table.by_key.get(&key_of(row)) else {
            return Ok(());
        };
        if table.children_if_rekeyed.is_some() {
            return Err(table.has_used_keys());
        }
        // A key that keeps its row also keeps its rowid, unless a VACUUM has renumbered that.
        let before = before.filter(|it| {
            it.stored_rowid == row.stored_rowid
                || self.has_new_schema
                || row.table.layout.is_without_rowid
        });
        let mut marks = plan.file.bytes()[offset..][..=table.columns.len()].to_vec();
        marks[0] |= self.unseen | before.map_or(REPLACED, |_| CHANGED);
        let (mut others, mut changed_others) = (0, 0);
        let may_be_rebuilt = is_among(&table.now.name, &self.may_be_rebuilt);
        table.may_be_rebuilt |= may_be_rebuilt;
        for (then, now) in table.writable() {
            let is_changed =
                before.is_some_and(|it| values::differ(it.values[now], row.values[now]));
            if is_changed && (table.updated[then] || !may_be_rebuilt) {
                marks[1 + then] |= self.unseen | CHANGED;
            }
            if !table.updated[then] && !table.now.layout.key.contains(&now) {
                others += 1;
                changed_others += usize::from(is_changed);
            }
        }
        table.has_rewritten_row |=
            others > 1 && changed_others == others && table.updated.contains(&true);
        plan.file
            .overwrite(offset, &marks)
            .map_err(|it| unwritable(&it))
    }
}

impl TablePlan {
    /// Matches the columns of a new definition by their names, unless they have kept their places.
    fn rebuild(&mut self, new: &Table, keeps_places: bool) -> Result<(), Failure> {
        let olds = std::mem::replace(&mut self.now, new.clone()).layout.columns;
        let news = &new.layout.columns;
        let is_new = |name: &str| !olds.iter().any(|it| it.name.eq_ignore_ascii_case(name));
        self.may_be_rebuilt |= !keeps_places;
        for (then, column) in self.columns.iter_mut().enumerate() {
            let Some(at) = column.filter(|_| !keeps_places) else {
                continue;
            };
            let name = &olds[at].name;
            *column = news
                .iter()
                .position(|it| it.name.eq_ignore_ascii_case(name));
            if column.is_none() {
                self.lost.push(name.clone());
                let successor = news.get(at).filter(|it| is_new(&it.name));
                (self.successors).extend(successor.map(|it| (then, it.name.clone())));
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
        let has_new_name = news.iter().any(|it| is_new(&it.name));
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
        let lost = self
            .then
            .layout
            .columns
            .iter()
            .zip(&self.columns)
            .filter(|it| it.1.is_none());
        let lost = Vec::from_iter(lost.map(|it| &it.0.name).chain(&self.lost).cloned());
        match self
            .now
            .layout
            .columns
            .iter()
            .find(|it| self.has_deleted_rows && is_among(&it.name, &lost))
        {
            Some(column) => {
                let problem = format!(
                    "its column {} was dropped since, and the one that has got this name cannot be matched",
                    quoted(&column.name)
                );
                Err(refusal(&self.now.name, &problem))
            }
            None => Ok(()),
        }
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

    fn has_used_keys(&self) -> Failure {
        let problem = "the transaction seems to have changed primary keys, and later ones have written those rows, or a table that refers to them";
        refusal(&self.now.name, problem)
    }

    fn lacks_key(&self) -> Failure {
        let problem = "its rows have no primary key, and a VACUUM or a change of the schema may have renumbered them since";
        refusal(&self.now.name, problem)
    }
}

fn schema_version(pages: &dyn Pages) -> Result<u32, Failure> {
    let bytes = read_page(pages, PageNo(1))?[SCHEMA_VERSION].try_into();
    Ok(u32::from_be_bytes(bytes.expect("four bytes")))
}

fn read_page(pages: &dyn Pages, page: PageNo) -> Result<[u8; PAGE_SIZE], Failure> {
    let mut content = [0; PAGE_SIZE];
    let read = pages.page(page, &mut content);
    read.map_err(|source| undecoded(tidemark_rows::Error::Read { page, source }))?;
    Ok(content)
}
