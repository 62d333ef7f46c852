//! A source to recover from: the directory of a node, the folder of a history, or one backup.
//!
//! Files of a source are only ever opened for reading. A backup is downloaded lazily into a scratch folder, starting with each
//! database's last segment, which has its newest position.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::fs::TryLockError;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use tidemark_archive::{Ends, Salvage};
use tidemark_catalogue::Catalogue;
use tidemark_consensus::SalvagedLog;
use tidemark_engine::Stored;
use tidemark_history::backup::{BackupStore, BatchGap, Download, FoundBackup, recorded_key};
use tidemark_history::history_is_whole;
use tidemark_host::data_directory::{ARCHIVE, DATABASES, IDENTITY, LOCK, SET_ASIDE};
use tidemark_host::{DiskPath, if_exists, redact};
use tidemark_primary::restore_is_unfinished;
use tidemark_protocol::{CatalogueEntry, Epoch, LocalId, Position};
use tidemark_server::config::JurisdictionStore;
use tokio::runtime::Handle;

use super::forks::Link;
use super::{Options, Workspace, ends};

/// One source of a recovery. It may have database files, a history, a Raft log or a backup.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// The source's name, as shown to the operator.
    pub(super) name: String,
    /// The folder of a node's databases.
    pub(super) databases: Option<DiskPath>,
    /// The folder of a history, or the one that a backup is fetched to.
    pub(super) history: Option<DiskPath>,
    /// The expected last position of each history. It is read before the histories, because a voter may still be writing.
    pub(super) ends: Ends,
    pub(super) log: Option<SalvagedLog>,
    /// The batches that a backup has lost.
    pub(super) gaps: Vec<BatchGap>,
    /// The newest epoch of the source's catalogue. Each restore begins a later one.
    pub(super) epoch: Option<Epoch>,
    /// The newest catalogue that can be rebuilt from this source alone.
    pub(super) catalogue: Option<Catalogue>,
    /// The position of `catalogue`.
    pub(super) catalogue_at: Option<Position>,
    /// The transactions of each database in this source's Raft log, in log order.
    pub(super) links: HashMap<LocalId, Vec<Link>>,
    /// A replica's on-demand copies, each with its catalogue entry and a position of the catalogue that has this entry.
    pub(super) listings: HashMap<LocalId, (CatalogueEntry, Position)>,
    /// A replica's copies of other cells' databases, which the recovery ignores.
    pub(super) foreign: BTreeSet<LocalId>,
    /// The name of the key of this backup, or of this voter's backup.
    pub(super) backup_key: Option<String>,
    /// Whether the source is the target directory of an unfinished recovery.
    is_unfinished: bool,
    backup: Option<Backup>,
    newest_ms: OnceCell<u64>,
}

#[derive(Debug)]
struct Backup {
    fetch: Download,
    fetched: RefCell<HashMap<LocalId, FetchProgress>>,
}

/// How much of a database's history was fetched.
#[derive(Debug)]
enum FetchProgress {
    LastSegment(DiskPath),
    All,
}

/// Returns the local folder for a source's path or `file://` URL, or `None` for any other URL.
pub fn local_folder(given: &Path) -> Option<&Path> {
    if !BackupStore::is_url(given) {
        return Some(given);
    }
    given.to_str()?.strip_prefix("file://").map(Path::new)
}

impl Source {
    /// Opens all sources that the operator has named. This call blocks.
    pub(crate) fn open_all(
        given: &[DiskPath],
        options: &Options,
        workspace: &Workspace,
    ) -> anyhow::Result<Vec<Self>> {
        let mut sources = Vec::new();
        let mut seen = BTreeSet::new();
        for given in given {
            let opened = Self::open(given, options, workspace);
            let mut opened = opened.with_context(|| format!("read '{}'", given.display()))?;
            if opened.is_empty() {
                let given = given.display();
                workspace.note(format!("'{given}' has no database, history or backup"));
            }
            for Self { name, .. } in opened.extract_if(.., |source| source.is_unfinished) {
                workspace.note(format!(
                    "{name} is left out: a recovery or restore into it did not end, so no node has served from it"
                ));
            }
            // A voter that is named twice must not count as two.
            let is_new = |source: &Self| {
                let folder = source.databases.as_ref();
                let folder = folder.and_then(|folder| folder.canonicalize().ok());
                folder.is_none_or(|folder| seen.insert(folder))
            };
            sources.extend(opened.into_iter().filter(is_new));
        }
        ensure!(
            !sources.is_empty(),
            "nothing was found: name the data directory of a node, the folder of a history, or the URL of a backup"
        );
        Ok(sources)
    }

    fn open(
        given: &DiskPath,
        options: &Options,
        workspace: &Workspace,
    ) -> anyhow::Result<Vec<Self>> {
        if let Some(folder) = local_folder(given).map(|it| given.with_path(it)) {
            // Check first that the folder exists, because opening it as a store would create it.
            folder.list()?;
            let folder = folder.canonicalize()?;
            let above = folder.parent().filter(|_| folder.ends_with(ARCHIVE));
            ensure!(
                !tidemark_primary::is_rehearsal(&above.unwrap_or(folder))?,
                "it belongs to a rehearsal, whose writes are not the cluster's: name the sources of that rehearsal instead"
            );
        }
        if BackupStore::is_url(given) {
            return Self::open_backups(given, options, workspace);
        }
        if is_data_directory(given) {
            let mut sources = vec![Self::node(given)];
            let aside = folders(&given.join(SET_ASIDE))?;
            sources.extend(aside.iter().map(Self::node));
            return Ok(sources);
        }
        if !databases_in(given)?.is_empty() {
            return Ok(vec![Self::open_history_folder(given)?]);
        }
        let is_source = |it: &&DiskPath| {
            is_data_directory(it) || history_is_whole(it).is_ok_and(|is_whole| is_whole)
        };
        if let Some(within) = folders(given)?.iter().find(is_source) {
            bail!(
                "it is not a source itself, but has sources in it: name each of them, such as '{}'",
                within.display()
            );
        }
        let url = format!("file://{}", given.canonicalize()?.display());
        Self::open_backups(url.as_ref(), options, workspace)
    }

    fn node(directory: &DiskPath) -> Self {
        let folder = |name| Some(directory.join(name)).filter(|path| path.is_dir());
        Self {
            name: directory.display().to_string(),
            databases: folder(DATABASES),
            history: folder(ARCHIVE),
            ends: ends::read(&directory.join(ARCHIVE)),
            log: SalvagedLog::read(directory),
            // A damaged directory must not fail a recovery.
            backup_key: recorded_key(directory).unwrap_or_default(),
            is_unfinished: restore_is_unfinished(directory),
            ..Self::default()
        }
    }

    /// Opens a history folder. If it is inside a data directory, opens the whole voter, whose Raft log has the most recent writes.
    fn open_history_folder(folder: &DiskPath) -> anyhow::Result<Self> {
        let paths = [
            folder.with_path(std::path::absolute(folder)?),
            folder.canonicalize()?,
        ];
        let above = paths.iter().filter(|path| path.ends_with(ARCHIVE));
        let mut above = above.filter_map(|path| path.parent());
        let Some(directory) = &above.find(is_node) else {
            return Ok(Self {
                name: folder.display().to_string(),
                history: Some(folder.to_owned()),
                ends: ends::read(folder),
                ..Self::default()
            });
        };
        let mut voter = Self::node(directory);
        if is_running(directory) {
            // Ignore a running voter's database files: they would have positions newer than the Raft log that was just read.
            voter.databases = None;
        }
        Ok(voter)
    }

    fn open_backups(
        url: &Path,
        options: &Options,
        workspace: &Workspace,
    ) -> anyhow::Result<Vec<Self>> {
        let jurisdictions = options.backup_jurisdiction.iter();
        let store = BackupStore::open(
            url,
            jurisdictions.map(JurisdictionStore::parts),
            options.backup_key.as_deref(),
            options.tls_ca.as_deref(),
        )?;
        store.mistakes().for_each(|it| workspace.note(it));
        let found = Handle::current().block_on(Download::all(&store, &workspace.new_path()))?;
        let is_readable = found.iter().any(|backup| backup.fetch.is_ok());
        let mut sources = Vec::new();
        for FoundBackup { name, epoch, fetch } in found {
            let name = redact::secrets(&url.join(name).to_string_lossy());
            let mut source = Self {
                name: name.trim_end_matches('/').to_owned(),
                ..Self::default()
            };
            match fetch {
                Ok(fetch) => source.set_backup(fetch, workspace)?,
                Err(error) if !is_readable => bail!(error),
                Err(error) => {
                    source.epoch = Some(epoch);
                    source.gaps.push(BatchGap {
                        text: error.to_string(),
                        until_ms: None,
                        continued: BTreeSet::new(),
                    });
                }
            }
            for gap in &source.gaps {
                workspace.note(format!("{}: {}", source.name, gap.text));
            }
            sources.push(source);
        }
        Ok(sources)
    }

    fn set_backup(&mut self, fetch: Download, workspace: &Workspace) -> anyhow::Result<()> {
        let (ends, damage) = Handle::current().block_on(fetch.ends())?;
        for damage in damage {
            workspace.note(format!("{}: {damage}", self.name));
        }
        self.ends = ends;
        for jurisdiction in fetch.elsewhere() {
            workspace.note(format!(
                "{}: databases of jurisdiction {jurisdiction} are backed up to a store of their own, and no source has \
                 any of them. Name that store with --backup-jurisdiction. If you have, it has no such database any more",
                self.name
            ));
        }
        self.history = Some(fetch.folder().to_owned());
        self.gaps = fetch.gaps();
        self.backup_key = fetch.key().map(str::to_owned);
        let fetched = RefCell::default();
        self.backup = Some(Backup { fetch, fetched });
        Ok(())
    }

    /// A short description of the kind of source, for messages.
    pub(super) fn kind(&self) -> &'static str {
        match (&self.log, &self.databases, &self.history, &self.backup) {
            (Some(_), ..) => "a voter",
            (None, Some(_), ..) => "the databases of a node",
            (None, None, Some(_), None) => "a history",
            (None, None, ..) => "a backup",
        }
    }

    pub(super) fn is_replica(&self) -> bool {
        self.databases.is_some() && self.log.is_none() && self.history.is_none()
    }

    pub(super) fn is_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Whether the source's history has every database that was written to.
    pub(super) fn has_whole_history(&self) -> bool {
        let backup = self.backup.as_ref();
        let history = self.history.as_ref();
        backup.is_none_or(|backup| backup.fetch.elsewhere().is_empty())
            && history.is_some_and(|folder| history_is_whole(folder).unwrap_or(false))
    }

    /// The databases of which the source has files or a history.
    pub(super) fn all_databases(&self) -> anyhow::Result<BTreeSet<LocalId>> {
        let backup = self.backup.as_ref();
        let mut all = backup
            .map(|backup| backup.fetch.databases())
            .unwrap_or_default();
        for folder in self.databases.iter().chain(&self.history) {
            all.extend(databases_in(folder)?);
        }
        Ok(&all - &self.foreign)
    }

    /// A lower bound for the commit time of the newest transaction in the source's history, in milliseconds since 1970.
    pub(super) fn newest_ms(&self) -> u64 {
        *self.newest_ms.get_or_init(|| {
            if let Some(backup) = &self.backup {
                return backup.fetch.newest_ms();
            }
            let all = self.history.iter();
            let all = all.flat_map(|folder| folders(folder).unwrap_or_default());
            let all = all.filter_map(|folder| Salvage::open(&folder).ok());
            let all = all.filter_map(|history| Some(history.blocks.last()?.header.clock_ms));
            all.max().unwrap_or(0)
        })
    }

    /// The directory of a database on a node.
    pub(super) fn directory_of(&self, database: LocalId) -> Option<DiskPath> {
        let directory = self.databases.as_ref()?.join(database.to_string());
        (!self.foreign.contains(&database)).then_some(directory)
    }

    /// The folder of a database's history, if it exists and the source is not a backup.
    pub(super) fn history_folder_of(&self, database: LocalId) -> Option<DiskPath> {
        let folder = self.history.as_ref()?.join(database.to_string());
        (!self.is_backup() && folder.is_dir()).then_some(folder)
    }

    pub(super) fn files_of(&self, database: LocalId) -> Option<Stored> {
        Stored::open(&self.directory_of(database)?, database)
    }

    /// The history of a database. For a backup, this is only the last segment, until [`Source::fetch_all_of`].
    pub(super) fn history_of(&self, database: LocalId) -> anyhow::Result<Option<Salvage>> {
        let Some(folder) = &self.history else {
            return Ok(None);
        };
        if let Some(Backup { fetch, fetched }) = &self.backup {
            if !fetched.borrow().contains_key(&database) {
                let last = Handle::current().block_on(fetch.last_segment(database));
                match last.with_context(|| self.fetch_error_context(database))? {
                    Some(path) => {
                        let mut fetched = fetched.borrow_mut();
                        fetched.insert(database, FetchProgress::LastSegment(path));
                    }
                    None => self.fetch_all_of(database)?,
                }
            }
            if let Some(FetchProgress::LastSegment(path)) = fetched.borrow().get(&database) {
                return Ok(Some(Salvage::of_segment(path)));
            }
        }
        let folder = folder.join(database.to_string());
        Ok(Some(Salvage::open(&folder).unwrap_or_else(|error| {
            let text = tidemark_protocol::with_causes(&error);
            Salvage {
                damage: vec![text.clone()],
                damaged_end: Some(text),
                ..Salvage::default()
            }
        })))
    }

    /// Whether the source is a backup from which this database's history is not fully downloaded yet.
    pub(super) fn is_partly_fetched(&self, database: LocalId) -> bool {
        let backup = self.backup.as_ref();
        backup.is_some_and(|backup| {
            !matches!(
                backup.fetched.borrow().get(&database),
                Some(FetchProgress::All)
            )
        })
    }

    pub(super) fn fetch_all_of(&self, database: LocalId) -> anyhow::Result<()> {
        if let Some(Backup { fetch, fetched }) = &self.backup {
            // Ignore the list of missing parts: they show up later as damage in the downloaded files.
            let all = Handle::current().block_on(fetch.database(database));
            all.with_context(|| self.fetch_error_context(database))?;
            fetched.borrow_mut().insert(database, FetchProgress::All);
            // Fetch the parent too, because a branch's history may link to it. An unreadable link shows up later as damage.
            if let Ok(Some(tidemark_archive::Link { origin, .. })) =
                tidemark_archive::Link::read(&fetch.folder().join(database.to_string()))
                && !matches!(
                    fetched.borrow().get(&origin.database),
                    Some(FetchProgress::All)
                )
            {
                self.fetch_all_of(origin.database)?;
            }
        }
        Ok(())
    }

    /// Removes a partly downloaded history from the workspace. A complete one stays.
    pub(super) fn drop_if_partial(&self, database: LocalId) -> anyhow::Result<()> {
        let Some(Backup { fetch, fetched }) = &self.backup else {
            return Ok(());
        };
        let folder = fetch.folder().join(database.to_string());
        if self.is_partly_fetched(database) && folder.exists() {
            fetched.borrow_mut().remove(&database);
            folder
                .remove_dir_all()
                .with_context(|| format!("remove '{}'", folder.display()))?;
        }
        Ok(())
    }

    fn fetch_error_context(&self, database: LocalId) -> String {
        format!("fetch database {database} from {}", self.name)
    }
}

fn is_node(directory: &DiskPath) -> bool {
    let names = [DATABASES, SET_ASIDE, IDENTITY, "log.synced"];
    names.iter().any(|name| directory.join(name).exists())
}

fn is_data_directory(directory: &DiskPath) -> bool {
    is_node(directory) || directory.join(ARCHIVE).is_dir() || restore_is_unfinished(directory)
}

fn is_running(directory: &DiskPath) -> bool {
    let lock = directory.join(LOCK).open();
    lock.is_ok_and(|lock| {
        matches!(
            lock.system_file().try_lock_shared(),
            Err(TryLockError::WouldBlock)
        )
    })
}

/// Lists the folders in a directory, sorted by name. A missing directory has none.
fn folders(directory: &DiskPath) -> anyhow::Result<Vec<DiskPath>> {
    let listed = if_exists(directory.list()).map(Option::unwrap_or_default);
    let mut paths = listed.with_context(|| format!("list '{}'", directory.display()))?;
    paths.retain(|path| path.is_dir());
    paths.sort_unstable();
    Ok(paths)
}

fn databases_in(directory: &DiskPath) -> anyhow::Result<Vec<LocalId>> {
    let named = |path: &DiskPath| {
        let name = path.file_name()?.to_str()?;
        // Require the canonical UUID form, because a backup's name also has 32 hex digits.
        name.parse()
            .ok()
            .filter(|id: &LocalId| id.to_string() == name)
    };
    Ok(folders(directory)?.iter().filter_map(named).collect())
}
