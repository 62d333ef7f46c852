//! Selects the recovery sources that belong to one cluster, and searches them for a database's state.
//!
//! A cluster is identified by a key in its catalogue. Each recovery keeps that key but starts a later epoch, so the sources may come
//! from several epochs. Those of the newest epoch determine which state to recover. Older ones only supply data to rebuild it.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::deletions::{Deletion, DeletionReader};
use tidemark_catalogue::erasures::Record;
use tidemark_consensus::Replay;
use tidemark_engine::{Control, Database, Prepared, genesis_position};
use tidemark_host::DiskPath;
use tidemark_protocol::{Epoch, LocalId, Position, Seq};
use tidemark_replication::read_whole_catalogue;

use super::evidence::{EpochSeq, Evidence, Goal, Logs, age};
use super::rebuild::{self, VerifiedState};
use super::{Options, Source, Workspace, cells, forks, uncatalogued};

/// The timeout for reading a catalogue.
const CATALOGUE_READ_TIMEOUT: Duration = Duration::from_secs(60);
/// An error lists at most this many database names, to help the operator identify a cluster.
const NAMES_MAX: usize = 5;

/// The sources of one cluster.
#[derive(Debug)]
pub(crate) struct SourceSet<'s> {
    pub(super) sources: Vec<&'s Source>,
    pub(super) logs: Vec<Logs<'s>>,
    /// The epoch of the newest cell.
    pub(super) epoch: Option<Epoch>,
    /// The newest epoch, including the cells that the operator has left out.
    pub(super) last_epoch: Option<Epoch>,
    /// Whether any source shows that the cluster has several cells.
    pub(super) has_cells: bool,
    /// The erasures on record in the newest catalogue of any source of the cluster, even of one that is left out.
    erased: Erasures,
    pub(crate) workspace: &'s Workspace,
}

/// The result of the search for a state.
#[derive(Debug)]
pub(crate) struct SearchResult<'s> {
    /// The newest state that was rebuilt and verified, or the empty database if there is none.
    pub(crate) proved: VerifiedState,
    pub(super) goal: Goal,
    /// The position that the recovered state should reach.
    pub(super) wanted: EpochSeq,
    /// Whether the sources leave no doubt that `wanted` is the state of the goal.
    pub(super) is_certain: bool,
    pub(super) evidence: Evidence<'s>,
    /// Only set for the catalogue: the databases that it records as recently created, edited or deleted.
    pub(super) changed: HashSet<LocalId>,
    /// Only set for the catalogue: its records of deleted databases, and of the copies that moves left behind.
    pub(super) deletions: Vec<Deletion>,
    /// Only set for the catalogue: its records of erasures.
    erased: Erasures,
}

/// Records of erased databases, by local id. Each erased UUID has one under its first local id.
type Erasures = BTreeMap<LocalId, Record>;

impl<'s> SourceSet<'s> {
    /// Reads the catalogue of each source, and selects the sources of the cluster to recover.
    pub(crate) fn begin(
        sources: &'s mut [Source],
        options: &Options,
        workspace: &'s Workspace,
    ) -> anyhow::Result<Self> {
        let mut erased_in: BTreeMap<_, Erasures> = BTreeMap::new();
        for source in &mut *sources {
            for damage in source.log.iter().flat_map(|log| log.damage()) {
                workspace.note(damage);
            }
            let (epoch, catalogue, at, links) = {
                let alone = SourceSet::of(vec![&*source], workspace)?;
                let (found, catalogue) = alone.catalogue(Goal::Newest)?;
                if let Some(catalogue) = &catalogue {
                    let erased = erased_in.entry(catalogue.cluster().to_string());
                    erased.or_default().extend(found.erased.clone());
                }
                let epoch = found.evidence.newest().map(|newest| newest.age.0);
                let at = catalogue.as_ref().map(|_| found.proved.position);
                (epoch, catalogue, at, forks::links(&alone.logs))
            };
            (source.epoch, source.catalogue) = (epoch.or(source.epoch), catalogue);
            (source.catalogue_at, source.links) = (at, links);
        }
        let of_cluster = choose(sources, options)?;
        let cluster = of_cluster.iter().find_map(|it| it.catalogue.as_ref());
        let erased = cluster.and_then(|it| erased_in.remove(&it.cluster().to_string()));
        let has_cells = of_cluster
            .iter()
            .filter_map(|it| it.catalogue.as_ref())
            .any(|it| it.cells().is_some());
        let meant = cells::choose(&of_cluster, options.cell)?;
        if let Some((cluster, cell)) = meant {
            for replica in sources.iter_mut().filter(|it| it.is_replica()) {
                cells::exclude_other_cells(replica, cluster, cell)?;
            }
        }
        let sources: &'s [Source] = sources;
        let mut chosen = choose(sources, options)?;
        let cell = meant.map(|(_, cell)| cell);
        for other in chosen.extract_if(.., |it| cells::cell_of(it).or(cell) != cell) {
            workspace.note(format!("{} is left out: it is of another cell", other.name));
        }
        for source in &chosen {
            let (name, kind) = (&source.name, source.kind());
            let what = match source
                .catalogue
                .as_ref()
                .map(Catalogue::cluster)
                .zip(source.epoch)
            {
                Some((id, epoch)) => {
                    format!("{kind} of cluster {id}, epoch {epoch}")
                }
                None if !(source.listings.is_empty() && source.foreign.is_empty()) => {
                    format!(
                        "a replica with {} copies of this cell",
                        source.listings.len()
                    )
                }
                None => format!("{kind} without a sound catalogue"),
            };
            workspace.output.note(format_args!("source {name}: {what}"));
        }
        let last_epoch = chosen.iter().filter_map(|source| source.epoch).max();
        if let Some(epoch) = options.epoch.map(Epoch) {
            let is_known = chosen.iter().any(|source| source.epoch == Some(epoch));
            ensure!(is_known, "no source is of epoch {epoch}");
            for later in chosen.extract_if(.., |source| source.epoch > Some(epoch)) {
                let name = &later.name;
                workspace.note(format!(
                    "{name} is left out, and its writes after epoch {epoch} are given up"
                ));
            }
        }
        Ok(Self {
            last_epoch,
            has_cells,
            erased: erased.unwrap_or_default(),
            ..Self::of(chosen, workspace)?
        })
    }

    fn of(sources: Vec<&'s Source>, workspace: &'s Workspace) -> anyhow::Result<Self> {
        let mut cells: BTreeMap<_, Vec<&Source>> = BTreeMap::new();
        for (number, source) in sources.iter().enumerate() {
            // Without a catalogue a voter's cluster is unknown, so its Raft log is not merged with any other.
            let apart = source.catalogue.is_none().then_some(number);
            if source.log.is_some() {
                cells.entry((source.epoch, apart)).or_default().push(source);
            }
        }
        let mut logs = Vec::new();
        for voters in cells.into_values() {
            let names: Vec<_> = voters.iter().map(|voter| voter.name.as_str()).collect();
            let name = format!("the log of {}", names.join(" and "));
            let all: Vec<_> = voters.iter().filter_map(|it| it.log.as_ref()).collect();
            let replay = Replay::of(&all, workspace.folder());
            let replay = replay.with_context(|| format!("replay {name}"))?;
            logs.push(Logs {
                name,
                voters,
                replay,
            });
        }
        let epoch = sources.iter().filter_map(|source| source.epoch).max();
        Ok(Self {
            epoch,
            last_epoch: epoch,
            has_cells: false,
            erased: Erasures::new(),
            sources,
            logs,
            workspace,
        })
    }

    /// Whether a source is from an earlier epoch, that is, from a cell that a recovery has replaced.
    pub(super) fn is_earlier(&self, source: &Source) -> bool {
        source.epoch.is_some() && source.epoch < self.epoch
    }

    /// Whether a source records the database as erased, or `listing` does, which is the catalogue's search result.
    pub(super) fn is_erased(&self, database: LocalId, listing: &SearchResult<'_>) -> bool {
        self.erased.contains_key(&database) || listing.erased.contains_key(&database)
    }

    /// Whether an erased database had this name.
    pub(super) fn has_erased(&self, name: &str) -> bool {
        self.erased.values().any(|it| it.name == name)
    }

    /// Returns the erasures that a source records, and the catalogue in `listing` does not.
    pub(super) fn later_erasures(&self, listing: &SearchResult<'_>) -> Vec<Record> {
        let later = self
            .erased
            .values()
            .filter(|it| !listing.erased.contains_key(&it.id));
        later.cloned().collect()
    }

    /// Rebuilds the catalogue and reads it. The catalogue is `None` if no state of it could be verified.
    pub(crate) fn catalogue(
        &self,
        goal: Goal,
    ) -> anyhow::Result<(SearchResult<'_>, Option<Catalogue>)> {
        let directory = self.workspace.new_path();
        directory
            .create_dir()
            .with_context(|| format!("make '{}'", directory.display()))?;
        let file = Prepared::path_in(&directory);
        let mut found = self.find(LocalId::CATALOGUE, goal, Some(&file))?;
        if found.proved.position.seq == Seq::ZERO {
            return Ok((found, None));
        }
        let catalogue = read_catalogue(&directory, &mut found).context("read the catalogue")?;
        Ok((found, Some(catalogue)))
    }

    /// Rebuilds a database's state for `goal`. A branch without a full copy in any source is rebuilt from its parent.
    pub(crate) fn state(
        &self,
        database: LocalId,
        catalogue: Option<&Catalogue>,
        goal: Goal,
        file: Option<&DiskPath>,
    ) -> anyhow::Result<SearchResult<'_>> {
        let mut found = self.find(database, goal, file)?;
        if goal == Goal::Newest && found.proved.position.seq == Seq::ZERO {
            // The database looks empty, but the origin of one of its branches may show that it had content.
            let origins = catalogue.into_iter().flat_map(Catalogue::origins);
            let own = origins.filter(|(_, origin)| origin.database == database);
            let own = own.map(|(_, origin)| origin.position);
            let written = own.filter(|at| at.checksum != genesis_position().checksum);
            found.wanted = written.map(age).fold(found.wanted, Ord::max);
        }
        let origin = catalogue.and_then(|catalogue| catalogue.origin(database));
        let Some(origin) = origin.filter(|_| found.proved.position.seq == Seq::ZERO) else {
            return Ok(found);
        };
        found.wanted = found.wanted.max(age(origin.first()));
        let draft = self.workspace.new_path();
        let goal = Goal::Exactly(origin.position.into());
        let parent = self.find(origin.database, goal, Some(&draft))?.proved;
        if parent.position == origin.position {
            let position = origin.first();
            let first = VerifiedState { position, ..parent };
            let first = Some((&draft, &first));
            found.proved = rebuild::rebuild_verified(
                &found.evidence,
                first,
                found.wanted,
                file,
                self.workspace,
            )?;
        }
        // Ignore the error: the file is removed with the workspace anyway.
        let _ = draft.remove_file();
        Ok(found)
    }

    /// Rebuilds the state for `goal`. Downloads the history from one backup after another, newest first, until that succeeds.
    fn find(
        &self,
        database: LocalId,
        goal: Goal,
        file: Option<&DiskPath>,
    ) -> anyhow::Result<SearchResult<'_>> {
        loop {
            let evidence = self.evidence(database, goal)?;
            let newest = evidence.newest().map(|newest| newest.age);
            let newest = newest.unwrap_or_else(|| age(genesis_position()));
            let (wanted, is_certain) = match goal {
                Goal::Newest => (newest, false),
                Goal::Exactly(state) => ((state.epoch, state.seq), true),
                Goal::Time(time_ms) => {
                    let (position, is_certain) = evidence.at_time(time_ms);
                    (age(position), is_certain)
                }
            };
            let proved = rebuild::rebuild_verified(&evidence, None, wanted, file, self.workspace)?;
            let is_done = age(proved.position) == wanted && (is_certain || wanted >= newest);
            let more = evidence.histories.iter();
            let more = more.filter(|(source, _)| !is_done && source.is_partly_fetched(database));
            let more = more.max_by_key(|(_, history)| history.newest);
            match more.map(|(source, _)| *source) {
                Some(source) => source.fetch_all_of(database)?,
                None => {
                    return Ok(SearchResult {
                        proved,
                        goal,
                        wanted,
                        is_certain,
                        evidence,
                        changed: HashSet::new(),
                        deletions: Vec::new(),
                        erased: Erasures::new(),
                    });
                }
            }
        }
    }

    pub(super) fn evidence(&self, database: LocalId, goal: Goal) -> anyhow::Result<Evidence<'_>> {
        let mut evidence = Evidence::gather(database, &self.sources, &self.logs)?;
        for (source, history) in &evidence.histories {
            let torn = history.torn_end.iter().map(|end| &end.text);
            for damage in history.damage.iter().chain(torn) {
                self.workspace.note(format!("{}: {damage}", source.name));
            }
        }
        self.note_short_histories(&evidence);
        // Older releases left a database in epoch 1 if it was empty at a recovery, so the old and new cells' positions can collide.
        let mentions = evidence.seen_positions().into_iter();
        let newest = mentions.filter(|it| it.source.epoch == self.epoch);
        let newest = newest.map(|it| it.age.0).max();
        let was_empty =
            newest.map_or_else(|| self.is_known_empty(database), |it| it == Epoch::FIRST);
        if goal == Goal::Newest && was_empty {
            evidence.retain(|source| !self.is_earlier(source));
        }
        evidence.drop_replaced_tails();
        Ok(evidence)
    }
}

/// Returns the sources of the cluster to recover, and those whose cluster is unknown.
fn choose<'s>(sources: &'s [Source], options: &Options) -> anyhow::Result<Vec<&'s Source>> {
    let mut clusters: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for source in sources {
        if let Some(catalogue) = &source.catalogue {
            let cluster = clusters.entry(catalogue.cluster().to_string());
            cluster.or_default().push((source, catalogue));
        }
    }
    let problem = match options.cluster_id {
        None if clusters.len() <= 1 => return Ok(sources.iter().collect()),
        Some(id) if clusters.contains_key(&id.to_string()) => {
            let is_of = |it: &&Source| it.catalogue.as_ref().is_none_or(|it| it.cluster() == id);
            return Ok(sources.iter().filter(is_of).collect());
        }
        None => format!("the sources are of {} clusters", clusters.len()),
        Some(id) => format!("no source is of cluster {id}"),
    };
    let mut text = format!("{problem}: choose one with --cluster-id");
    for (cluster, sources) in clusters {
        for (source, catalogue) in sources {
            let names = catalogue.finished().take(NAMES_MAX);
            let names: Vec<_> = names.map(|entry| entry.name.as_str()).collect();
            let (name, count, names) = (&source.name, catalogue.len(), names.join(", "));
            write!(
                text,
                "\n  cluster {cluster}: {name} lists {count} databases ({names})"
            )?;
        }
    }
    bail!(text)
}

/// Makes the file at [`Prepared::path_in`] the durable content of the database in `directory`.
pub(super) fn install(directory: &DiskPath, database: LocalId, at: Position) -> anyhow::Result<()> {
    Prepared::path_in(directory).sync()?;
    Prepared::verified(directory, database, at)?.install()?;
    Ok(())
}

/// Installs and reads the rebuilt catalogue. Also fills the catalogue-only fields of `found`.
fn read_catalogue(directory: &DiskPath, found: &mut SearchResult<'_>) -> anyhow::Result<Catalogue> {
    install(directory, LocalId::CATALOGUE, found.proved.position)?;
    let options = tidemark_engine::Options::default();
    let opened = Database::open(directory, LocalId::CATALOGUE, &options)?;
    let (_, catalogue) = read_whole_catalogue(&opened.database)?;
    let control = Control::until(Instant::now() + CATALOGUE_READ_TIMEOUT);
    found.changed = uncatalogued::read_recent_changes(&opened.database, &catalogue, &control)?;
    let erased = uncatalogued::read_erased(&opened.database, &catalogue, &control)?;
    found.erased = erased.into_iter().map(|it| (it.id, it)).collect();
    let deletions = DeletionReader::read(None, |statement, sink| {
        opened.database.read(&[statement], &control, sink).map(drop)
    });
    // The deletion records only supply names for the report, so an error in them must not stop a recovery.
    let deletions = deletions.ok().and_then(|it| it.finish().ok());
    found.deletions = deletions.unwrap_or_default();
    Ok(catalogue)
}
