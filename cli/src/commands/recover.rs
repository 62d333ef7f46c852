//! `tidemark recover`: finds the newest state of every database in whatever is left of a cluster, and makes a cell of these.
//! `tidemark restore` runs on the same code.
//!
//! 1. [`source`] opens the directories of voters and replicas, folders of histories, and backups. It only reads them.
//! 2. [`surviving_copies`] tells clusters apart by their catalogues, and merges the logs of the voters. [`cells`] leaves out
//!    what belongs to other cells.
//! 3. For each database, [`evidence`] lists what the sources have: whole states, the transactions between states, and positions
//!    that are only mentioned.
//! 4. [`rebuild`] begins at a whole state and applies transactions from any source. Each state must give the checksum of its position.
//! 5. [`losses`] compares the result with the newest position that is mentioned, and judges damage that may hide a later one.
//!    [`forks`] finds sources that contradict each other, and [`uncatalogued`] databases that the catalogue lacks. [`ends`] says up
//!    to which time the sources would reveal a missing piece.
//! 6. [`new_cell`] prints the result, and fills the data directory of a new node.

mod cells;
mod ends;
mod evidence;
mod forks;
mod losses;
mod new_cell;
mod rebuild;
mod source;
mod surviving_copies;
mod uncatalogued;
mod workspace;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use tidemark_protocol::ClusterId;
use tidemark_protocol::placement::CellId;

pub(crate) use self::evidence::Goal;
pub(crate) use self::new_cell::{Abandoned, Recovery, make_cell};
pub(crate) use self::surviving_copies::{Found, Remains};
use tidemark_server::config::JurisdictionStore;

use self::source::Source;
use self::workspace::Workspace;

/// What is left, and where the new cell begins.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// What is left: data directories of voters and replicas, folders of histories, and copies such as s3://BUCKET/PREFIX or
    /// file:///FOLDER. None of them is changed
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Empty data directory for the first voter of the new cell. Made if it is not there [default: only report]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

/// The flags that `recover` and `restore` share.
#[derive(clap::Args, Debug)]
pub(crate) struct Options {
    /// Continue with the newest states that can be proved, although later writes are missing or may be
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// Make a cell that can run beside the living cluster: it is a cluster of its own, has no backup, and can never rejoin
    #[arg(long, requires = "data")]
    pub(crate) rehearsal: bool,
    /// Use only the sources of this cluster, if they are of several
    #[arg(long, value_name = "ID")]
    cluster_id: Option<ClusterId>,
    /// Use only what the sources have of this cell, if they are of several
    #[arg(long, value_name = "NUMBER")]
    cell: Option<CellId>,
    /// Leave out the sources of cells that began after this epoch, and give up their writes. This undoes an earlier restore
    #[arg(long, value_name = "NUMBER")]
    epoch: Option<u32>,
    /// Where the copy of a jurisdiction's databases is, as in the node's configuration, such as eu=s3://BUCKET/PREFIX (repeat it,
    /// or separate by commas)
    #[arg(
        long,
        env = "TIDEMARK_ARCHIVE_JURISDICTION",
        value_name = "NAME=URL",
        value_delimiter = ','
    )]
    archive_jurisdiction: Vec<JurisdictionStore>,
    /// File of the keys that encrypt the copy, as in the node's --archive-key
    #[arg(long, env = "TIDEMARK_ARCHIVE_KEY", value_name = "FILE")]
    archive_key: Option<PathBuf>,
    /// File with authorities in PEM that the store's certificate may be from, beside those of the system and of AWS_CA_BUNDLE
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || recover(&args))
        .await
        .context("recovering")?
}

fn recover(args: &Args) -> anyhow::Result<()> {
    let recovery = Recovery {
        given: &args.sources,
        options: &args.options,
        goal: Goal::Newest,
        abandoned: Abandoned::IsLoss,
    };
    let Some(data) = &args.data else {
        return new_cell::report(recovery);
    };
    let target = std::path::absolute(data).context("find the current directory")?;
    let above = target.ancestors().find_map(|path| path.canonicalize().ok());
    for source in &args.sources {
        let folder = source::local_folder(source).and_then(|path| path.canonicalize().ok());
        let is_inside = above.as_ref().zip(folder);
        ensure!(
            !is_inside.is_some_and(|(above, folder)| above.starts_with(folder)),
            "'{}' lies within the source '{}': choose a directory outside of all sources",
            data.display(),
            source.display()
        );
    }
    make_cell(recovery, data)
}
