//! The cluster settings at a replica without a catalogue: the key of bookmarks, the revoked tokens and the cells.
//!
//! The replica long-polls its own cell's leader for them, and takes updates only while its replication stream is connected. They are
//! saved to disk, so a restart works without reaching the cell.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidemark_directory::{ClusterSettings, Directory, SETTINGS_PATH};
use tidemark_host::{Backoff, Deadline};
use tidemark_protocol::Position;
use tidemark_protocol::placement::CellId;
use tokio::time::{Instant, sleep};

use super::files;
use crate::config::BACKOFF_MIN;
use crate::metrics::Age;
use crate::state::ReplicaState;

/// The timeout of the long poll. It is longer than the time for which a leader holds the request.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the poll checks that its node is still the stream's leader.
const LEADER_POLL_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Settings {
    /// The revoked tokens are sorted by id.
    current: RwLock<Option<Arc<ClusterSettings>>>,
    /// If `--copies` has changed, the catalogue position that the previous mode left in the data directory.
    pub(super) former_position: Mutex<Option<Position>>,
    /// The reason why the last poll failed.
    failure: Mutex<Option<String>>,
    /// The time since the leader last confirmed the settings.
    pub(super) age: Age,
}

impl Settings {
    pub(crate) fn get(&self) -> Option<Arc<ClusterSettings>> {
        self.current.read().clone()
    }

    pub(crate) fn is_revoked(&self, token: &str) -> bool {
        let current = self.current.read();
        let revoked = current.as_ref().map_or(&[][..], |it| &it.revoked);
        revoked.binary_search_by_key(&token, |it| &it.id).is_ok()
    }

    /// Returns a known past or current position of the catalogue of this replica's own cell.
    pub(crate) fn position(&self) -> Option<Position> {
        (*self.former_position.lock()).or(self.get().map(|it| it.position))
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

pub(super) fn adopt(state: &ReplicaState, mut settings: ClusterSettings) {
    settings.revoked.sort_by(|a, b| a.id.cmp(&b.id));
    state.set_cells(settings.cells.clone().map(Arc::new).as_ref());
    *state.demand.settings.current.write() = Some(Arc::new(settings));
    state.demand.work.notify_one();
}

pub(super) async fn poll_settings(state: &Arc<ReplicaState>) -> ! {
    let (config, settings) = (&state.config, &state.demand.settings);
    // Use a separate `Directory`: the node's own needs the cell's number, which is not known at first.
    let client = Directory::new(
        &config.cluster_secret,
        &state.environment.connector,
        config.via.clone(),
        &state.environment.budget,
    );
    let mut backoff = Backoff::new(BACKOFF_MIN, config.backoff_max);
    let mut stored = settings.get().map(|it| it.version.clone());
    let leader = || {
        (state.own.is_connected() || settings.get().is_none())
            .then(|| state.own.sources.current().url)
    };
    loop {
        let Some(url) = leader() else {
            sleep(LEADER_POLL_EVERY).await;
            continue;
        };
        client.seed(CellId::HOME, vec![url.clone()]);
        client.note_leader(CellId::HOME, url.clone());
        let path = match &stored {
            Some(version) => format!("{SETTINGS_PATH}?after={version}"),
            None => SETTINGS_PATH.to_owned(),
        };
        let replaced = async {
            while leader().as_ref() == Some(&url) {
                sleep(LEADER_POLL_EVERY).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = client.get(CellId::HOME, &path, Deadline::after(POLL_TIMEOUT)) => answer,
            () = replaced => continue,
        };
        let taken = match answer {
            Ok(_) if leader().is_none() => continue,
            Ok(new) => apply_and_store(state, new, &mut stored).await,
            Err(failure) => Err(failure.message),
        };
        let failure = taken.err().map(|reason| format!("{url}: {reason}"));
        let before = std::mem::replace(&mut *settings.failure.lock(), failure.clone());
        let Some(failure) = failure else {
            backoff.reset();
            continue;
        };
        if before.as_ref() != Some(&failure) {
            tracing::warn!(failure, "the cluster settings cannot be fetched");
        }
        sleep(backoff.pause()).await;
    }
}

/// Adopts and stores the leader's answer. `stored` is the version on disk.
async fn apply_and_store(
    state: &ReplicaState,
    new: ClusterSettings,
    stored: &mut Option<String>,
) -> Result<(), String> {
    let cluster = new.bookmark_key.cluster();
    if state.cluster().is_some_and(|ours| ours != cluster) {
        return Err(format!("it is of another cluster, {cluster}"));
    }
    if let Some(old) = state.demand.settings.get() {
        let [ours, theirs] =
            [&*old, &new].map(|it| it.cells.as_ref().map_or(CellId::HOME, |cells| cells.own));
        if ours != theirs {
            return Err(format!(
                "it is of cell {theirs}, and this replica follows cell {ours}: correct --upstream"
            ));
        }
        if old.version != new.version && !new.position.reached(&old.position) {
            return Err("its settings are older than those here".to_owned());
        }
    }
    state.demand.settings.age.set(Instant::now());
    if stored.as_ref() == Some(&new.version) {
        return Ok(());
    }
    let (directory, copy, version) = (
        state.config.directory.clone(),
        new.clone(),
        new.version.clone(),
    );
    let written = state
        .on_disk_thread(move || files::store_settings(&directory, &copy))
        .await;
    // Apply the settings even if the write failed, so that tokens are revoked on a full disk too.
    adopt(state, new);
    written.map_err(|error| format!("its settings cannot be stored: {error}"))?;
    *stored = Some(version);
    Ok(())
}
