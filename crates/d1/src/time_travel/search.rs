//! The route that lists transactions with the rows that they changed, and filters them by table and kind.
//!
//! The history has pages, and no rows. So the leader lists a number of transactions, replays them to count their rows, and
//! returns those that match, with the bookmark at which the client may continue.

use std::collections::HashMap;
use std::time::Duration;

use axum::body::Body;
use serde::Deserialize;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_host::Deadline;
use tidemark_host::budget::{Work, WorkingMemory};
use tidemark_protocol::d1::invalid_property;
use tidemark_protocol::history_search::{
    ChangeKind, ChangedTable, CountedTables, FoundTransaction, HistoryGap, HistorySearch,
    SEARCHED_PER_REQUEST_MAX, SearchResult,
};
use tidemark_protocol::node::{HistoryEntry, HistoryList, HistoryQuery};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Operation, Position, TableAction};
use tidemark_router::forwarder::Effect;

use super::{HISTORY_LIMIT_DEFAULT, HISTORY_LIMIT_MAX, count, memory, moment};
use crate::call::{Call, DatabaseCall, Reply};
use crate::databases::number;

/// The transactions that a request with a filter examines, unless it says otherwise.
const SEARCHED_DEFAULT: u64 = 1000;
/// The most pages in one replay: 256 MiB. A larger transaction, which only an import or the like makes, is not counted.
const REPLAYED_PAGES_MAX: u32 = 65_536;
/// After this time, a request with a filter begins no further replay, and one without a filter stops counting.
const COUNTING_TIME: Duration = Duration::from_secs(10);
/// A request ends early once the transactions that it has found take this much memory. Its client may continue.
const FOUND_BYTES_MAX: usize = 4 << 20;

#[derive(Deserialize)]
struct Parameters {
    until: Option<String>,
    table: Option<String>,
    kind: Option<String>,
    min_rows: Option<String>,
    limit: Option<String>,
    search: Option<String>,
}

pub(crate) async fn search(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_long(call, body).await?;
    let search = &parse(call.parameters()?)?;
    call.at_leader(Effect::Reads, |options| async move {
        let database = call.require_id(&options)?;
        (search.table.iter()).try_for_each(|it| call.caller.check_table(database, it))?;
        let mut search = search.clone();
        loop {
            let mut memory = memory::for_answer(call.gateway, database, Work::HISTORY);
            match find(call, database, &search, &options, &mut memory).await {
                // Examine fewer transactions if the node cannot hold so many. The client may continue with the others.
                Err(failure) if failure.kind == FailureKind::TooLarge && search.search > 1 => {
                    search.search = search.search.div_ceil(16);
                }
                found => return memory::success(found?, memory),
            }
        }
    })
    .await
}

fn parse(asked: Parameters) -> Result<HistorySearch, Failure> {
    let size = |property, text: Option<String>, default, max| {
        let size = number(property, text.as_deref(), default, max);
        size.map(|it| usize::try_from(it).unwrap_or(usize::MAX))
    };
    let kind = asked.kind.map(|it| it.parse()).transpose();
    let mut search = HistorySearch {
        until: asked.until.map(|it| moment("until", &it)).transpose()?,
        table: asked.table,
        kind: kind.map_err(|error| invalid_property("kind", error))?,
        min_rows: count("min_rows", asked.min_rows.as_deref(), usize::MAX)? as u64,
        limit: size(
            "limit",
            asked.limit,
            HISTORY_LIMIT_DEFAULT,
            HISTORY_LIMIT_MAX,
        )?,
        search: size(
            "search",
            asked.search,
            SEARCHED_DEFAULT,
            SEARCHED_PER_REQUEST_MAX as u64,
        )?,
    };
    if search.kind == Some(ChangeKind::Schema) && search.min_rows > 0 {
        let reason = "a search for changes of the schema counts no rows; leave out one of them";
        return Err(invalid_property("kind, min_rows", reason));
    }
    if !search.filters_rows() && search.table.is_none() {
        search.search = search.search.min(search.limit);
    }
    Ok(search)
}

async fn find(
    call: &DatabaseCall<'_>,
    database: DatabaseId,
    search: &HistorySearch,
    options: &RequestOptions,
    memory: &mut WorkingMemory,
) -> Result<SearchResult, Failure> {
    let query = HistoryQuery {
        until: search.until,
        schema_only: search.kind == Some(ChangeKind::Schema),
        // One more shows whether the history goes on.
        limit: search.search + 1,
    };
    let HistoryList {
        until,
        entries: listed,
        abandoned,
    } = call
        .caller
        .ask(Operation::History(database, query), options)
        .await?;
    memory.grow(listed.iter().map(HistoryEntry::memory_bytes).sum())?;
    let (mut found, time) = (SearchResult::default(), Deadline::after(COUNTING_TIME));
    let mut rest = &listed[..listed.len().min(search.search)];
    let open = call.caller.readable_tables(database);
    let (mut found_bytes, mut has_enough) = (0, false);
    while !rest.is_empty() && !has_enough {
        let countable = if query.schema_only {
            0
        } else {
            replay_length(rest)
        };
        let counting = count_rows(call, database, &rest[..countable], search);
        let mut counts = match search.filters_rows() {
            true if found.searched > 0 && time.has_passed() => break,
            true => options.within_deadline(counting).await?,
            // The list matters more than its counts: somebody may need it to undo a mistake on a full or busy node.
            false if time.has_passed() => HashMap::new(),
            false => time
                .timeout(counting)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or_default(),
        };
        let part;
        (part, rest) = rest.split_at(countable.max(1));
        for entry in part {
            found.searched += 1;
            let mut tables = counts.remove(&entry.bookmark.claimed());
            if let Some((tables, open)) = tables.as_mut().zip(open.as_ref()) {
                tables.retain(|it| open.allows(&it.0, TableAction::DataRead));
            }
            if !search.matches_counts(entry, tables.as_ref().map(|all| all.iter().map(|it| it.1))) {
                continue;
            }
            let names = tables
                .iter()
                .flatten()
                .map(|(name, _)| size_of::<ChangedTable>() + name.len());
            let bytes = entry.memory_bytes() + names.sum::<usize>();
            memory.grow(bytes)?;
            found.transactions.push(FoundTransaction {
                tables: tables.map(changed_tables),
                abandoned: !entry.before_undelete && abandoned.contains(&entry.bookmark.claimed()),
                entry: entry.clone(),
            });
            found_bytes += bytes;
            has_enough = found.transactions.len() == search.limit || found_bytes >= FOUND_BYTES_MAX;
            if has_enough {
                break;
            }
        }
    }
    found.searched_back_to = listed[..found.searched].last().map(|it| it.time.clone());
    found.next = listed.get(found.searched).map(|it| it.bookmark);
    if !query.schema_only {
        let later = std::iter::once(until).chain(listed.iter().map(|it| it.previous_bookmark));
        let pairs = listed.iter().zip(later).take(found.searched + 1);
        found.gaps = pairs
            .filter(|(entry, _)| !entry.before_undelete)
            .filter_map(|(entry, later)| HistoryGap::between(entry.bookmark, later))
            .collect();
    }
    Ok(found)
}

fn changed_tables(counted: CountedTables) -> Vec<ChangedTable> {
    let tables = counted.into_iter().map(|(name, rows)| ChangedTable {
        name: name.to_string(),
        rows,
    });
    tables.collect()
}

/// Returns how many of the first entries one replay can count: each must build on the next in the list.
fn replay_length(entries: &[HistoryEntry]) -> usize {
    let (mut pages, mut base) = (0_u32, None);
    let fitting = entries.iter().take_while(|entry| {
        pages = pages.saturating_add(entry.pages);
        let follows = base
            .replace(entry.previous_bookmark)
            .is_none_or(|it| it == entry.bookmark);
        follows && pages <= REPLAYED_PAGES_MAX && !entry.before_undelete
    });
    fitting.count()
}

/// Counts the rows of consecutive transactions, which are listed newest first. It leaves out those that can no longer be replayed.
async fn count_rows(
    call: &DatabaseCall<'_>,
    database: DatabaseId,
    entries: &[HistoryEntry],
    search: &HistorySearch,
) -> Result<HashMap<Position, CountedTables>, Failure> {
    let (Some(source), Some(newest), Some(oldest)) =
        (&call.gateway.changes, entries.first(), entries.last())
    else {
        return Ok(HashMap::new());
    };
    let states = (
        oldest.previous_bookmark.claimed(),
        newest.bookmark.claimed(),
    );
    match source
        .count_rows(database, states, search.table.clone())
        .await
    {
        Err(failure) if matches!(failure.kind, FailureKind::Gone | FailureKind::LostCursor) => {
            Ok(HashMap::new())
        }
        counted => counted,
    }
}
