//! `tidemark verify --data DIR` checks the files of a stopped node.
//!
//! 1. The command locks the directory, so no node writes to it meanwhile.
//! 2. For a voter, it reads the Raft log, the files `applied` and `chain`, and each request table (which deduplicates retries). For a
//!    replica, it reads `term`.
//! 3. For every database, it reads the journal, the frames of the WAL and all pages. The checksum must match a position in the
//!    journal, and on a voter that position must not be before the one in `chain`. SQLite then runs its integrity check.
//!
//! A finding names the file, the offset, what was found and what was expected. Writes that a crash left unfinished are reported, but
//! do not count as damage. The only file written is a temporary copy of the catalogue.
//!
//! What the integrity check finds is on every copy, so it is reported apart from the findings, and is never repaired.
//!
//! A repair discards nothing. A replica's damaged copy is set aside, since the primary has all of it. A voter's damaged copy is
//! marked, so that the node downloads a new copy before serving the database. The repair first checks that another voter has an
//! intact copy that is at least as new. The damaged files stay until they are replaced. A Raft log is never repaired, because a voter
//! that lost a part of it may have lost votes or entries that it acknowledged. Such a voter must be replaced (`--join --replace`).

mod local_ids;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tidemark_client::{ClientBuilder, NodeStatus, Role};
use tidemark_consensus::VoterFiles;
use tidemark_engine::{Depth, Finding, Inspection, Severity};
use tidemark_host::data_directory::{DATABASES, copy_in};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{DatabaseId, LocalId, NodeId, Position, Seq};
use tidemark_server::{Identity, StoppedDirectory, read_key_file, unlock_folder};
use tokio::time::timeout;

use crate::{IntegrityReport, Output};

/// Name of the catalogue.
pub const CATALOGUE: &str = "catalogue";
/// The files that a repair may delete because the node recreates them. `log.synced` only helps to find the Raft log's end.
const RECREATED_FILES: [&str; 5] = [
    "log.synced",
    "settings",
    "listing",
    "revoked",
    "restrictions",
];
/// The timeout for another voter to verify all pages of one database.
const PEER_TIMEOUT: Duration = Duration::from_secs(120);
/// How long another voter may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The arguments of an offline check.
#[derive(Debug)]
pub struct Options<'a> {
    pub directory: &'a DiskPath,
    pub depth: Depth,
    pub repair: bool,
    pub output: Output,
}

/// Prepares a client for the node at a URL.
pub type Connect<'a> = &'a (dyn Fn(&str) -> ClientBuilder + Sync);

/// A file could not be read, so it could not be verified.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unread(String);

/// The results of the inspection.
#[derive(Debug)]
pub struct NodeInspection {
    pub identity: Identity,
    /// The Raft log and the other files that only a voter has.
    pub voter: Option<VoterFiles>,
    /// The findings in the files that only a replica has.
    findings: Vec<Finding>,
    pub databases: BTreeMap<LocalId, Inspection>,
    /// A line of explanation for each database folder that is not named by a UUID that clients see.
    pub local_ids: Vec<String>,
    /// The names of the databases, as far as the catalogue can be read.
    names: BTreeMap<LocalId, String>,
}

/// Returns the directory's path on a disk that decrypts it if needed. A missing or wrong key fails as [`Unread`], not as damage.
pub fn unlock(directory: &DiskPath, key_file: Option<&Path>) -> anyhow::Result<DiskPath> {
    let keys = key_file.map(read_key_file).transpose();
    let unlocked = keys.and_then(|keys| unlock_folder(directory, keys.as_ref(), "--data-key-file"));
    unlocked.with_context(|| Unread(format!("'{directory}' was not looked at")))
}

/// Inspects, reports, and repairs if asked to. Fails if damage remains, or if a database is corrupt or may be.
pub async fn run(
    options: Options<'_>,
    connect: Connect<'_>,
    report: fn(&NodeInspection) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let shown = options.directory.display();
    let unseen = || Unread(format!("'{shown}' was not looked at"));
    let locked = StoppedDirectory::take(options.directory).with_context(unseen)?;
    let (directory, depth) = (options.directory.to_owned(), options.depth);
    let identity = locked.identity().clone();
    let seen = tokio::task::spawn_blocking(move || inspect(&directory, identity, depth));
    let seen = seen.await.context("looking at the files")??;
    report(&seen)?;
    let mut checked = IntegrityReport::default();
    for (id, database) in &seen.databases {
        if let Some(integrity) = &database.integrity {
            checked.add(&seen.name(*id), integrity, options.output)?;
        }
    }
    let files = judge_files(&options, &seen, connect).await;
    let Some(summary) = checked.summary() else {
        return files;
    };
    match files {
        Err(error) => {
            options.output.note(summary);
            Err(error)
        }
        Ok(()) if checked.has_corrupt() => bail!(summary),
        Ok(()) => Err(Unread(summary).into()),
    }
}

/// Repairs the files if asked to. Fails if damage remains, or if a file could not be read.
async fn judge_files(
    options: &Options<'_>,
    seen: &NodeInspection,
    connect: Connect<'_>,
) -> anyhow::Result<()> {
    let shown = options.directory.display();
    let all = || seen.all();
    let damaged = all()
        .filter(|finding| finding.severity == Severity::Damage)
        .count();
    let unread = all()
        .filter(|finding| finding.severity == Severity::Unread)
        .count();
    if damaged == 0 && unread == 0 {
        return Ok(());
    }
    if options.repair {
        repair(options, seen, connect).await?;
    } else if damaged > 0 {
        bail!("'{shown}' is damaged: {damaged} findings");
    }
    if unread == 0 {
        return Ok(());
    }
    Err(Unread(format!("{unread} files of '{shown}' could not be read")).into())
}

impl NodeInspection {
    pub fn all(&self) -> impl Iterator<Item = &Finding> {
        let of_voter = self.voter.iter().flat_map(|voter| &voter.findings);
        let of_databases = self.databases.values().flat_map(|seen| &seen.findings);
        of_voter.chain(&self.findings).chain(of_databases)
    }

    fn name(&self, id: LocalId) -> String {
        match self.names.get(&id) {
            Some(name) => name.clone(),
            None if id == LocalId::CATALOGUE => CATALOGUE.to_owned(),
            None => id.to_string(),
        }
    }

    /// The databases with real damage, not just writes that a crash left unfinished.
    fn damaged(&self) -> impl Iterator<Item = (LocalId, &Inspection)> {
        let all = self.databases.iter().map(|(id, seen)| (*id, seen));
        all.filter(|(_, seen)| {
            let mut findings = seen.findings.iter();
            findings.any(|finding| finding.severity == Severity::Damage)
        })
    }
}

fn inspect(
    directory: &DiskPath,
    identity: Identity,
    depth: Depth,
) -> anyhow::Result<NodeInspection> {
    let voter = (identity.role == Role::Primary)
        .then(|| tidemark_consensus::inspect(directory, identity.node));
    let findings = match &voter {
        Some(_) => Vec::new(),
        None => tidemark_replica::inspect(directory),
    };
    let mut databases = BTreeMap::new();
    let root = directory.join(DATABASES);
    let entries = if_exists(root.list()).map(Option::unwrap_or_default);
    for path in entries.with_context(|| Unread(format!("'{}' was not listed", root.display())))? {
        let Ok(id) = path.name().parse::<LocalId>() else {
            continue; // what a deletion left
        };
        let mut seen = tidemark_engine::inspect(&path, id, depth);
        if let Some(voter) = &voter {
            seen.findings
                .extend(tidemark_consensus::inspect_requests(&path));
            let durable = voter.durable.get(&id);
            seen.findings
                .extend(check_not_stale(&path, seen.position, durable));
        }
        databases.insert(id, seen);
    }
    let catalogue = databases.get(&LocalId::CATALOGUE);
    let sound = catalogue.filter(|it| {
        it.findings
            .iter()
            .all(|it| it.severity == Severity::Unfinished)
    });
    // Ignore errors: the explanations do not affect the result, and a new node has no catalogue yet.
    let explained = sound.and_then(|_| local_ids::explain(&root).ok());
    let (names, local_ids) = explained.unwrap_or_default();
    Ok(NodeInspection {
        local_ids,
        names,
        identity,
        voter,
        findings,
        databases,
    })
}

/// Reports database files that are too old to catch up from the Raft log. They must have been copied in from elsewhere.
fn check_not_stale(
    path: &DiskPath,
    position: Option<Position>,
    durable: Option<&Position>,
) -> Option<Finding> {
    let (position, durable) = (position?, durable?);
    let finding = || {
        let found = format!("position {position}");
        let expected = format!("{durable} or later, where the log begins");
        Finding::damage(&path.join("main.db"), 0, found, expected)
    };
    (!position.reached(durable)).then(finding)
}

async fn repair(
    options: &Options<'_>,
    seen: &NodeInspection,
    connect: Connect<'_>,
) -> anyhow::Result<()> {
    let out = options.output;
    let of_voter = seen.voter.iter().flat_map(|voter| &voter.findings);
    let own: Vec<_> = of_voter.chain(&seen.findings).collect();
    let damage = own.iter().filter(|f| f.severity == Severity::Damage);
    let (rewritten, lasting): (Vec<&Finding>, Vec<&Finding>) = damage.partition(|finding| {
        RECREATED_FILES
            .iter()
            .any(|name| finding.path.ends_with(name))
    });
    if let Some(finding) = lasting.first() {
        let path = finding.path.display();
        match seen.identity.role {
            Role::Primary => bail!(
                "'{path}' cannot be repaired: with it went what this voter promised. Replace the voter \
                 (`tidemark primary --join URL --replace {}` on an empty directory)",
                seen.identity.node
            ),
            Role::Replica => bail!(
                "'{path}' cannot be repaired: start this replica on an empty directory, everything comes from the \
                 primary"
            ),
        }
    }
    if let Some(finding) = own.iter().find(|f| f.severity == Severity::Unread) {
        let path = finding.path.display();
        let text = format!("'{path}' cannot be read; nothing is repaired that may be sound");
        return Err(Unread(text).into());
    }
    for file in BTreeSet::from_iter(rewritten.iter().map(|finding| &finding.path)) {
        let path = file
            .strip_prefix(options.directory)
            .unwrap_or(file)
            .display();
        file.remove_file()
            .with_context(|| format!("remove '{path}'"))?;
        writeln!(
            out,
            "{path}: removed; the node writes it anew when it starts"
        )?;
    }
    for (id, inspection) in seen.damaged() {
        let directory = copy_in(options.directory, id);
        match &seen.voter {
            None => {
                let aside = set_aside(&directory)?;
                writeln!(
                    out,
                    "{id}: set aside as '{}', to be removed once the replica has fetched it anew, when it starts",
                    aside.display()
                )?;
            }
            Some(_) if tidemark_engine::is_marked_damaged(&directory) => {
                writeln!(
                    out,
                    "{id}: marked before; the voter fetches it when it starts"
                )?;
            }
            Some(voter) => {
                let durable = voter.durable.get(&id).copied();
                let here = inspection.position.or(inspection.noted);
                let least = later(here, durable);
                let holder = find_intact_peer(voter, id, least, connect).await?;
                tidemark_engine::mark_damaged(&directory, "found by tidemark verify")
                    .with_context(|| format!("mark '{}'", directory.display()))?;
                writeln!(
                    out,
                    "{id}: marked; the voter fetches it when it starts, {holder} has it"
                )?;
            }
        }
    }
    Ok(())
}

/// Renames a replica's copy to a name that the node ignores.
fn set_aside(directory: &DiskPath) -> anyhow::Result<DiskPath> {
    let aside = directory.with_extension("set-aside");
    if aside.exists() {
        bail!(
            "'{}' is there from a repair before: remove it first, if nobody needs it",
            aside.display()
        );
    }
    let moved = directory.rename(&aside);
    moved.with_context(|| format!("set aside '{}'", directory.display()))?;
    Ok(aside)
}

/// The later of two positions.
fn later(one: Option<Position>, other: Option<Position>) -> Option<Position> {
    match (one, other) {
        (Some(one), Some(other)) if one.reached(&other) => Some(one),
        (one, None) => one,
        (_, other) => other,
    }
}

/// Returns the base URL of another voter that has an intact copy no older than `least`.
async fn find_intact_peer(
    voter: &VoterFiles,
    id: LocalId,
    least: Option<Position>,
    connect: Connect<'_>,
) -> anyhow::Result<String> {
    if voter.others.is_empty() {
        bail!(
            "database {id} is not repaired: this is the only voter, and no other node has a copy. If it does not start, \
             `tidemark recover` rebuilds the database from this directory's history (docs/run/recovery.md)"
        );
    }
    let mut refusals = Vec::new();
    for (node, url) in &voter.others {
        let asked = timeout(
            PEER_TIMEOUT,
            check_peer_copy(*node, url, id, least, connect),
        )
        .await;
        match asked.unwrap_or_else(|_| bail!("no answer in {PEER_TIMEOUT:?}")) {
            Ok(()) => return Ok(url.clone()),
            Err(error) => refusals.push(format!("voter {node} at {url}: {error:#}")),
        }
    }
    bail!(
        "database {id} is not repaired: no other voter has it. {}",
        refusals.join("; ")
    )
}

/// Fails unless the voter at `url` has an intact copy no older than `least`.
async fn check_peer_copy(
    node: NodeId,
    url: &str,
    id: LocalId,
    least: Option<Position>,
    connect: Connect<'_>,
) -> anyhow::Result<()> {
    let client = connect(url).deadline(PEER_TIMEOUT).build()?;
    let status = timeout(STATUS_TIMEOUT, client.node_status()).await;
    check_is_voter(&status.context("no answer")??, node)?;
    let found = client
        .verify_database(&request_name(id.uuid_if_first()))
        .await?;
    if !found.intact {
        bail!(
            "its copy is at {} and has checksum {}",
            found.position,
            found.computed
        );
    }
    check_not_older(found.position, least)
}

/// Returns the name for a database in requests to nodes. That is its UUID, since a user's database may be called `catalogue`.
pub fn request_name(id: DatabaseId) -> String {
    match id {
        DatabaseId::CATALOGUE => CATALOGUE.to_owned(),
        other => other.to_string(),
    }
}

/// Checks that the address still belongs to this voter. A voter cannot fetch from a replica.
fn check_is_voter(status: &NodeStatus, node: NodeId) -> anyhow::Result<()> {
    if status.node != node || status.role != Role::Primary {
        bail!(
            "there is node {}, a {:?}, expected voter {node}",
            status.node,
            status.role
        );
    }
    Ok(())
}

/// Fails unless a copy at `position` has everything that the local one had. The same epoch and sequence number with another checksum
/// means that they diverged.
fn check_not_older(position: Position, least: Option<Position>) -> anyhow::Result<()> {
    let (is_covered, here) = match least {
        Some(least) => (
            position == least || position.age(&least).is_gt(),
            format!("at {least}"),
        ),
        // The local position is unknown, so require only that the copy is not empty.
        None => (position.seq > Seq::ZERO, "anywhere".to_owned()),
    };
    if !is_covered {
        bail!("its copy is at {position}, the one here was {here}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use tidemark_host::TempDir;
    use tidemark_protocol::{Epoch, StateChecksum};

    use super::*;

    fn at(seq: u64, checksum: u64) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(seq),
            checksum: StateChecksum(checksum),
        }
    }

    #[test]
    fn a_copy_that_is_older_or_of_another_history_or_empty_covers_nothing() {
        for (position, least, is_covered) in [
            (at(3, 7), Some(at(3, 7)), true),
            (at(4, 9), Some(at(3, 7)), true),
            (at(2, 7), Some(at(3, 7)), false),
            (at(3, 8), Some(at(3, 7)), false),
            (at(1, 8), None, true),
            (at(0, 8), None, false),
        ] {
            let covered = check_not_older(position, least);
            assert_eq!(covered.is_ok(), is_covered, "{position}, {least:?}");
        }
    }

    #[test]
    fn a_copy_is_set_aside_once_and_nothing_is_written_over() {
        let directory = TempDir::new().expect("a directory");
        let copy = directory.path().join(LocalId::CATALOGUE.to_string());
        std::fs::create_dir(&copy).expect("made");
        std::fs::write(copy.join("main.db"), "content").expect("written");
        let aside = set_aside(&copy).expect("set aside");
        assert_eq!(
            std::fs::read(aside.join("main.db")).expect("kept"),
            b"content"
        );
        assert!(!copy.exists());
        std::fs::create_dir(&copy).expect("made");
        assert!(set_aside(&copy).is_err());
        assert!(copy.exists() && aside.join("main.db").exists());
    }
}
