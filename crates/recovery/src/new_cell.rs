//! Recovers all databases into the data directory for the first node of a new cell, and prints a report on each.
//!
//! The directory is marked as unfinished until everything is synced, so no node can start from a partial recovery. On failure it is
//! emptied. The node's identity is created at its first startup.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tidemark_archive::{Appender, Start};
use tidemark_catalogue::Catalogue;
use tidemark_consensus::{RestoredRequests, is_copy};
use tidemark_encryption::{DataKey, EncryptedDisk};
use tidemark_engine::{Prepared, check_file};
use tidemark_history::backup::{BackupStore, record_key};
use tidemark_host::data_directory::copy_in;
use tidemark_host::{DiskPath, SystemClock};
use tidemark_protocol::env::Clock;
use tidemark_protocol::node::Integrity;
use tidemark_protocol::{Epoch, LocalId, Position, Seq};
use tidemark_server::{encrypt_new_directory, unlock_folder};

use super::evidence::{Evidence, Goal, age, is_restored_from};
use super::moves::Moves;
use super::options::Keys;
use super::surviving_copies::install;
use super::{IntegrityReport, Options, Output, SearchResult, Source, SourceSet, Workspace, cells};

/// A message lists at most this many databases.
const NAMES_MAX: usize = 10;
/// At most this many transactions from the Raft log go into one history block.
const BLOCK_COUNT_MAX: usize = 1024;
/// The size at which a history block ends.
const BLOCK_BYTES: usize = 8 << 20;

const PREDATES_CELLS_WARNING: &str = "it is from before other cells joined. It makes a cluster of its own, which they cannot rejoin and \
     which must not run beside them";

/// How to treat writes that a source has and that an earlier recovery discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AbandonedWrites {
    /// Report the writes as lost. The operator named their source, and may expect them.
    IsLoss,
    /// Only print a note. The operator did not choose the source: a store also holds the backups of earlier cells.
    IsNoted,
}

/// What a recovery starts from, and which states it looks for.
#[derive(Clone, Copy, Debug)]
pub struct Recovery<'a> {
    pub given: &'a [DiskPath],
    pub options: &'a Options,
    pub goal: Goal,
    pub abandoned: AbandonedWrites,
    pub output: Output,
}

impl Recovery<'_> {
    /// Opens the sources, with a workspace in `directory`, and calls `work` with them.
    pub(crate) fn open<T>(
        self,
        directory: &DiskPath,
        keys: &Keys,
        work: impl FnOnce(&SourceSet<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let workspace = Workspace::within(directory, self.output)?;
        let unlock = |given: &DiskPath| match BackupStore::is_url(given) {
            true => Ok(given.clone()),
            false => unlock_folder(
                given,
                keys.all.as_ref(),
                "--source-key-file or --data-key-file",
            ),
        };
        let given: anyhow::Result<Vec<_>> = self.given.iter().map(unlock).collect();
        let mut sources = Source::open_all(&given?, self.options, &workspace)?;
        work(&SourceSet::begin(&mut sources, self.options, &workspace)?)
    }
}

/// Prints the state of every database. Fails if anything is missing, unless the operator accepts that. Also fails if a database
/// is corrupt, or may be.
pub fn report(recovery: Recovery<'_>) -> anyhow::Result<()> {
    let (keys, mut scratch) = (
        Keys::read(recovery.options)?,
        DiskPath::system(std::env::temp_dir()),
    );
    if keys.all.is_some() && tidemark_engine::CAN_MAP_ENCRYPTED_FILES {
        scratch = EncryptedDisk::over(&scratch, &DataKey::generate());
    }
    let mut checked = IntegrityReport::default();
    recovery.open(&scratch, &keys, |remains| {
        find_all(remains, recovery, None, &mut checked)
    })?;
    let done = "nothing was written: add --data DIR to make a cell of these states";
    writeln!(recovery.output, "{done}")?;
    match checked.summary() {
        Some(summary) => bail!("these states can be recovered, but {summary}"),
        None => Ok(()),
    }
}

/// Prints the same as [`report`], and makes the data directory of a new cell.
pub fn make_cell(recovery: Recovery<'_>, data: &DiskPath) -> anyhow::Result<()> {
    let in_data = || format!("write to '{}'", data.display());
    let keys = Keys::read(recovery.options)?;
    ensure!(
        keys.all.is_none() || keys.of_target().is_some() || recovery.options.unencrypted,
        "the sources have keys, and '{}' would be readable without one: give its key with --data-key-file, or add --unencrypted",
        data.display()
    );
    data.create_dir_all().with_context(in_data)?;
    let there = data.list().with_context(in_data)?;
    ensure!(
        there.is_empty(),
        "'{}' is not empty: a cluster begins in a directory of its own",
        data.display()
    );
    tidemark_host::close_folder(data);
    let encrypted = keys
        .of_target()
        .map(|keys| encrypt_new_directory(data, keys));
    let encrypted = encrypted.transpose()?;
    let data = encrypted.as_ref().unwrap_or(data);
    tidemark_primary::begin_restore(data).with_context(in_data)?;
    if recovery.options.rehearsal {
        tidemark_primary::mark_rehearsal(data).with_context(in_data)?;
    }
    let filled = recovery.open(data, &keys, |remains| {
        fill_data_directory(remains, recovery, data)
    });
    let verdict = filled.inspect_err(|_| {
        if let Err(error) = clear_directory(data) {
            recovery.output.note(format_args!(
                "note: cannot empty '{}' again: {error}",
                data.display()
            ));
        }
    })?;
    let data = data.display();
    if encrypted.is_some() {
        recovery.output.note(format_args!(
            "note: '{data}' is encrypted: give its node the same --data-key-file"
        ));
    }
    if recovery.options.rehearsal {
        return Ok(writeln!(
            recovery.output,
            "'{data}' {verdict}. It is a rehearsal: `tidemark primary --data {data}` serves it as a cluster of its own, \
             which reaches no other node and has no backup. Delete it afterwards"
        )?);
    }
    writeln!(
        recovery.output,
        "'{data}' {verdict}: `tidemark primary --data {data}` begins the cluster again, and other nodes join it. \
         Add your flags for its address, credentials and backup, but no --voter and no --node-id"
    )?;
    Ok(())
}

/// Removes what a recovery has written. Folders go first, so that the file that marks it as unfinished outlasts them.
fn clear_directory(data: &DiskPath) -> std::io::Result<()> {
    let paths = data.list()?;
    let (folders, files): (Vec<_>, _) = paths.into_iter().partition(|path| path.is_dir());
    folders.iter().try_for_each(DiskPath::remove_dir_all)?;
    files.iter().try_for_each(DiskPath::remove_file)
}

/// The folders that a recovery writes the verified states to.
struct Target<'t> {
    data: &'t DiskPath,
    /// A folder of histories for the transactions that were replayed from Raft logs.
    replayed: DiskPath,
}

impl Target<'_> {
    fn directory(&self, database: LocalId) -> DiskPath {
        copy_in(self.data, database)
    }
}

/// Writes the recovered databases and their histories into `data`. Returns the summary from [`find_all`].
fn fill_data_directory(
    remains: &SourceSet<'_>,
    recovery: Recovery<'_>,
    data: &DiskPath,
) -> anyhow::Result<String> {
    let workspace = remains.workspace;
    let target = Target {
        data,
        replayed: workspace.new_path(),
    };
    target
        .replayed
        .create_dir()
        .context("make a scratch folder")?;
    let mut checked = IntegrityReport::default();
    let (positions, mut verdict) = find_all(remains, recovery, Some(&target), &mut checked)?;
    if let Some(summary) = checked.summary() {
        recovery.output.note(format_args!("warning: {summary}"));
    }
    if checked.has_corrupt() {
        verdict.push_str(", but has corrupt databases");
    }
    let epoch = new_epoch(
        positions
            .values()
            .map(|at| at.epoch)
            .chain(remains.last_epoch),
    );
    for (database, position) in &positions {
        let position = Position { epoch, ..*position };
        let installed = install(&target.directory(*database), *database, position);
        installed.with_context(|| format!("write database {database}"))?;
    }
    let mut histories = complete_histories(remains)?;
    histories.push(target.replayed);
    if recovery.goal != Goal::Newest {
        histories.push(archive_all_raft_logs(remains)?);
    }
    let left_out =
        tidemark_primary::inherit_history(data, &histories, &positions, SystemClock.unix_ms());
    for reason in left_out.context("carry the history over")? {
        workspace.note(format!("left out of the history: {reason}"));
    }
    if let Some(key) = remains.sources.iter().find_map(|it| it.backup_key.as_ref()) {
        record_key(data, key).with_context(|| format!("write to '{}'", data.display()))?;
        workspace.note(
            "the old backup was encrypted: with --backup, the new voter needs --backup-key too"
                .to_owned(),
        );
    }
    sleep_past_epoch(epoch);
    let ended = tidemark_primary::end_restore(data, positions, epoch);
    ended.with_context(|| format!("write to '{}'", data.display()))?;
    Ok(verdict)
}

/// Finds and prints the state of every database, and writes it below `target`. Returns the positions of those with content, and a
/// summary of how complete the recovery is.
fn find_all(
    remains: &SourceSet<'_>,
    recovery: Recovery<'_>,
    target: Option<&Target<'_>>,
    checked: &mut IntegrityReport,
) -> anyhow::Result<(HashMap<LocalId, Position>, String)> {
    let (options, goal) = (recovery.options, recovery.goal);
    let (listing, catalogue) = match remains.catalogue(goal)? {
        (found, Some(catalogue)) => (found, catalogue),
        (found, None) => return Err(no_catalogue_error(remains, &found)?),
    };
    // Skip databases whose creation had not finished. The new cell's first leader removes them from the catalogue.
    let listed = catalogue
        .finished()
        .chain(catalogue.hidden())
        .map(|it| (it.id, cells::label(it)));
    let all =
        std::iter::once((LocalId::CATALOGUE, ("the catalogue".to_owned(), true))).chain(listed);
    let (mut positions, mut lacking) = (HashMap::new(), Vec::new());
    let out = recovery.output;
    let moves = match remains.has_cells {
        true => Moves::read(remains).context("read the catalogue's record of moves")?,
        false => Moves::default(),
    };
    for (database, (name, is_needed)) in all {
        if remains.is_erased(LocalId::first(moves.uuid_of(database)), &listing) {
            writeln!(out, "{name}: left out, because it was erased later")?;
            continue;
        }
        let found = find(remains, database, (&catalogue, &moves), recovery, target);
        let (found, integrity) = found.with_context(|| format!("recover {name}"))?;
        let mut losses = remains.losses(&found);
        match (
            remains.describe_abandoned(&found, &catalogue),
            recovery.abandoned,
        ) {
            (Some(text), AbandonedWrites::IsLoss) if database != LocalId::CATALOGUE => {
                losses.push(text)
            }
            (Some(text), _) => remains.workspace.note(format!("{name}: {text}")),
            (None, _) => {}
        }
        writeln!(out, "{name}: {}", found.describe(!losses.is_empty()))?;
        if let Some(integrity) = &integrity {
            checked.add(&name, integrity, out)?;
        }
        if database == LocalId::CATALOGUE && remains.has_cells && catalogue.cells().is_none() {
            losses.push(PREDATES_CELLS_WARNING.to_owned());
        }
        assert!(
            found.is_as_new_as_wanted() || !losses.is_empty(),
            "{name} would be recovered at position {}, and its later writes not reported as missing",
            found.proved.position
        );
        losses.retain(|_| is_needed);
        for loss in &losses {
            writeln!(out, "{name}: MISSING: {loss}")?;
        }
        lacking.extend(losses.first().map(|_| name));
        if found.proved.position.seq != Seq::ZERO {
            positions.insert(database, found.proved.position);
        }
    }
    if let Some(Target { data, .. }) = target {
        let noted = tidemark_primary::note_erasures(data, &remains.later_erasures(&listing));
        noted.with_context(|| format!("write to '{}'", data.display()))?;
    }
    let mut lost = remains.lost_histories(&listing, &catalogue)?;
    lost.retain(|(database, _)| !remains.is_erased(*database, &listing));
    let mut gone = BTreeSet::new();
    for database in databases(remains)? {
        if catalogue.get(database).is_some() || remains.is_erased(database, &listing) {
            continue;
        }
        match remains.check_unlisted(database, &listing, &catalogue)? {
            None if lost.iter().any(|(local, _)| *local == database) => {}
            None => drop(gone.insert(database)),
            Some(it) if it.is_of_earlier_cell && recovery.abandoned == AbandonedWrites::IsNoted => {
                remains.workspace.note(format!("{}: {}", it.name, it.text));
            }
            Some(it) => {
                writeln!(out, "{}: MISSING: {}", it.name, it.text)?;
                lacking.push(it.name);
                lost.retain(|(local, _)| *local != database);
            }
        }
    }
    if remains.has_cells {
        // A database that moved away and back has earlier histories under other local ids, so compare by UUID.
        let uuids = gone.into_iter().map(|local| moves.uuid_of(local));
        gone = uuids
            .filter(|uuid| catalogue.get(catalogue.local(*uuid)).is_none())
            .map(LocalId::first)
            .collect();
    }
    if !gone.is_empty() {
        let why = match goal {
            Goal::Time(_) => "deleted, or written to only after that time",
            _ if remains.has_cells => {
                "moved away, deleted, empty, or given up by an earlier recovery"
            }
            Goal::Newest | Goal::Exactly(_) => "deleted, empty, or given up by an earlier recovery",
        };
        remains.workspace.note(format!(
            "the catalogue does not list {}: {why}. `tidemark recover --database UUID` gets such a database as a file",
            short_list(&Vec::from_iter(gone))
        ));
    }
    let lost = Vec::from_iter(lost.into_iter().map(|(_, name)| name));
    for name in &lost {
        writeln!(
            out,
            "PAST LOST: the history of {name} is missing or damaged. No present state depends on it"
        )?;
    }
    let limit = remains.detection_caveat(goal, &[LocalId::CATALOGUE]);
    limit
        .iter()
        .try_for_each(|limit| writeln!(out, "{limit}"))?;
    ensure!(
        lacking.is_empty() || options.accept_loss,
        "writes to {} are missing, or may be, and nothing was written. Add sources that have them, or give them up with \
         --accept-loss",
        short_list(&lacking)
    );
    if let Some(cell) = catalogue.cells().map(|cells| cells.own)
        && !options.rehearsal
    {
        writeln!(
            out,
            "this is cell {cell} of several. Its new voter serves nothing until you run `tidemark cells rejoin --url URL`, which \
             also names the databases that were created, moved or deleted after these states"
        )?;
    }
    let is_known = matches!(remains.date_of(LocalId::CATALOGUE), Some((_, true)));
    let verdict = match (lacking.is_empty(), limit, is_known) {
        (false, ..) => format!(
            "lacks writes to {}, or may, and has the rest",
            short_list(&lacking)
        ),
        (true, Some(_), false) => "has all that the sources have".to_owned(),
        (true, limit, _) if !lost.is_empty() => format!(
            "lacks the past of {}, and has the rest{}",
            short_list(&lost),
            limit.map_or("", |_| " up to the time of the sources' last record")
        ),
        (true, None, _) => "is complete".to_owned(),
        (true, Some(_), true) => "is complete up to that time".to_owned(),
    };
    Ok((positions, verdict))
}

/// Finds the state of one database, and writes it below `target`. Also returns the result of its integrity check, if one ran.
fn find<'s>(
    remains: &'s SourceSet<'s>,
    database: LocalId,
    (catalogue, moves): (&Catalogue, &Moves),
    recovery: Recovery<'_>,
    target: Option<&Target<'_>>,
) -> anyhow::Result<(SearchResult<'s>, Option<Integrity>)> {
    let (goal, checks) = (recovery.goal, !recovery.options.checksums_only);
    let rebuild = |file: Option<&DiskPath>| {
        let found = remains.state(database, Some(catalogue), goal, file)?;
        let integrity = file.filter(|_| checks).map(check_file).transpose()?;
        anyhow::Ok((found, integrity))
    };
    let Some(target) = target else {
        let scratch = checks.then(|| remains.workspace.new_path());
        let rebuilt = rebuild(scratch.as_ref())?;
        scratch.as_ref().map_or(Ok(()), DiskPath::remove_file)?;
        return Ok(rebuilt);
    };
    let directory = target.directory(database);
    directory.create_dir_all()?;
    let (found, integrity) = rebuild(Some(&Prepared::path_in(&directory)))?;
    if found.proved.position.seq == Seq::ZERO {
        directory.remove_dir_all()?;
    } else {
        collect_request_ids(remains, &found, moves).save(&directory)?;
        let history = target.replayed.join(database.to_string());
        archive_raft_log(&found.evidence, found.proved.position, &history)?;
    }
    Ok((found, integrity))
}

fn no_catalogue_error(
    remains: &SourceSet<'_>,
    found: &SearchResult<'_>,
) -> anyhow::Result<anyhow::Error> {
    if let Some(earliest) = found.earliest_time_hint() {
        bail!("there is no catalogue of that time: {earliest}");
    }
    let why = remains.certain_loss(found);
    let why = why.unwrap_or_else(|| "nothing was written to it by then".to_owned());
    let mut all = Vec::from_iter(databases(remains)?);
    all.retain(|database| !remains.is_erased(*database, found));
    if all.is_empty() {
        bail!("there is no catalogue, and no database: {why}");
    }
    Ok(anyhow::anyhow!(
        "a cell needs the catalogue, and no state of it can be proved: {why}. `tidemark recover --database UUID` gets a \
         database as a file; the sources have {}",
        short_list(&all)
    ))
}

/// The databases of which any source has files or a history, without the catalogue.
fn databases(remains: &SourceSet<'_>) -> anyhow::Result<BTreeSet<LocalId>> {
    let mut all = BTreeSet::new();
    for source in &remains.sources {
        all.append(&mut source.all_databases()?);
    }
    all.remove(&LocalId::CATALOGUE);
    Ok(all)
}

pub(crate) fn short_list(all: &[impl ToString]) -> String {
    let named: Vec<_> = all
        .iter()
        .take(NAMES_MAX)
        .map(ToString::to_string)
        .collect();
    match all.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Collects the ids of the last requests that led to the state, so that a client's retry does not run twice.
fn collect_request_ids(
    remains: &SourceSet<'_>,
    found: &SearchResult<'_>,
    moves: &Moves,
) -> RestoredRequests {
    let (evidence, state) = (&found.evidence, found.proved.position);
    let mut requests = RestoredRequests::default();
    let blocks = evidence.histories.iter().flat_map(|(_, it)| &it.blocks);
    let blocks = blocks.filter(|block| age(block.header.base) < age(state));
    let ends = blocks.clone().filter(|it| state.reached(&it.header.last));
    let newest_ms = ends.map(|block| block.header.clock_ms).max().unwrap_or(0);
    let since_ms = newest_ms.saturating_sub(RestoredRequests::AGE_MS);
    // Skip unreadable blocks and log entries: the search for the state has already reported them.
    for block in blocks.filter(|block| block.header.clock_ms >= since_ms) {
        for point in block.open().iter().flat_map(|block| block.points()) {
            if let Some(request) = point.request {
                requests.add(request, point.position, point.clock_ms);
            }
        }
    }
    // For a moved database, also read transactions without a request id: the move's transaction carries earlier request ids.
    let has_arrived = moves.uuid_of(evidence.database) != evidence.database.uuid_if_first();
    let logged = (evidence.logged()).filter(|it| has_arrived || it.header.request.is_some());
    for transaction in logged.filter_map(|logged| logged.read().ok()) {
        requests.add_transaction(&transaction);
    }
    for (source, _) in &evidence.files {
        let directory = source.directory_of(evidence.database);
        if let Some(Err(error)) = directory.map(|directory| requests.add_table(&directory)) {
            remains.workspace.note(error);
        }
    }
    for moved in moves
        .requests
        .iter()
        .filter(|it| it.target == evidence.database)
    {
        requests.add_missing(&moved.requests, moved.position, moved.at_ms);
    }
    // Drop the requests whose writes are not in the recovered state, so that their retries run again.
    let epochs = evidence.epochs();
    requests.retain(|at| {
        let later = epochs.iter().filter(|first| first.epoch > at.epoch);
        let mut later = later.filter(|first| state.reached(first));
        state.reached(&at) && later.all(|first| at.seq < first.seq || is_restored_from(first, at))
    });
    requests
}

/// Saves all transactions of the Raft logs as histories, so that a restore to an earlier time can be undone. Returns the folder.
fn archive_all_raft_logs(remains: &SourceSet<'_>) -> anyhow::Result<DiskPath> {
    let folder = remains.workspace.new_path();
    folder.create_dir().context("make a scratch folder")?;
    let logged = (remains.logs.iter()).flat_map(|it| it.replay.transactions.keys().copied());
    for database in BTreeSet::from_iter(logged) {
        let evidence = remains.evidence(database, Goal::Newest)?;
        let ends = evidence.logged().map(|logged| logged.header.next);
        if let Some(end) = ends.max_by_key(|position| age(*position)) {
            archive_raft_log(&evidence, end, &folder.join(database.to_string()))?;
        }
    }
    Ok(folder)
}

/// Writes the Raft log's transactions up to `end` as a history, because the newest of them may not have been archived yet.
fn archive_raft_log(
    evidence: &Evidence<'_>,
    end: Position,
    directory: &DiskPath,
) -> anyhow::Result<()> {
    let by_end: HashMap<_, _> = evidence.logged().map(|it| (it.header.next, it)).collect();
    let last = by_end.get(&end);
    let sequence = std::iter::successors(last, |logged| by_end.get(&logged.header.base));
    let mut sequence: Vec<_> = sequence.collect();
    // The first record of a copied branch has no pages, so no history may begin with it.
    sequence.pop_if(|first| first.read().is_ok_and(|record| is_copy(&record)));
    let Some(first) = sequence.last() else {
        return Ok(());
    };
    let start = Start {
        database: evidence.database,
        base: first.header.base,
        clock_ms: first.header.proposed_at_ms,
    };
    let mut history = Appender::begin(directory, start)?;
    let (mut block, mut bytes) = (Vec::new(), 0);
    // A running voter may have purged its Raft log meanwhile. In that case its history has the remaining transactions.
    for transaction in sequence.iter().rev().map_while(|logged| logged.read().ok()) {
        let length = transaction.encoded().len();
        if bytes + length > BLOCK_BYTES || block.len() == BLOCK_COUNT_MAX {
            history.append(&std::mem::take(&mut block))?;
            bytes = 0;
        }
        bytes += length;
        block.push(transaction);
    }
    Ok(history.append(&block)?)
}

/// Returns the folders of all histories. Fully downloads each database from each cell's most up-to-date backup.
fn complete_histories(remains: &SourceSet<'_>) -> anyhow::Result<Vec<DiskPath>> {
    let backups: Vec<_> = remains.sources.iter().filter(|it| it.is_backup()).collect();
    let cells: BTreeSet<_> = backups.iter().map(|backup| backup.epoch).collect();
    let mut all = databases(remains)?;
    all.insert(LocalId::CATALOGUE);
    for &database in &all {
        for cell in &cells {
            let mut ends = Vec::new();
            for backup in backups.iter().filter(|backup| backup.epoch == *cell) {
                let newest = backup.history_of(database)?.and_then(|it| it.newest);
                ends.push(((newest, !backup.is_partly_fetched(database)), backup));
            }
            if let Some(((_, false), backup)) = ends.into_iter().max_by_key(|(rank, _)| *rank) {
                backup.fetch_all_of(database)?;
            }
        }
    }
    // Drop partial downloads last, because a branch needs its parent's history from the same backup.
    for &database in &all {
        backups
            .iter()
            .try_for_each(|it| it.drop_if_partial(database))?;
    }
    let folders = remains.sources.iter().filter_map(|it| it.history.clone());
    Ok(folders.filter(|folder| folder.exists()).collect())
}

/// An epoch is a Unix time in seconds. Waits until that second is over, so that the next recovery gets a later epoch. The wait is at
/// most one second, even if the clock is further behind.
fn sleep_past_epoch(epoch: Epoch) {
    let over_ms = (u64::from(epoch.0) + 1) * 1000;
    let left_ms = over_ms.saturating_sub(SystemClock.unix_ms());
    #[allow(clippy::disallowed_methods)] // the time itself is the condition
    std::thread::sleep(Duration::from_millis(left_ms.min(1000)));
}

/// Returns the Unix time in seconds as a new epoch, so that it follows earlier recoveries. It also exceeds every `old` epoch.
fn new_epoch(old: impl Iterator<Item = Epoch>) -> Epoch {
    let now = u32::try_from(SystemClock.unix_ms() / 1000).unwrap_or(u32::MAX);
    let newest = old.map(|epoch| epoch.0).max().unwrap_or(0);
    Epoch(now.max(newest.saturating_add(1)))
}
