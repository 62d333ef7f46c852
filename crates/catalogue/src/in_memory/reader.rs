//! Parses the catalogue's rows into a [`Catalogue`], or into the changes since an earlier read.
//!
//! The whole catalogue is read in pieces, so that neither the time of a statement nor the memory for its rows grows with the number of
//! databases.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidemark_protocol::catalogue::{EpochEnd, Origin};
use tidemark_protocol::clock::ClockStep;
use tidemark_protocol::embedded::Generations;
use tidemark_protocol::placement::{CellEntry, Cells};
use tidemark_protocol::{
    BookmarkKey, CatalogueEntry, CellId, Incarnation, LocalId, Region, Statement, Value,
};

use super::{Catalogue, CatalogueChanges, CatalogueError, CellMetadata};
use crate::databases::{bad_row, entry};
use crate::epoch_ends::EpochEnds;
use crate::members::member;
use crate::settings::{
    BOOKMARK_KEY, CELL, CHANGES, CLOCK_STEP, EMBEDDED, ERASURES, FORMER, FormerIdentity,
    MEMBERS_UPGRADED, ORIGIN, OWN_CELL, PRIMARY_REGION, REGION, REVOKED,
};
use crate::sql::{as_number, as_text, integer, statement, text};

/// The most rows of one piece.
const PIECE_ROWS: u64 = 4096;
const READ_ENDS: &str =
    "SELECT key, value FROM settings WHERE key > ? AND key < 'ended0' ORDER BY key LIMIT ?";
/// Selects all settings except the per-database prefixes. The ranges rely on `0` being the character after `/`.
const READ_CELL_SETTINGS: &str = "SELECT key, value FROM settings WHERE key < 'attributes/' \
                                 UNION ALL SELECT key, value FROM settings WHERE key >= 'attributes0' AND key < 'ended/' \
                                 UNION ALL SELECT key, value FROM settings WHERE key >= 'ended0' AND key < 'size_limit/' \
                                 UNION ALL SELECT key, value FROM settings WHERE key >= 'size_limit0'";
const READ_MEMBERS: &str = "SELECT node, incarnation, url, joined_at, left_at FROM members";
/// Selects a piece of the databases. It uses `*`, because a single-cell cluster lacks the last two columns.
const READ_DATABASES: &str = "SELECT (SELECT value FROM settings WHERE key = 'size_limit/' || uuid), \
                              (SELECT value FROM settings WHERE key = 'attributes/' || uuid), * FROM databases \
                              WHERE uuid > ? ORDER BY uuid LIMIT ?";
const READ_CHANGED: &str = "SELECT changes.uuid, (SELECT value FROM settings WHERE key = 'size_limit/' || changes.uuid), \
                            (SELECT value FROM settings WHERE key = 'attributes/' || changes.uuid), databases.* \
                            FROM changes LEFT JOIN databases ON databases.uuid = changes.uuid \
                            WHERE number > ? ORDER BY number";

/// Reads the catalogue. By default it reads all of it.
#[derive(Debug, Default)]
pub struct CatalogueReader {
    /// The number of the last change that the caller already has. `None`: read everything.
    since: Option<u64>,
    /// An earlier state, whose unchanged entries are shared instead of being kept twice.
    replaced: Option<Arc<Catalogue>>,
}

/// The result of reading the catalogue.
#[derive(Debug)]
pub enum CatalogueReading {
    /// The whole catalogue.
    Whole(Catalogue),
    /// The changes since the previous read.
    Changes(CatalogueChanges),
    /// The change log no longer has all changes since the previous read. The caller must read the whole catalogue.
    Lost,
}

impl CatalogueReader {
    /// Reads only the changes after `changes`, the [`Catalogue::changes`] of an earlier state of the same catalogue.
    pub fn since(changes: u64) -> Self {
        Self {
            since: Some(changes),
            ..Self::default()
        }
    }

    /// Reads the whole catalogue, for a caller that still has an earlier state of it.
    pub fn replacing(replaced: Option<Arc<Catalogue>>) -> Self {
        Self {
            since: None,
            replaced,
        }
    }

    /// Reads the catalogue through `query`, which returns the rows of a statement. All statements must see the same state.
    pub fn read<E: From<CatalogueError>>(
        self,
        mut query: impl FnMut(Statement) -> Result<Vec<Vec<Value>>, E>,
    ) -> Result<CatalogueReading, E> {
        let settings = query(statement(READ_CELL_SETTINGS, []))?;
        let meta = parse_meta(&settings, &query(statement(READ_MEMBERS, []))?)?;
        if let Some(since) = self.since {
            let rows = query(statement(READ_CHANGED, [integer(since)]))?;
            if meta.changes != since.checked_add(rows.len() as u64) {
                return Ok(CatalogueReading::Lost);
            }
            let databases = rows.iter().map(|row| parse_change(row));
            let databases = databases.collect::<Result<_, _>>()?;
            return Ok(CatalogueReading::Changes(CatalogueChanges {
                databases,
                meta,
            }));
        }
        let (mut ends, mut entries) = (Vec::new(), Vec::new());
        read_in_pieces(&mut query, READ_ENDS, (0, "ended/"), |row| {
            ends.extend(parse_epoch_end(row));
            Ok(())
        })?;
        read_in_pieces(&mut query, READ_DATABASES, (2, ""), |row| {
            let entry = parse_entry(row)?;
            let old = self
                .replaced
                .as_ref()
                .and_then(|it| it.by_id.get(&entry.id));
            let same = old.filter(|old| ***old == entry);
            entries.push(same.cloned().unwrap_or_else(|| Arc::new(entry)));
            Ok(())
        })?;
        let ends = EpochEnds::of(ends.into_iter());
        Ok(CatalogueReading::Whole(Catalogue::new(entries, ends, meta)))
    }
}

/// Passes all rows after the key `start` to `each`. The parameters of `sql` are the last key that was read, and the most rows.
fn read_in_pieces<E: From<CatalogueError>>(
    query: &mut impl FnMut(Statement) -> Result<Vec<Vec<Value>>, E>,
    sql: &str,
    (key_column, start): (usize, &str),
    mut each: impl FnMut(&[Value]) -> Result<(), CatalogueError>,
) -> Result<(), E> {
    let mut after = text(start);
    loop {
        let rows = query(statement(sql, [after, integer(PIECE_ROWS)]))?;
        rows.iter().try_for_each(|row| each(row))?;
        match rows.last().filter(|_| rows.len() as u64 == PIECE_ROWS) {
            Some(last) => after = last[key_column].clone(),
            None => return Ok(()),
        }
    }
}

impl Catalogue {
    /// Builds a minimal catalogue for reading one database: the bookmark key, the database's origin and its epoch ends. It lists no
    /// databases.
    pub fn for_reads(
        bookmark_key: BookmarkKey,
        primary_region: Region,
        origin: Option<(LocalId, Origin)>,
        ends: &[EpochEnd],
    ) -> Self {
        let meta = CellMetadata {
            bookmark_key,
            primary_region,
            members: BTreeMap::new(),
            regions: BTreeMap::new(),
            changes: None,
            erasures: 0,
            clock_steps: Vec::new(),
            are_members_upgraded: false,
            cells: None,
            revoked: Default::default(),
            embedded: BTreeMap::new(),
            former: BTreeMap::new(),
            origins: origin.into_iter().collect(),
        };
        Self::new(Vec::new(), EpochEnds::of(ends.iter().copied()), meta)
    }
}

fn parse_meta(
    settings: &[Vec<Value>],
    members: &[Vec<Value>],
) -> Result<CellMetadata, CatalogueError> {
    let find = |key: &str| {
        let row = settings
            .iter()
            .find(|row| matches!(row.first(), Some(Value::Text(found)) if found == key));
        row.and_then(|row| row.get(1))
    };
    let setting = |key: &'static str| find(key).ok_or(CatalogueError::Setting { key });
    let bookmark_key = match setting(BOOKMARK_KEY)? {
        Value::Blob(bytes) => bytes.as_slice().try_into().ok().map(BookmarkKey::new),
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Text(_) => None,
    }
    .ok_or(CatalogueError::Setting { key: BOOKMARK_KEY })?;
    let primary_region = match setting(PRIMARY_REGION)? {
        Value::Text(name) => name.parse().ok(),
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => None,
    }
    .ok_or(CatalogueError::Setting {
        key: PRIMARY_REGION,
    })?;
    let changes = match find(CHANGES) {
        None => None,
        Some(Value::Integer(number)) => {
            let number = u64::try_from(*number);
            Some(number.map_err(|_| CatalogueError::Setting { key: CHANGES })?)
        }
        Some(Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_)) => {
            return Err(CatalogueError::Setting { key: CHANGES });
        }
    };
    let revoked = settings
        .iter()
        .filter_map(|row| parse_revoked(row))
        .collect();
    let embedded = settings
        .iter()
        .filter_map(|row| parse_embedded(row))
        .collect();
    let mut by_node = BTreeMap::new();
    for row in members {
        let member = member(row).ok_or_else(|| CatalogueError::Member {
            row: format!("{row:?}"),
        })?;
        by_node.insert(member.node, member);
    }
    Ok(CellMetadata {
        bookmark_key,
        primary_region,
        members: by_node,
        regions: settings
            .iter()
            .filter_map(|row| parse_region(row))
            .collect(),
        changes,
        erasures: find(ERASURES).and_then(as_number).map_or(0, u64::from),
        clock_steps: settings
            .iter()
            .filter_map(|row| parse_clock_step(row))
            .collect(),
        are_members_upgraded: matches!(find(MEMBERS_UPGRADED), Some(Value::Integer(1))),
        cells: find(OWN_CELL)
            .map(|own| parse_cells(own, settings))
            .transpose()?,
        revoked: std::sync::Arc::new(revoked),
        embedded,
        former: settings
            .iter()
            .filter_map(|row| parse_former(row))
            .collect(),
        origins: settings
            .iter()
            .filter_map(|row| parse_origin(row))
            .collect(),
    })
}

fn parse_cells(own: &Value, settings: &[Vec<Value>]) -> Result<Arc<Cells>, CatalogueError> {
    let own = CellId(as_number(own).ok_or(CatalogueError::Setting { key: OWN_CELL })?);
    let mut all = BTreeMap::new();
    for setting in settings {
        if let [Value::Text(key), Value::Text(json)] = setting.as_slice()
            && key.starts_with(CELL)
        {
            let entry = serde_json::from_str::<CellEntry>(json);
            let entry = entry.map_err(|_| CatalogueError::Setting { key: CELL })?;
            all.insert(entry.id, entry);
        }
    }
    Ok(Arc::new(Cells { own, all }))
}

fn parse_clock_step(setting: &[Value]) -> Option<ClockStep> {
    match setting {
        [Value::Text(key), Value::Text(json)] if key.starts_with(CLOCK_STEP) => {
            serde_json::from_str(json).ok()
        }
        _ => None,
    }
}

/// Parses a `revoked/` setting into the token's id and expiry.
fn parse_revoked(setting: &[Value]) -> Option<(String, Option<u64>)> {
    let [key, expires] = setting else {
        return None;
    };
    let id = as_text(key)?.strip_prefix(REVOKED)?.to_owned();
    let expires = match expires {
        Value::Integer(seconds) => u64::try_from(*seconds).ok().filter(|seconds| *seconds > 0),
        Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_) => None,
    };
    Some((id, expires))
}

/// Parses an `embedded/` setting into the database's name and the generations of its embedded replicas.
fn parse_embedded(setting: &[Value]) -> Option<(String, Generations)> {
    let [key, generations] = setting else {
        return None;
    };
    let name = as_text(key)?.strip_prefix(EMBEDDED)?.to_owned();
    Some((name, as_text(generations)?.parse().ok()?))
}

/// Parses a `former/` setting into an undeleted database and its previous identity.
fn parse_former(setting: &[Value]) -> Option<(LocalId, FormerIdentity)> {
    let [Value::Text(key), Value::Text(value)] = setting else {
        return None;
    };
    let database = key.strip_prefix(FORMER)?.parse().ok()?;
    let (id, times) = value.split_once(' ')?;
    let (created_at, undeleted_ms) = times.split_once(' ')?;
    let former = FormerIdentity {
        id: id.parse().ok()?,
        created_at: created_at.to_owned(),
        undeleted_ms: undeleted_ms.parse().ok()?,
    };
    Some((database, former))
}

/// Parses an `origin/` setting into a branch and its initial state.
fn parse_origin(setting: &[Value]) -> Option<(LocalId, Origin)> {
    let [Value::Text(key), Value::Text(value)] = setting else {
        return None;
    };
    let branch = key.strip_prefix(ORIGIN)?.parse().ok()?;
    Some((branch, Origin::parse(value)?))
}

/// Parses an `ended/` setting, which records where a database's epoch ended.
fn parse_epoch_end(setting: &[Value]) -> Option<EpochEnd> {
    let [Value::Text(key), Value::Text(value)] = setting else {
        return None;
    };
    EpochEnd::parse(key, value)
}

/// Parses a `region/` setting into a member's incarnation and region.
fn parse_region(setting: &[Value]) -> Option<(Incarnation, Region)> {
    let [Value::Text(key), Value::Text(value)] = setting else {
        return None;
    };
    Some((key.strip_prefix(REGION)?.parse().ok()?, value.parse().ok()?))
}

fn parse_entry(row: &[Value]) -> Result<CatalogueEntry, CatalogueError> {
    entry(row).ok_or_else(|| bad_row(row))
}

/// Parses a row of the change log into the database's id and its entry, which is `None` after a deletion.
fn parse_change(row: &[Value]) -> Result<(LocalId, Option<Arc<CatalogueEntry>>), CatalogueError> {
    let (id, row) = row.split_first().ok_or_else(|| bad_row(row))?;
    let id: Option<LocalId> = as_text(id).and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| bad_row(row))?;
    let entry = if row.get(2) == Some(&Value::Null) {
        None
    } else {
        Some(Arc::new(parse_entry(row)?))
    };
    Ok((id, entry))
}
