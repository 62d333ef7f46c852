//! Keeps the copies that may hold something that a restored cell lacks.
//!
//! A copy of an earlier epoch is given up only with proof: it is empty, it has the checksum of the state that the cell began
//! with, or the cell's [history confirms](crate::descent) that it led to that state. A lower sequence number is no proof.
//!
//! This happens before the replica takes anything from that cell, its term included:
//!
//! 1. The files of each such copy, and those of the catalogue, are copied to `data/set-aside.new/databases/` and synced.
//! 2. The folder gets its name in `data/set-aside/`, durably. It is laid out as a replica's data directory.
//! 3. Each of the originals gets the file `superseded`: it may be replaced by any state of the new cell.
//! 4. The [cluster file](crate::cluster_file) gets the new epoch.
//!
//! Until the last step is durable no original changes, and a crash or a failure makes the next connection begin again. At worst
//! there are two folders then. Only the operator removes one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidemark_engine::{Prepared, claimed_position};
use tidemark_host::{replace_file, sync_directory};
use tidemark_protocol::catalogue::{AncestryQuery, Fate};
use tidemark_protocol::{Catalogue, DatabaseId, Epoch, Position, Seq};
use tokio::sync::oneshot;

use crate::copy::Item;
use crate::core::Core;
use crate::descent::Witness;

const FOLDER: &str = "set-aside";
const UNFINISHED: &str = "set-aside.new";
const SUPERSEDED: &str = "superseded";

/// What a restored cell began with.
#[derive(Debug)]
pub(crate) struct Restore {
    /// The cell's catalogue.
    pub(crate) catalogue: Catalogue,
    /// Its epoch.
    pub(crate) epoch: Epoch,
}

/// What becomes of a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// The cell has all of it.
    Covered,
    /// Only the cell's history can tell.
    Open(AncestryQuery),
    /// Its files are copied.
    SetAside,
}

impl Restore {
    /// Judges a copy at this position. `None`: the copy is damaged.
    fn judge(&self, database: DatabaseId, position: Option<Position>) -> Outcome {
        let Some(position) = position else {
            return Outcome::SetAside;
        };
        if position.seq == Seq::ZERO || position.epoch >= self.epoch {
            return Outcome::Covered;
        }
        let is_listed = database == DatabaseId::CATALOGUE || self.catalogue.get(database).is_some();
        if !is_listed || self.catalogue.fate(database, position) != Fate::Kept {
            return Outcome::SetAside;
        }
        let question = self.catalogue.ancestry_query(database, position);
        question.map_or(Outcome::Covered, Outcome::Open)
    }
}

/// The order to copy the files of one database, if the restored cell may lack something of them.
#[derive(Debug)]
pub(crate) struct Order {
    /// `None`: copy them in any case.
    restore: Option<Arc<Restore>>,
    database: DatabaseId,
    from: PathBuf,
    to: PathBuf,
    /// Learns what became of them.
    done: oneshot::Sender<io::Result<Outcome>>,
}

impl Order {
    /// Carries it out on files at this position, which must not change meanwhile. Blocks.
    pub(crate) fn run(self, position: Option<Position>) {
        let restore = self.restore.as_ref();
        let outcome = restore.map_or(Outcome::SetAside, |it| it.judge(self.database, position));
        let done = match outcome {
            Outcome::SetAside => copy_files(&self.from, &self.to),
            Outcome::Covered | Outcome::Open(_) => Ok(()),
        };
        let _ = self.done.send(done.map(|()| outcome)); // the node may have stopped
    }
}

/// Sets aside what the restored cell may lack. No connection may feed the copies meanwhile.
pub(crate) async fn set_aside(
    core: &Arc<Core>,
    restore: Restore,
    witness: Witness<'_>,
) -> io::Result<()> {
    let restore = Arc::new(restore);
    let held = blocking(core, |core| {
        match fs::remove_dir_all(core.config.directory.join(UNFINISHED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => core.site.on_disk(),
        }
    });
    let copied = copy_unproved(core, held.await?, Some(&restore), witness).await?;
    let only_if_unproved = Some(&restore).filter(|_| copied.is_empty());
    let catalogue = vec![DatabaseId::CATALOGUE];
    let catalogue = copy_unproved(core, catalogue, only_if_unproved, witness).await?;
    let is_needed = !catalogue.is_empty();
    let (cluster, epoch) = (restore.catalogue.cluster(), restore.epoch);
    blocking(core, move |core| {
        if is_needed {
            let folder = publish(&core.config.directory, epoch)?;
            tracing::warn!(
                folder = %folder.display(),
                databases = copied.len(),
                "the cluster was restored, and this replica has writes that it may lack: they are set aside. \
                 `tidemark recover` takes the folder as a source (docs/run/recovery.md); remove it when it is not needed"
            );
        }
        for database in copied {
            replace_file(&core.site.directory_of(database).join(SUPERSEDED), b"")?;
        }
        core.cluster_file.save(cluster, epoch)
    })
    .await
}

/// Copies the files of those databases that the cell is not proved to build on, and returns these. Without `restore`, copies all.
async fn copy_unproved(
    core: &Arc<Core>,
    databases: Vec<DatabaseId>,
    restore: Option<&Arc<Restore>>,
    witness: Witness<'_>,
) -> io::Result<Vec<DatabaseId>> {
    let (mut copied, mut questions) = (Vec::new(), Vec::new());
    for database in databases {
        match copy(core, database, restore).await? {
            Outcome::Covered => {}
            Outcome::Open(question) => questions.push(question),
            Outcome::SetAside => copied.push(database),
        }
    }
    let confirmed = witness.confirms(core, &questions).await;
    for AncestryQuery { database, .. } in questions {
        if !confirmed.contains(&database) {
            copy(core, database, None).await?;
            copied.push(database);
        }
    }
    Ok(copied)
}

/// Has the applier of a database judge its files, and copy them if need be, between two of its steps.
async fn copy(
    core: &Arc<Core>,
    database: DatabaseId,
    restore: Option<&Arc<Restore>>,
) -> io::Result<Outcome> {
    let (done, copied) = oneshot::channel();
    let databases = core.config.directory.join(UNFINISHED).join("databases");
    let order = Order {
        restore: restore.cloned(),
        database,
        from: core.site.directory_of(database),
        to: databases.join(database.to_string()),
        done,
    };
    match core.copy(database) {
        Some(copy) => copy.feed(Item::SetAside(Box::new(order))),
        // The catalogue here is damaged, so nobody has these files open.
        None => core.site.threads.run(Box::new(move || {
            let position = claimed_position(&order.from, database);
            order.run(position);
        })),
    }
    let closed = || io::Error::other(format!("database {database} was closed meanwhile"));
    copied.await.map_err(|_| closed())?
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let is_content = entry.path() != Prepared::path_in(from) && entry.file_name() != SUPERSEDED;
        if is_content && entry.file_type()?.is_file() {
            let copy = to.join(entry.file_name());
            fs::copy(entry.path(), &copy)?;
            File::open(copy)?.sync_all()?;
        }
    }
    sync_directory(to)
}

/// Gives the complete folder a name that no other has.
fn publish(directory: &Path, epoch: Epoch) -> io::Result<PathBuf> {
    let (unfinished, all) = (directory.join(UNFINISHED), directory.join(FOLDER));
    sync_directory(&unfinished.join("databases"))?;
    sync_directory(&unfinished)?;
    fs::create_dir_all(&all)?;
    let mut folder = all.join(format!("before-epoch-{epoch}"));
    let mut number = 1;
    while folder.try_exists()? {
        number += 1;
        folder = all.join(format!("before-epoch-{epoch}-{number}"));
    }
    fs::rename(unfinished, &folder)?;
    sync_directory(&all)?;
    sync_directory(directory)?;
    Ok(folder)
}

async fn blocking<T: Send + 'static>(
    core: &Arc<Core>,
    job: impl FnOnce(&Core) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let shared = Arc::clone(core);
    core.on_disk_thread(move || job(&shared)).await
}

/// Counts the folders that were set aside in a replica's data directory.
pub(crate) fn count(directory: &Path) -> usize {
    fs::read_dir(directory.join(FOLDER)).map_or(0, Iterator::count)
}

/// Whether the copy in this directory was set aside and is not replaced yet.
pub(crate) fn is_superseded(directory: &Path) -> bool {
    directory.join(SUPERSEDED).exists()
}

/// Notes that the copy in this directory has a state of its source again.
pub(crate) fn replaced(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(SUPERSEDED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_directory(directory)),
    }
}
