//! A whole cluster again: the data directory of a node that begins with every database of a history.
//!
//! Nothing in it says who the node is: that, and which cluster it begins, is decided by its first start.

use std::collections::HashMap;
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use tidemark_archive::{ArchiveError, State};
use tidemark_engine::Prepared;
use tidemark_primary::RestoredRequests;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::env::Clock;
use tidemark_protocol::{DatabaseId, Epoch, PAGE_SIZE, Position, Seq};

use super::source::Source;
use super::{Args, PAGES, Wanted};
use crate::system::SystemClock;

/// The state that a database begins with in the new cluster.
struct Found {
    wanted: Wanted,
    /// Where the database stood.
    position: Position,
    /// Where that state is kept, if the database is a branch that had no content of its own yet.
    origin: Option<Origin>,
}

pub(super) fn restore(args: &Args) -> anyhow::Result<()> {
    let data = &args.data;
    let in_data = || format!("write to '{}'", data.display());
    let mut there = std::fs::read_dir(data).with_context(in_data)?;
    ensure!(
        there.next().is_none(),
        "'{}' is not empty: a cluster begins in a directory of its own",
        data.display()
    );
    let source = Source::open(args)?;
    tidemark_primary::begin_restore(data).with_context(in_data)?;
    let found = find(args, &source)?;
    let epoch = new_epoch(found.iter().map(|found| found.position.epoch));
    let mut out = std::io::stdout().lock();
    let mut positions = HashMap::new();
    for found in &found {
        let (Wanted { database, name }, position) = (&found.wanted, found.position);
        let directory = data.join("databases").join(database.to_string());
        let bytes = build(&source, found, epoch, &directory);
        let bytes = bytes.with_context(|| format!("restore {name}"))?;
        positions.insert(*database, position);
        writeln!(out, "{name}: {bytes} bytes, position {position}")?;
    }
    let stood = found.iter().map(|it| (it.wanted.database, it.position));
    let sources = [source.whole_folder()?.to_owned()];
    let left_out =
        tidemark_primary::carry_history(data, &sources, &stood.collect(), SystemClock.unix_ms());
    for reason in left_out.context("carry the history over")? {
        writeln!(std::io::stderr(), "left out of the history: {reason}")?;
    }
    tidemark_primary::end_restore(data, positions, epoch).with_context(in_data)?;
    let data = data.display();
    writeln!(
        out,
        "'{data}' is complete: `tidemark primary --data {data}` begins the cluster again, and other nodes join it"
    )?;
    Ok(())
}

/// All databases that had any content, the catalogue first, and where they stood.
fn find(args: &Args, source: &Source) -> anyhow::Result<Vec<Found>> {
    let catalogue = super::catalogue(args, source).context("read the catalogue")?;
    let is_whole = tidemark_primary::history_is_whole(source.folder());
    let is_whole = is_whole.with_context(|| format!("read '{}'", args.from.display()))?;
    // What lacked its content then never gets it: the first leader removes it from the catalogue.
    let listed = catalogue.finished().map(|entry| Wanted {
        database: entry.uuid,
        name: entry.name.clone(),
    });
    let first = Wanted {
        database: DatabaseId::CATALOGUE,
        name: "the catalogue".to_owned(),
    };
    let mut found = Vec::new();
    for wanted in std::iter::once(first).chain(listed) {
        let name = &wanted.name;
        let history = source.history(wanted.database)?;
        let position = super::position(&history, args.at);
        let position = position.with_context(|| format!("find the state of {name}"))?;
        let origin = catalogue.origin(wanted.database);
        let origin = origin.filter(|_| super::lacks_content(&history, position));
        let position = match origin {
            Some(origin) => is_kept(source, origin)?.then(|| origin.first()),
            None => position,
        };
        match position {
            Some(position) if position.seq != Seq::ZERO => found.push(Found {
                wanted,
                position,
                origin,
            }),
            None if !is_whole => bail!(
                "{name} is not in this history, which has not got all databases yet: another voter's may have it"
            ),
            None if origin.is_some() => writeln!(
                std::io::stderr(),
                "{name} is left out: it is a branch of a state that this history does not have. Delete it in the new cluster"
            )?,
            // Nobody has written to it.
            _ => {}
        }
    }
    Ok(found)
}

/// Whether the history has the state that a branch begins with. It may be of the last seconds, which are lost.
fn is_kept(source: &Source, origin: Origin) -> anyhow::Result<bool> {
    match source.history(origin.database)?.page_count(origin.position) {
        Ok(_) => Ok(true),
        Err(ArchiveError::Gap { .. } | ArchiveError::Unknown { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Makes the files of one database. Returns its size.
fn build(source: &Source, found: &Found, epoch: Epoch, directory: &Path) -> anyhow::Result<usize> {
    let (database, position) = (found.wanted.database, found.position);
    std::fs::create_dir_all(directory)
        .with_context(|| format!("make '{}'", directory.display()))?;
    let history = source.history(database)?;
    let path = Prepared::path_in(directory);
    let state = match found.origin {
        Some(of) => State::build(&source.history(of.database)?, of.position, &path, PAGES)?,
        None => State::build(&history, position, &path, PAGES)?,
    };
    state.sync()?;
    Prepared::verified(directory, database, Position { epoch, ..position })?.install()?;
    let mut requests = RestoredRequests::default();
    history.points_before(position, RestoredRequests::AGE_MS, |point| {
        if let Some(request) = point.request {
            requests.add(request, point.position, point.clock_ms);
        }
    })?;
    requests.save(directory)?;
    Ok(state.hashes().len() * PAGE_SIZE)
}

/// The time in seconds: later than that of any cluster that was restored before, and than the epochs of `old` ones.
fn new_epoch(old: impl Iterator<Item = Epoch>) -> Epoch {
    let now = u32::try_from(SystemClock.unix_ms() / 1000).unwrap_or(u32::MAX);
    let newest = old.map(|epoch| epoch.0).max().unwrap_or(0);
    Epoch(now.max(newest.saturating_add(1)))
}
