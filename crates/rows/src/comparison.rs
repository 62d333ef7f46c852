//! Counts the rows and schema objects that differ between a database's present state and a past one, to preview a restore.
//!
//! Tables are matched by name only, and compared on the columns that both states have. Rows are matched by rowid, or by primary key
//! in a WITHOUT ROWID table. In a virtual table, or if the kind of key has changed, rows are matched by all their values.
//!
//! Usually only the present state's interior pages and the differing leaves are read. If an overflow page differs but its leaf does
//! not, all leaves of the present state are scanned to find that leaf.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hasher};

use tidemark_protocol::dump::quoted;
use tidemark_protocol::layout::Layout;
use tidemark_protocol::node::{Difference, SchemaChange};
use tidemark_protocol::{PageNo, ValueRef};

use crate::change::{Change, Table};
use crate::cursor::Rows;
use crate::decoder::KEY_BYTES_MAX;
use crate::error::{Error, Result};
use crate::pages::{Pager, Pages};
use crate::pairing::report_rows;
use crate::record::append_to_key;
use crate::schema::{Layouts, Object, SCHEMA_ROOT, Schema, extends};
use crate::table_pair::{States, TablePair};
use crate::walk::{PageMap, Walk};

/// The most hashes of keyless rows held in memory. A larger table takes several passes.
const HASHES_MAX: usize = if cfg!(test) { 64 } else { 1 << 20 };

/// A database state that can also run SQL. Only SQLite can read the rows of R*Tree, and of FTS5 without its own content.
pub trait Queryable: Pages {
    /// Runs a query, and calls `take` for each value of each row. Returns `false` on failure, which causes [`Error::Stopped`].
    fn select(&self, sql: &str, take: &mut dyn FnMut(ValueRef<'_>)) -> bool;
}

/// Lists the tables, indexes, views and triggers that differ, by kind and name. `differing` must have every page that is in both
/// states and differs.
pub fn compare(
    now: &dyn Queryable,
    then: &dyn Queryable,
    differing: &[PageNo],
    layouts: &dyn Layouts,
) -> Result<Vec<Difference>> {
    // The present state serves as `old`: the walk needs a page map of its starting state, and the present is cheaper to read.
    let states = States {
        old: Pager::new(now),
        new: Pager::new(then),
    };
    let (present, past) = (read_objects(&states.old)?, read_objects(&states.new)?);
    let is_wanted = |table: &Object| !table.is_sqlite_internal();
    let present_schema = Schema::new(&present, is_wanted, &Schema::default(), layouts)?;
    let past_schema = Schema::new(&past, is_wanted, &present_schema, layouts)?;

    let differing: Vec<_> = differing.iter().map(|page| page.0).collect();
    let mut map = map(&states.old, &present, &present_schema, &differing)?;
    let mut walk = Walk::new(&mut map, states.old.count.max(states.new.count));
    walk.mark(&differing);
    let mut pairs = TablePair::all(&present_schema, &past_schema, false);
    let shared: Vec<_> = pairs.iter_mut().map(SharedColumns::of).collect();
    TablePair::walk_all(&mut pairs, &mut walk, &states)?;

    // An `fts5vocab` table has no pages and derives from another virtual table, so compare it if any virtual table changed.
    let mut is_any_touched = false;
    for pair in pairs
        .iter()
        .filter(|pair| pair.table.layout.shadows.is_some())
    {
        is_any_touched = is_any_touched || pair.is_touched(&states)?;
    }
    let mut found = compare_non_tables(&present, &past);
    for (pair, shared) in pairs.iter().zip(&shared) {
        let texts = [pair.old, pair.new].map(|it| it.map(|it| &*it.table.sql));
        let mut difference = difference("table", &pair.table.name, texts);
        let may_show_change = is_any_touched && pair.new.is_some_and(|it| it.roots.is_empty());
        if difference.schema == SchemaChange::Same
            && !may_show_change
            && !pair.is_touched(&states)?
        {
            continue;
        }
        let (old, new) = pair.rows(&states);
        let (old, new) = (
            Rows {
                table: &shared.now,
                ..old
            },
            Rows {
                table: &shared.then,
                ..new
            },
        );
        if shared.has_key {
            count_row_differences(old, new, pair.keeps_rows.then_some(&walk), &mut difference)?;
        } else {
            let sides = [pair.old.map(|_| (now, old)), pair.new.map(|_| (then, new))];
            count_keyless_differences(sides, &mut difference)?;
        }
        found.push(difference);
    }
    found.retain(|it| {
        it.schema != SchemaChange::Same
            || it.rows_only_now + it.rows_only_then + it.rows_changed > 0
    });
    found.sort_by(|one, other| (&one.kind, &one.name).cmp(&(&other.kind, &other.name)));
    Ok(found)
}

fn read_objects(pager: &Pager<'_>) -> Result<Vec<Object>> {
    let runs =
        Walk::new(&mut PageMap::default(), pager.count).visit_new_tree(pager, SCHEMA_ROOT, None)?;
    Object::read_all(pager, &runs)
}

fn map(
    pager: &Pager<'_>,
    objects: &[Object],
    schema: &Schema,
    differing: &[u32],
) -> Result<PageMap> {
    let roots = objects.iter().map(|it| it.root).filter(|root| *root != 0);
    if let Some(map) = PageMap::build_partial(pager, roots.chain([SCHEMA_ROOT]), differing)? {
        return Ok(map);
    }
    let mut map = PageMap::default();
    let mut walk = Walk::new(&mut map, pager.count);
    for root in schema.tables.iter().flat_map(|table| &table.roots) {
        walk.visit_new_tree(pager, *root, None)?;
    }
    walk.commit();
    Ok(map)
}

/// Compares indexes, views and triggers by their text.
fn compare_non_tables(present: &[Object], past: &[Object]) -> Vec<Difference> {
    let mut texts = BTreeMap::<_, [Option<&str>; 2]>::new();
    for (side, objects) in [present, past].into_iter().enumerate() {
        for it in objects
            .iter()
            .filter(|it| it.kind != "table" && !it.is_sqlite_internal())
        {
            texts.entry((&it.kind, &it.name)).or_default()[side] = Some(&it.sql);
        }
    }
    texts
        .into_iter()
        .map(|((kind, name), texts)| difference(kind, name, texts))
        .collect()
}

fn difference(kind: &str, name: &str, [now, then]: [Option<&str>; 2]) -> Difference {
    Difference {
        kind: kind.to_owned(),
        name: name.to_owned(),
        schema: match (now, then) {
            (None, _) => SchemaChange::OnlyThen,
            (_, None) => SchemaChange::OnlyNow,
            _ if now == then => SchemaChange::Same,
            _ => SchemaChange::Changed,
        },
        rows_only_now: 0,
        rows_only_then: 0,
        rows_changed: 0,
    }
}

/// A table in each state, with only the columns that both have, in the same order.
struct SharedColumns {
    now: Table,
    then: Table,
    has_key: bool,
}

impl SharedColumns {
    /// Projects both versions of a table onto their common columns. Also sets `pair.keeps_rows`.
    fn of(pair: &mut TablePair<'_>) -> Self {
        let (Some(now), Some(then)) = (pair.old, pair.new) else {
            let table = project(pair.table, &[]);
            return Self {
                now: table.clone(),
                then: table,
                has_key: false,
            };
        };
        let (one, other) = (&now.table.layout, &then.table.layout);
        let (ones, others) = match_columns(one, other);
        let (mut now, mut then) = (project(&now.table, &ones), project(&then.table, &others));
        let mut has_key = one.is_without_rowid == other.is_without_rowid
            && one.shadows.is_none()
            && other.shadows.is_none();
        if one.is_without_rowid {
            let key = one
                .key
                .iter()
                .filter_map(|at| ones.iter().position(|it| it == at));
            let key: Vec<_> = key.filter(|at| other.key.contains(&others[*at])).collect();
            has_key &= key.len() == one.key.len() && key.len() == other.key.len();
            (now.layout.key, then.layout.key) = (key.clone(), key);
        }
        pair.keeps_rows = now.has_rows() == then.has_rows() && extends(&now.layout, &then.layout);
        Self { now, then, has_key }
    }
}

/// Returns the indexes of the common columns in each layout, excluding generated ones. A new name at the index of a removed one
/// counts as a renamed column.
fn match_columns(one: &Layout, other: &Layout) -> (Vec<usize>, Vec<usize>) {
    let [ones, others] = [one, other].map(|layout| {
        let plain = layout
            .columns
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_generated);
        Vec::from_iter(plain.map(|(at, it)| (at, it.name.to_ascii_lowercase())))
    });
    let pairs = ones.iter().enumerate().filter_map(|(place, (at, name))| {
        let renamed = || {
            others
                .get(place)
                .filter(|new| ones.iter().all(|old| old.1 != new.1))
        };
        let partner = others.iter().find(|it| it.1 == *name).or_else(renamed)?;
        Some((*at, partner.0))
    });
    pairs.unzip()
}

/// Returns a table that has only these columns, and no declared key.
fn project(table: &Table, columns: &[usize]) -> Table {
    let layout = &table.layout;
    let place = |at: Option<usize>| columns.iter().position(|it| Some(*it) == at);
    let mut fields: Vec<_> = layout.fields.iter().copied().map(place).collect();
    while fields.pop_if(|field| field.is_none()).is_some() {}
    Table {
        name: table.name.clone(),
        sql: String::new(),
        layout: Layout {
            columns: columns
                .iter()
                .map(|at| layout.columns[*at].clone())
                .collect(),
            key: Vec::new(),
            rowid_alias: place(layout.rowid_alias),
            is_without_rowid: layout.is_without_rowid,
            fields,
            shadows: layout.shadows.clone(),
        },
    }
}

fn count_row_differences(
    now: Rows<'_>,
    then: Rows<'_>,
    walk: Option<&Walk<'_>>,
    counts: &mut Difference,
) -> Result<()> {
    report_rows(now, then, walk, KEY_BYTES_MAX, &mut |change| {
        counts.rows_only_now += u64::from(matches!(change, Change::Delete(_)));
        counts.rows_only_then += u64::from(matches!(change, Change::Create(_)));
        counts.rows_changed += u64::from(matches!(change, Change::Update { .. }));
        Ok(())
    })
}

/// Counts the differing rows of a table without a key, which may have duplicates. `sides` is the present and the past state.
fn count_keyless_differences(
    sides: [Option<(&dyn Queryable, Rows<'_>)>; 2],
    counts: &mut Difference,
) -> Result<()> {
    // Each pass handles the hashes with `hash % divisor == remainder`. A pass with too many is split in two.
    let mut passes = vec![(0, 1_u64)];
    while let Some((remainder, divisor)) = passes.pop() {
        let mut surplus = HashMap::<u64, i64>::new();
        for (side, sign) in sides.into_iter().zip([1, -1]) {
            let Some((state, rows)) = side else { continue };
            hash_rows(state, rows, |hash| {
                if hash % divisor == remainder && surplus.len() <= HASHES_MAX {
                    *surplus.entry(hash).or_default() += sign;
                }
            })?;
        }
        if surplus.len() > HASHES_MAX {
            passes.extend([(remainder, 2 * divisor), (remainder + divisor, 2 * divisor)]);
            continue;
        }
        for count in surplus.into_values() {
            counts.rows_only_now += count.max(0).unsigned_abs();
            counts.rows_only_then += count.min(0).unsigned_abs();
        }
    }
    Ok(())
}

fn hash_rows(state: &dyn Queryable, rows: Rows<'_>, mut take: impl FnMut(u64)) -> Result<()> {
    let columns = &rows.table.layout.columns;
    let (mut bytes, mut taken) = (Vec::new(), 0);
    // Each row ends with an extra NULL, so that a row without columns is counted too.
    let mut add = |value: ValueRef<'_>| {
        append_to_key(value, &mut bytes);
        taken += 1;
        if taken > columns.len() {
            let mut hasher = DefaultHasher::new();
            hasher.write(&bytes);
            take(hasher.finish());
            bytes.clear();
            taken = 0;
        }
    };
    if rows.table.has_rows() {
        return rows.for_each(|row| {
            row.values
                .iter()
                .copied()
                .chain([ValueRef::Null])
                .for_each(&mut add);
            Ok(())
        });
    }
    let names: String = columns.iter().map(|it| quoted(&it.name) + ", ").collect();
    let sql = format!("SELECT {names}NULL FROM {}", quoted(&rows.table.name));
    state
        .select(&sql, &mut add)
        .then_some(())
        .ok_or(Error::Stopped)
}
