//! Finds the rows whose revert would break a foreign key, or give a row another parent.
//!
//! A pass writes with foreign keys off, and then looks for references without a parent. In the next pass, no row may take such a
//! reference, and no parent may give up such a key. References that had no parent before the revert are left alone.

use std::collections::{HashMap, HashSet};

use tidemark_engine::ExecuteError;
use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::revert::OnConflict;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::Table;

use crate::decision::Conflict;
use crate::parents::Parent;
use crate::plan::Plan;
use crate::schema::column;
use crate::session::{Result, Session, Sql};
use crate::values::{self, differ, loose_hash};

/// Each column of each foreign key. The parent's column is empty if SQLite cannot find it.
const COLUMNS: &str = r#"SELECT t.name, '' || k.id, k."table", k."from",
        (SELECT name FROM pragma_table_xinfo(k."table") WHERE iif(k."to" IS NULL, pk = k.seq + 1, name = k."to" COLLATE NOCASE))
    FROM sqlite_schema t, pragma_foreign_key_list(t.name) k WHERE t.type = 'table' AND t.rootpage > 0 ORDER BY t.name, k.id, k.seq"#;
/// The memory of a hash in a set that grows.
const HASH_BYTES: usize = 64;
/// The sides of a foreign key.
pub(crate) const CHILD: usize = 0;
pub(crate) const PARENT: usize = 1;
/// For each side, why a row may be unable to go back, and why it certainly is.
const REASONS: [[&str; 2]; 2] = [
    [
        "it refers to a row of {} that was written since, and whose key another row may have now",
        "it refers to a row of {} that is missing or cannot go back, or whose key another row has now",
    ],
    [
        "later rows, as in {}, refer to it, and another row may have had its key before",
        "later rows, as in {}, refer to it",
    ],
];

pub(crate) struct ForeignKeys {
    all: Vec<ForeignKey>,
    memory: WorkingMemory,
    /// Whether a row that may be another one counts as the same.
    overwrites: bool,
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
    /// For children, the hashes of the keys that other rows may have taken. For parents, those
    /// of the keys that later references mean. With each, whether even overwriting respects it.
    doubts: [HashMap<u128, bool>; 2],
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
            doubts: Default::default(),
        });
        let mut keys = Self {
            all: all.collect(),
            memory,
            overwrites: plan.conflicts == OnConflict::Overwrite,
            has_news: false,
        };
        for (table, row, is_certain) in plan.parents.iter().flat_map(Parent::taken) {
            keys.note(table, PARENT, [Some(&row), None], is_certain)?;
        }
        for table in &plan.tables {
            let is_its = |it: &&mut ForeignKey| it.sides[PARENT].is(&table.now);
            for key in keys.all.iter_mut().filter(is_its) {
                let reserved = keys.memory.grow(table.children.len() * HASH_BYTES);
                reserved.map_err(ExecuteError::Refused)?;
                for (hash, is_unseen) in table.children.values() {
                    *key.doubts[PARENT].entry(*hash).or_default() |= is_unseen;
                }
            }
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

    /// Notes that a row is about to change. Returns why it must not, if so. `is_other_row` says
    /// that the two versions are known to be different rows.
    pub(crate) fn check(
        &mut self,
        table: &Table,
        [old, new]: [Option<&[ValueRef<'_>]>; 2],
        is_other_row: bool,
    ) -> Option<Conflict> {
        let mut found = Vec::new();
        for key in &mut self.all {
            for (side, [row, other]) in [(CHILD, [new, old]), (PARENT, [old, new])] {
                let Some(row) = row.filter(|_| key.sides[side].is(table)) else {
                    continue;
                };
                let doubts = &key.doubts[side];
                // A virtual generated column has no stored value that could be compared.
                let (changes, is_firm) = match key.sides[side].key_of(table, row) {
                    None => (true, (!doubts.is_empty()).then_some(false)),
                    Some(values) => {
                        let changes = !key.sides[side].has_key(table, other, &values);
                        let hash = loose_hash(values);
                        let is_missing = (changes && key.missing.contains(&hash)).then_some(true);
                        let doubt = doubts.get(&hash).copied();
                        let doubt = match changes || is_other_row {
                            true => doubt.map(|is_firm| is_firm || side == PARENT),
                            false => doubt.filter(|_| side == PARENT),
                        };
                        (changes, is_missing.or(doubt))
                    }
                };
                key.is_written |= changes;
                found.extend(is_firm.map(|is_firm| {
                    let reason = REASONS[side][usize::from(is_firm)];
                    let other = quoted(&key.sides[1 - side].table);
                    (is_firm, reason.replace("{}", &other))
                }));
            }
        }
        found.into_iter().max().map(|(is_firm, reason)| Conflict {
            reason,
            is_overwritten: self.overwrites && !is_firm,
        })
    }

    /// Notes that a parent's `row` stays away, or that a child's stays as it is. The keys that are
    /// as in `other` are left out.
    pub(crate) fn note(
        &mut self,
        table: &Table,
        side: usize,
        [row, other]: [Option<&[ValueRef<'_>]>; 2],
        is_firm: bool,
    ) -> Result<()> {
        for key in self.all.iter_mut().filter(|it| it.sides[side].is(table)) {
            let (doubts, side) = (&mut key.doubts[1 - side], &key.sides[side]);
            let values = row.and_then(|it| side.key_of(table, it));
            let values = values.filter(|it| !side.has_key(table, other, it));
            let Some(values) = values.filter(|it| !it.contains(&ValueRef::Null)) else {
                continue;
            };
            let hash = loose_hash(values);
            if doubts.get(&hash) < Some(&is_firm) {
                doubts.insert(hash, is_firm);
                self.has_news = true;
                (self.memory.grow(HASH_BYTES)).map_err(ExecuteError::Refused)?;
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
    fn is(&self, table: &Table) -> bool {
        self.table.eq_ignore_ascii_case(&table.name)
    }

    fn key_of<'v>(&self, table: &Table, row: &[ValueRef<'v>]) -> Option<Vec<ValueRef<'v>>> {
        let value = |name: &String| Some(row[column(table, name)?]);
        self.columns.iter().map(value).collect()
    }

    fn has_key(&self, table: &Table, row: Option<&[ValueRef<'_>]>, key: &[ValueRef<'_>]) -> bool {
        let own = row.and_then(|it| self.key_of(table, it));
        own.is_some_and(|own| own.iter().zip(key).all(|(own, it)| !differ(*own, *it)))
    }
}
