//! A source may have a database that the recovered catalogue (the list of databases) lacks. Either the database was deleted, or the
//! catalogue is stale and the database must be reported as missing. The first matching row decides:
//!
//! | found | verdict |
//! |---|---|
//! | the catalogue records that it changed or restored the database | deleted |
//! | it has no content, or had none at the requested time | no loss |
//! | the catalogue of a source lists it | deleted if the chosen catalogue is a later version of that one, else missing |
//! | a history marks it as deleted | deleted |
//! | it was first written to after the last write to the catalogue | missing |
//! | its source also has a catalogue, which does not list it | deleted or discarded |
//! | anything else | missing |

use std::collections::HashSet;

use tidemark_catalogue::erasures::{self, Record};
use tidemark_catalogue::{Catalogue, changes};
use tidemark_engine::{Control, Database, genesis_position};
use tidemark_history::is_history_marked_deleted;
use tidemark_protocol::render::{ResultSink, RowCollector};
use tidemark_protocol::value::without_params;
use tidemark_protocol::{LocalId, Position, Seq, ValueRef};

use super::evidence::{Evidence, Goal, age, text};
use super::losses::{is_abandoned, was_restored};
use super::{SearchResult, Source, SourceSet};

/// A database with writes that the new cell would lack.
#[derive(Debug)]
pub(super) struct UnlistedDatabase {
    /// The database's name if a source has it, or else its UUID.
    pub(super) name: String,
    pub(super) text: String,
    /// Whether the database exists only in cells that an earlier recovery replaced.
    pub(super) is_of_earlier_cell: bool,
}

impl SourceSet<'_> {
    /// Reports a database that `catalogue` lacks, unless omitting it loses nothing. `listing` is the catalogue's search result.
    pub(super) fn check_unlisted(
        &self,
        database: LocalId,
        listing: &SearchResult<'_>,
        catalogue: &Catalogue,
    ) -> anyhow::Result<Option<UnlistedDatabase>> {
        let is_deleted = listing.changed.contains(&database) || was_restored(catalogue, database);
        if is_deleted || listing.is_certain {
            return Ok(None);
        }
        let evidence = Evidence::gather(database, &self.sources, &self.logs)?;
        let is_written = |at: Position| at.checksum != genesis_position().checksum;
        let has_content = match listing.goal {
            Goal::Time(time_ms) => is_written(evidence.at_time(time_ms).0),
            Goal::Newest | Goal::Exactly(_) => evidence.positions().any(is_written),
        };
        let mut holders = evidence.seen_positions();
        holders.retain(|it| it.age.1 != Seq::ZERO);
        let newest = holders.iter().max_by_key(|it| it.age);
        let Some(newest) = newest.filter(|_| has_content) else {
            return Ok(None);
        };
        let chosen = listing.proved.position;
        let is_built_on = |at: Position| {
            chosen.reached(&at) && !is_abandoned(&listing.evidence, catalogue, age(at))
        };
        let listed = self.sources.iter().filter_map(|source| {
            if let Some((entry, at)) = source.listings.get(&database) {
                return Some((*source, entry, *at));
            }
            let entry = source.catalogue.as_ref()?.get(database)?;
            Some((*source, entry, source.catalogue_at?))
        });
        let listed: Vec<_> = listed.collect();
        let mut folders = self
            .sources
            .iter()
            .filter_map(|it| it.history_folder_of(database));
        let is_missing = if listed.is_empty() {
            let is_later = evidence.first_ms().zip(written_ms(listing));
            !folders.any(|folder| is_history_marked_deleted(&folder))
                && (is_later.is_some_and(|(first_ms, listed_ms)| first_ms > listed_ms)
                    || holders.iter().all(|it| it.source.catalogue.is_none()))
        } else {
            listed.iter().any(|(_, entry, _)| !entry.is_unfinished())
                && !listed.iter().any(|(_, _, at)| is_built_on(*at))
        };
        let is_earlier = |source: &Source| self.is_earlier(source);
        Ok(is_missing.then(|| UnlistedDatabase {
            name: listed.first().map_or_else(
                || database.to_string(),
                |(_, entry, _)| entry.final_name().to_owned(),
            ),
            text: format!(
                "the catalogue does not list it, and nothing shows that it was deleted: {} has writes to it up to position {}. \
                 `tidemark recover --database {database}` gets them as a file from that source",
                newest.name,
                text(newest.age)
            ),
            // Check the catalogues too, because a recovered cell also inherits the histories of databases that it does not list.
            is_of_earlier_cell: holders.iter().all(|it| is_earlier(it.source))
                || !listed.is_empty() && listed.iter().all(|(it, ..)| is_earlier(it)),
        }))
    }
}

/// Returns the time when the transaction that led to the state was committed, in milliseconds since 1970.
fn written_ms(found: &SearchResult<'_>) -> Option<u64> {
    let (evidence, state) = (&found.evidence, found.proved.position);
    let blocks = evidence.histories.iter().flat_map(|(_, it)| &it.blocks);
    let kept = blocks.map(|block| (block.header.last, block.header.clock_ms));
    let logged = evidence
        .logged()
        .map(|it| (it.header.next, it.header.proposed_at_ms));
    let mut all = kept.chain(logged);
    all.find(|(at, _)| *at == state).map(|(_, ms)| ms)
}

/// Reads the databases in the catalogue's table `changes`, which has the last thousand or so.
pub(super) fn read_recent_changes(
    file: &Database,
    catalogue: &Catalogue,
    control: &Control,
) -> anyhow::Result<HashSet<LocalId>> {
    let mut uuids = Uuids::default();
    if catalogue.changes().is_some() {
        let statement = without_params(changes::CHANGED_DATABASES);
        file.read(&[statement], control, &mut uuids)?;
    }
    Ok(uuids.0)
}

/// Reads the catalogue's records of erased databases.
pub(super) fn read_erased(
    file: &Database,
    catalogue: &Catalogue,
    control: &Control,
) -> anyhow::Result<Vec<Record>> {
    let mut found = RowCollector::default();
    if catalogue.erasures() > 0 {
        file.read(
            &[without_params(erasures::ALL_RECORDS)],
            control,
            &mut found,
        )?;
    }
    Ok(erasures::records(&found.rows.concat())?)
}

/// Collects the UUIDs in a query result.
#[derive(Default)]
struct Uuids(HashSet<LocalId>);

impl ResultSink for Uuids {
    fn cell(&mut self, _index: usize, value: ValueRef<'_>) {
        if let ValueRef::Text(uuid) = value {
            self.0
                .extend(String::from_utf8_lossy(uuid).parse::<LocalId>().ok());
        }
    }

    fn reset(&mut self) {
        self.0.clear();
    }
}
