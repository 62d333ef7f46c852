//! Finds the rows whose revert would break a foreign key.
//!
//! A pass writes with foreign keys off, and then looks for references without a parent. In the next pass, no row may take such a
//! reference, and no parent may give up such a key. References that had no parent before the revert are left alone.

use std::collections::HashSet;

use tidemark_engine::ExecuteError;
use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::Table;

use crate::parents::Parent;
use crate::plan::Plan;
use crate::session::{Result, Session, Sql};
use crate::values::{self, differ, loose_hash};

/// Each column of each foreign key. The parent's column is empty if SQLite cannot find it.
const COLUMNS: &str = r#"SELECT t.name, '' || k.id, k."table", k."from",
        (SELECT name FROM pragma_table_xinfo(k."table") WHERE iif(k."to" IS NULL, pk = k.seq + 1, name = k."to" COLLATE NOCASE))
    FROM sqlite_schema t, pragma_foreign_key_list(t.name) k WHERE t.type = 'table' AND t.rootpage > 0 ORDER BY t.name, k.id, k.seq"#;
/// The memory of a hash in a set that grows.
const HASH_BYTES: usize = 40;

pub(crate) struct ForeignKeys {
    all: Vec<ForeignKey>,
    memory: WorkingMemory,
    /// Whether this pass has learned something, so that another must follow.
    pub(crate) has_news: bool,
}

struct ForeignKey {
    /// The table that refers, and the one that it refers to.
    sides: [Side; 2],
    is_written: bool,
    /// The references without a parent before the revert, once they were counted.
    orphans_before: Option<u64>,
    /// The hashes of the references that had no parent after some pass.
    missing: HashSet<u128>,
    /// The hashes of the keys that now belong to other rows than the reverted references mean.
    taken: HashSet<u128>,
}

struct Side {
    table: String,
    columns: Vec<String>,
}

impl ForeignKeys {
    /// Reads the keys. Call this once the dropped tables are back.
    pub(crate) fn read(
        session: &mut Session<'_>,
        plan: &Plan,
        memory: WorkingMemory,
    ) -> Result<Self> {
        let rows = session.texts::<5>(COLUMNS)?;
        let keys = rows.chunk_by(|one, other| one[..2] == other[..2]);
        let keys = keys.filter(|key| key.iter().all(|it| !it[4].is_empty()));
        let side = |key: &[[String; 5]], table: usize, column: usize| Side {
            table: key[0][table].clone(),
            columns: key.iter().map(|it| it[column].clone()).collect(),
        };
        let all = keys.map(|key| ForeignKey {
            sides: [side(key, 0, 3), side(key, 2, 4)],
            is_written: false,
            orphans_before: None,
            missing: HashSet::new(),
            taken: HashSet::new(),
        });
        let mut keys = Self {
            all: all.collect(),
            memory,
            has_news: false,
        };
        for (table, row) in plan.parents.iter().flat_map(Parent::taken) {
            keys.note_taken(table, &row, None)?;
        }
        Ok(keys)
    }

    /// Call this before a pass writes any row.
    pub(crate) fn begin_pass(&mut self, session: &mut Session<'_>) -> Result<()> {
        self.has_news = false;
        for key in self
            .all
            .iter_mut()
            .filter(|it| !it.missing.is_empty() && it.orphans_before.is_none())
        {
            let mut count = 0;
            session.query(key.orphans(), &mut |_| count += 1)?;
            key.orphans_before = Some(count);
        }
        Ok(())
    }

    /// Notes that a row is about to change. Returns why it must not, if so.
    pub(crate) fn check(
        &mut self,
        table: &Table,
        [old, new]: [Option<&[ValueRef<'_>]>; 2],
    ) -> Option<String> {
        for key in &mut self.all {
            let [child, parent] = &key.sides;
            for (side, [row, other]) in [(child, [new, old]), (parent, [old, new])] {
                let Some(row) = row.filter(|_| side.table.eq_ignore_ascii_case(&table.name)) else {
                    continue;
                };
                // A virtual generated column has no stored value, so only the count of orphans covers it.
                let Some(columns) = side.indexes_in(table) else {
                    key.is_written = true;
                    continue;
                };
                if other.is_some_and(|other| columns.iter().all(|at| !differ(row[*at], other[*at])))
                {
                    continue;
                }
                key.is_written = true;
                let (hash, is_child) = (
                    loose_hash(columns.iter().map(|at| row[*at])),
                    std::ptr::eq(side, child),
                );
                let [child, parent] = [child, parent].map(|it| quoted(&it.table));
                if is_child && key.taken.contains(&hash) {
                    return Some(format!(
                        "it refers to a row of {parent} whose key another row has now, or that cannot go back"
                    ));
                } else if key.missing.contains(&hash) {
                    return Some(match is_child {
                        true => format!("it refers to a row of {parent} that is missing"),
                        false => format!("rows of {child} refer to it"),
                    });
                }
            }
        }
        None
    }

    /// Notes that the old `row` stays away, because another has one of its keys. The keys that are as in `kept` still name it.
    pub(crate) fn note_taken(
        &mut self,
        table: &Table,
        row: &[ValueRef<'_>],
        kept: Option<&[ValueRef<'_>]>,
    ) -> Result<()> {
        for key in self
            .all
            .iter_mut()
            .filter(|it| it.sides[1].table.eq_ignore_ascii_case(&table.name))
        {
            let hash = key.sides[1]
                .indexes_in(table)
                .filter(|columns| !columns.iter().any(|at| matches!(row[*at], ValueRef::Null)))
                .filter(|columns| {
                    kept.is_none_or(|kept| columns.iter().any(|at| differ(row[*at], kept[*at])))
                })
                .map(|columns| loose_hash(columns.iter().map(|at| row[*at])));
            if hash.is_some_and(|hash| key.taken.insert(hash)) {
                self.has_news = true;
                self.memory
                    .grow(HASH_BYTES)
                    .map_err(ExecuteError::Refused)?;
            }
        }
        Ok(())
    }

    /// Looks for references without a parent. Fails if the pass has made some, and no further pass could avoid them.
    pub(crate) fn end_pass(&mut self, session: &mut Session<'_>) -> Result<()> {
        let mut broken = None;
        for key in self.all.iter_mut().filter(|it| it.is_written) {
            let (mut count, mut reserved) = (0, Ok(()));
            session.query(key.orphans(), &mut |row| {
                count += 1;
                if reserved.is_ok() && key.missing.insert(loose_hash(values::read(row))) {
                    (self.has_news, reserved) = (true, self.memory.grow(HASH_BYTES));
                }
            })?;
            reserved.map_err(ExecuteError::Refused)?;
            if count > key.orphans_before.unwrap_or(0) {
                broken = Some(key.sides.each_ref().map(|it| quoted(&it.table)));
            }
        }
        match broken.filter(|_| !self.has_news) {
            Some([child, parent]) => Err(ExecuteError::Refused(Failure::bad_request(format!(
                "nothing was reverted, because rows of {child} would refer to no row of {parent}: repair those first"
            )))),
            None => Ok(()),
        }
    }
}

impl ForeignKey {
    /// Returns the query for the references without a parent. As in SQLite, the parent's affinity and collation decide.
    fn orphans(&self) -> Sql {
        let [child, parent] = &self.sides;
        let references = Vec::from_iter(child.columns.iter().map(|it| format!("c.{}", quoted(it))));
        let matches = (parent.columns.iter().zip(&references))
            .map(|(key, it)| format!("p.{} = +{it}", quoted(key)));
        Sql::new(format!(
            "SELECT {} FROM {} c WHERE {} NOTNULL AND NOT EXISTS (SELECT 1 FROM {} p WHERE {})",
            references.join(", "),
            quoted(&child.table),
            references.join(" NOTNULL AND "),
            quoted(&parent.table),
            Vec::from_iter(matches).join(" AND ")
        ))
    }
}

impl Side {
    fn indexes_in(&self, table: &Table) -> Option<Vec<usize>> {
        let index = |name: &String| {
            table
                .layout
                .columns
                .iter()
                .position(|it| it.name.eq_ignore_ascii_case(name))
        };
        self.columns.iter().map(index).collect()
    }
}
