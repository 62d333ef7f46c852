//! Finds the rows and schema objects that differ between two states. The first is called `then` and the second `now`.
//!
//! Tables are matched by name only, and compared on the columns that both states have. Rows are matched by primary key if both
//! states have the same one, and otherwise by rowid. Rows that have neither in both states are matched by all their values. So are
//! those of a table whose rowids turn out to be renumbered, as an import does.
//!
//! Usually only the interior pages of `now` and the differing leaves are read. If an overflow page differs but its leaf does
//! not, all leaves of `now` are scanned to find that leaf.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use tidemark_protocol::difference::{ObjectDifference, RowCounts};
use tidemark_protocol::dump::quoted;
use tidemark_protocol::layout::Layout;
use tidemark_protocol::node::SchemaEditKind;
use tidemark_protocol::{PageNo, ValueRef};

use crate::change::{Change, Table};
use crate::charge::Charge;
use crate::column_matching::{Matching, match_columns};
use crate::cursor::Rows;
use crate::decoder::KEY_BYTES_MAX;
use crate::error::{Error, Result};
use crate::listing::Listing;
use crate::pages::{Pager, Pages};
use crate::pairing::report_rows;
use crate::schema::{Layouts, Object, SCHEMA_ROOT, Schema, extends, vector_tables};
use crate::table_pair::{States, TablePair};
use crate::walk::{PageMap, Walk};

/// The most hashes of keyless rows held in memory. A larger table takes several passes.
const HASHES_MAX: usize = if cfg!(test) { 64 } else { 1 << 20 };
/// The memory for each of those hashes while their table grows.
const HASH_BYTES: usize = 60;

/// A database state that can also run SQL. Only SQLite can read the rows of R*Tree, and of FTS5 without its own content.
pub trait Queryable: Pages {
    /// Runs a query, and calls `take` for each value of each row. Returns `false` on failure: the table is then not counted.
    fn select(&self, sql: &str, take: &mut dyn FnMut(ValueRef<'_>)) -> bool;
}

/// What a comparison looks at, and what it lists.
#[derive(Clone, Copy, Debug, Default)]
pub struct Detail<'a> {
    /// The name of the only object to compare, in any case.
    pub table: Option<&'a str>,
    /// How many inserted, updated and deleted rows to list for each table.
    pub rows: usize,
}

/// Lists the tables, indexes, views and triggers that differ, by kind and name. `differing` must have every page that is in both
/// states and differs.
pub fn compare(
    now: &dyn Queryable,
    then: &dyn Queryable,
    differing: &[PageNo],
    layouts: &dyn Layouts,
    detail: Detail<'_>,
) -> Result<Vec<ObjectDifference>> {
    let known = (layouts, &mut Schema::default());
    compare_pages([now, then], Some([now, then]), differing, known, detail)
}

/// Like [`compare`], for states that may be unable to run SQL. It reuses the layouts in `known`, and leaves those of `now` there.
pub(crate) fn compare_pages(
    [now, then]: [&dyn Pages; 2],
    sql: Option<[&dyn Queryable; 2]>,
    differing: &[PageNo],
    (layouts, known): (&dyn Layouts, &mut Schema),
    detail: Detail<'_>,
) -> Result<Vec<ObjectDifference>> {
    // `now` serves as `old`: the walk needs a page map of its starting state, and the present is cheaper to read than the past.
    let states = States {
        old: Pager::new(now),
        new: Pager::new(then),
    };
    let (present, past) = (read_objects(&states.old)?, read_objects(&states.new)?);
    let of_vectors = &vector_tables(&present) | &vector_tables(&past);
    let is_wanted = |object: &Object| {
        let name = &object.name;
        !object.is_sqlite_internal()
            && !of_vectors.contains(&name.to_ascii_lowercase())
            && detail.table.is_none_or(|it| it.eq_ignore_ascii_case(name))
    };
    *known = Schema::new(&states.old, &present, is_wanted, known, layouts)?;
    let present_schema = &*known;
    let past_schema = Schema::new(&states.new, &past, is_wanted, present_schema, layouts)?;

    let differing: Vec<_> = differing.iter().map(|page| page.0).collect();
    let mut map = map(&states.old, &present, present_schema, &differing)?;
    let mut walk = Walk::new(&mut map, states.old.count.max(states.new.count));
    walk.mark(&differing);
    let mut pairs = TablePair::all(present_schema, &past_schema, false);
    // The shared columns are copies of those in both layouts.
    states
        .old
        .keep((present_schema.bytes + past_schema.bytes) / 2)?;
    let shared: Vec<_> = pairs.iter_mut().map(SharedColumns::of).collect();
    TablePair::walk_all(&mut pairs, &mut walk, &states)?;

    // An `fts5vocab` table has no pages and derives from another virtual table, so compare it if any virtual table may have changed.
    let mut is_any_touched = detail.table.is_some();
    for pair in pairs
        .iter()
        .filter(|pair| pair.table.layout.shadows.is_some())
    {
        is_any_touched = is_any_touched || pair.is_touched(&states)?;
    }
    let mut found = compare_non_tables(&states.old, [&present, &past], is_wanted)?;
    let (mut listing, mut of_listing) = (Listing::new(detail.rows), Charge::default());
    for (pair, shared) in pairs.iter().zip(&shared) {
        let texts = [pair.old, pair.new].map(|it| it.map(|it| &*it.table.sql));
        let mut difference = difference(&states.old, "table", &pair.table.name, texts)?;
        // A full-text table may show the rows of another table. Reading them all is worth it only if the caller names the table.
        let may_show_change = sql.is_some()
            && ((is_any_touched && pair.new.is_some_and(|it| it.roots.is_empty()))
                || (detail.table.is_some() && !pair.table.has_rows()));
        let is_touched = difference.schema.is_some() || pair.is_touched(&states)?;
        if !is_touched && !may_show_change {
            continue;
        }
        let (old, new) = pair.rows(&states);
        let sides = [(pair.old, old, &shared.now), (pair.new, new, &shared.then)];
        let sides = sides.map(|(stored, rows, table)| stored.map(|_| Rows { table, ..rows }));
        let mut note = |change: Change<'_>| {
            listing.note(change, &shared.matching.guessed, &mut difference);
            of_listing.cover(&states.old, listing.bytes())
        };
        match sides {
            [Some(now), Some(then)] if shared.has_key => {
                let walk = pair.keeps_rows.then_some(&walk);
                report_rows(now, then, walk, KEY_BYTES_MAX, &mut |it| note(reversed(it)))?;
                let by_rowid = difference.counts;
                if sql.is_some()
                    && now.table.layout.key.is_empty()
                    && by_rowid.updated > 0
                    && shared.matching.guessed.is_empty()
                {
                    let by_values = count_keyless_differences(&states.old, sides, sql)?;
                    // An update counts twice there. If most of them vanish, equal rows have only moved.
                    if by_values.total() < by_rowid.updated {
                        (difference.counts, difference.rows) = (by_values, Vec::new());
                    }
                }
            }
            [Some(rows), None] if pair.table.has_rows() => {
                rows.for_each(|row| note(Change::Create(row)))?;
            }
            [None, Some(rows)] if pair.table.has_rows() => {
                rows.for_each(|row| note(Change::Delete(row)))?;
            }
            _ => match count_keyless_differences(&states.old, sides, sql) {
                Err(Error::Stopped) if !is_touched && !can_list_either(sides, sql) => continue,
                Err(Error::Stopped) => difference.uncounted = true,
                // Without a key, a wrong guess would count every row as deleted and inserted.
                Ok(counts) if counts.total() > 0 && !shared.matching.guessed.is_empty() => {
                    difference.uncounted = true;
                }
                counts => difference.counts = counts?,
            },
        }
        difference.counts.uncounted_updates |= shared.matching.is_incomplete;
        if !difference.differs_only_in_index() || (is_touched && !pair.table.has_rows()) {
            found.push(difference);
        }
    }
    found.sort_by(|one, other| (&one.kind, &one.name).cmp(&(&other.kind, &other.name)));
    Ok(found)
}

/// Turns a change from `now` to `then` into the change from `then` to `now`.
fn reversed(change: Change<'_>) -> Change<'_> {
    if let Change::Update { before, after } = change {
        let (before, after) = (after, before);
        Change::Update { before, after }
    } else if let Change::Create(row) = change {
        Change::Delete(row)
    } else if let Change::Delete(row) = change {
        Change::Create(row)
    } else {
        change
    }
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
fn compare_non_tables(
    pager: &Pager<'_>,
    states: [&[Object]; 2],
    is_wanted: impl Fn(&Object) -> bool,
) -> Result<Vec<ObjectDifference>> {
    let mut texts = BTreeMap::<_, [Option<&str>; 2]>::new();
    for (side, objects) in states.into_iter().enumerate() {
        for it in objects
            .iter()
            .filter(|it| it.kind != "table" && is_wanted(it))
        {
            texts.entry((&it.kind, &it.name)).or_default()[side] = Some(&it.sql);
        }
    }
    texts
        .into_iter()
        .filter(|(_, [now, then])| now != then)
        .map(|((kind, name), texts)| difference(pager, kind, name, texts))
        .collect()
}

fn difference(
    pager: &Pager<'_>,
    kind: &str,
    name: &str,
    [now, then]: [Option<&str>; 2],
) -> Result<ObjectDifference> {
    let changed = [now, then].map(|sql| sql.filter(|_| now != then));
    let texts = changed.iter().flatten().map(|sql| sql.len());
    pager.keep(size_of::<ObjectDifference>() + name.len() + texts.sum::<usize>())?;
    let [sql_after, sql_before] = changed.map(|sql| sql.map(str::to_owned));
    Ok(ObjectDifference {
        kind: kind.to_owned(),
        name: name.to_owned(),
        schema: match (now, then) {
            (None, _) => Some(SchemaEditKind::Dropped),
            (_, None) => Some(SchemaEditKind::Created),
            _ => (now != then).then_some(SchemaEditKind::Altered),
        },
        sql_before,
        sql_after,
        counts: RowCounts::default(),
        uncounted: false,
        rows: Vec::new(),
    })
}

/// A table in each state, with only the columns that both have, in the same order.
struct SharedColumns {
    now: Table,
    then: Table,
    has_key: bool,
    matching: Matching,
}

impl SharedColumns {
    /// Projects both versions of a table onto their common columns. Also sets `pair.keeps_rows`.
    fn of(pair: &mut TablePair<'_>) -> Self {
        let (Some(now), Some(then)) = (pair.old, pair.new) else {
            // Rows that SQL reads are only counted, which needs no column.
            let table = match pair.table.has_rows() {
                true => pair.table.clone(),
                false => project(pair.table, &[]),
            };
            return Self {
                now: table.clone(),
                then: table,
                has_key: false,
                matching: Matching::default(),
            };
        };
        let (one, other) = (&now.table.layout, &then.table.layout);
        let matching = match_columns(one, other);
        let (ones, others): (Vec<_>, Vec<_>) = matching.pairs.iter().copied().unzip();
        let (mut now, mut then) = (project(&now.table, &ones), project(&then.table, &others));
        let key = (one.key.iter()).filter_map(|at| ones.iter().position(|it| it == at));
        let key: Vec<_> = key.filter(|at| other.key.contains(&others[*at])).collect();
        let has_same_key =
            !key.is_empty() && key.len() == one.key.len() && key.len() == other.key.len();
        if has_same_key {
            (now.layout.key, then.layout.key) = (key.clone(), key);
        }
        let has_rowids = !one.is_without_rowid && !other.is_without_rowid;
        let has_key = now.has_rows() && then.has_rows() && (has_same_key || has_rowids);
        pair.keeps_rows = now.has_rows() == then.has_rows() && extends(&now.layout, &then.layout);
        Self {
            now,
            then,
            has_key,
            matching,
        }
    }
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

/// Counts the differing rows of a table without a key, which may have duplicates. `sides` has its rows now and then.
/// Fails with [`Error::Stopped`] if they need SQL, and that cannot run.
fn count_keyless_differences(
    pager: &Pager<'_>,
    sides: [Option<Rows<'_>>; 2],
    sql: Option<[&dyn Queryable; 2]>,
) -> Result<RowCounts> {
    let (mut counts, mut charge) = (RowCounts::default(), Charge::default());
    // Each pass handles the hashes with `hash % divisor == remainder`. A pass with too many for its memory is split in two.
    let mut passes = vec![(0, 1_u64)];
    while let Some((remainder, divisor)) = passes.pop() {
        let (mut surplus, mut is_full) = (HashMap::<u64, i64>::new(), false);
        for (side, sign) in [(0, 1), (1, -1)] {
            let Some(rows) = sides[side] else { continue };
            hash_rows(sql.map(|states| states[side]), rows, |hash| {
                if hash % divisor == remainder && !is_full {
                    *surplus.entry(hash).or_default() += sign;
                    is_full = surplus.len() > HASHES_MAX
                        || !charge.try_cover(pager, surplus.len() * HASH_BYTES);
                }
            })?;
        }
        if is_full {
            passes.extend([(remainder, 2 * divisor), (remainder + divisor, 2 * divisor)]);
            continue;
        }
        for count in surplus.into_values() {
            counts.inserted += count.max(0).unsigned_abs();
            counts.deleted += count.min(0).unsigned_abs();
        }
    }
    Ok(counts)
}

/// Whether SQLite can list the rows of a virtual table in one of the states.
fn can_list_either(sides: [Option<Rows<'_>>; 2], sql: Option<[&dyn Queryable; 2]>) -> bool {
    let mut states = sides.into_iter().zip(sql.into_iter().flatten());
    states.any(|(rows, state)| rows.is_some_and(|it| hash_rows(Some(state), it, drop).is_ok()))
}

fn hash_rows(
    state: Option<&dyn Queryable>,
    rows: Rows<'_>,
    mut take: impl FnMut(u64),
) -> Result<()> {
    let columns = &rows.table.layout.columns;
    let (mut hasher, mut taken) = (DefaultHasher::new(), 0);
    // Each row ends with an extra NULL, so that a row without columns is counted too.
    let mut add = |value: ValueRef<'_>| {
        match value {
            ValueRef::Null => 0_u8.hash(&mut hasher),
            ValueRef::Integer(integer) => (1_u8, integer).hash(&mut hasher),
            ValueRef::Real(real) => (2_u8, real.to_bits()).hash(&mut hasher),
            ValueRef::Text(text) => (3_u8, text).hash(&mut hasher),
            ValueRef::Blob(blob) => (4_u8, blob).hash(&mut hasher),
        }
        taken += 1;
        if taken > columns.len() {
            take(std::mem::take(&mut hasher).finish());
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
        .is_some_and(|state| state.select(&sql, &mut add))
        .then_some(())
        .ok_or(Error::Stopped)
}
