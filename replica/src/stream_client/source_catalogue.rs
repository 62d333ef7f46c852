//! Fetches a source's catalogue into a scratch folder and reads it, without touching any copy.
//!
//! The fetch uses only messages that every release supports. The same connection is then used for replication.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::SinkExt;
use tidemark_catalogue::{Catalogue, CatalogueReader, CatalogueReading};
use tidemark_engine::{Database, Opened, Options, Rebuild};
use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, PageNo, Position};
use tidemark_replication::stream::{Pages, ReplicaMessage, SourceMessage};
use tidemark_replication::{read_catalogue, read_whole_catalogue};
use tokio_tungstenite::tungstenite::Message;

use super::decoder::Decoder;
use super::error::{ConnectionError, within};
use super::{Socket, receive};
use crate::state::ReplicaState;

/// The scratch folder in the data directory. It is emptied at every start.
pub(crate) const SCRATCH: &str = "probe";
/// The timeout for fetching the catalogue, and again for reading it.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);
/// Pages of the largest catalogue that is fetched, 256 MiB: they are held in memory.
const PAGES_MAX: u32 = 1 << 16;
const CATALOGUE: LocalId = LocalId::CATALOGUE;

/// A source's catalogue, fetched to decide whether the source may be followed.
pub(super) struct SourceCatalogue {
    pub(super) catalogue: Catalogue,
    pub(super) position: Position,
    /// The catalogue's changes since the local catalogue's change number, if both catalogues number their changes.
    pub(super) changes: Option<CatalogueReading>,
    /// Whether the source can continue, from the local position, the database whose state an earlier source lacked.
    pub(super) continues: bool,
}

struct CatalogueImage {
    position: Position,
    page_count: u32,
    pages: Vec<Pages>,
    continues: bool,
}

pub(super) async fn fetch_catalogue(
    state: &Arc<ReplicaState>,
    socket: &mut Socket,
    decoder: &mut Decoder,
    since: Option<u64>,
    disputed: Option<(LocalId, Position)>,
) -> Result<SourceCatalogue, ConnectionError> {
    static FETCHES: AtomicU64 = AtomicU64::new(0);

    let fetching = fetch(state, socket, decoder, disputed);
    let fetched = within(FETCH_TIMEOUT, "fetching the catalogue", fetching).await??;
    let number = FETCHES.fetch_add(1, Ordering::Relaxed).to_string();
    let directory: DiskPath = state.config.directory.join(SCRATCH).join(number);
    let options = state.resources.options.clone();
    let read = state.on_disk_thread(move || {
        directory.create_dir_all()?;
        let read = read(&directory, &options, &fetched, since);
        directory.remove_dir_all()?;
        read.map_err(io::Error::other)
    });
    read.await.map_err(ConnectionError::Catalogue)
}

async fn fetch(
    state: &ReplicaState,
    socket: &mut Socket,
    decoder: &mut Decoder,
    disputed: Option<(LocalId, Position)>,
) -> Result<CatalogueImage, ConnectionError> {
    // The source answers in order. So if it needs hashes for the disputed database, it asks before the catalogue's image ends.
    let disputed = disputed.map(|(database, position)| (database, Some(position)));
    let asked = || disputed.into_iter().chain([(CATALOGUE, None)]);
    for (database, position) in asked() {
        send(socket, ReplicaMessage::Follow { database, position }).await?;
    }
    let (mut begun, mut all, mut count, mut continues) = (None, Vec::new(), 0, true);
    let (position, page_count) = loop {
        let wait = FETCH_TIMEOUT / 8;
        let doing = "the next message";
        let message = within(wait, doing, receive(socket)).await??;
        match decoder
            .decompress(message, &*state.resources.threads)
            .await?
        {
            SourceMessage::NeedHashes { database } if database == CATALOGUE => {
                let none = ReplicaMessage::Hashes {
                    database,
                    first: PageNo(1),
                    last: true,
                    hashes: Vec::new(),
                };
                send(socket, none).await?;
            }
            SourceMessage::Dropped { database } | SourceMessage::NotYet { database }
                if database == CATALOGUE =>
            {
                return Err(protocol_error("it does not send its catalogue"));
            }
            SourceMessage::NeedHashes { .. }
            | SourceMessage::Dropped { .. }
            | SourceMessage::NotYet { .. } => continues = false,
            SourceMessage::ImageBegin {
                position,
                page_count,
                ..
            } => begun = Some((position, page_count)),
            SourceMessage::Pages { pages, .. } => {
                count += pages.iter().count();
                if count > PAGES_MAX as usize {
                    return Err(protocol_error("its catalogue is larger than 256 MiB"));
                }
                all.push(pages);
            }
            SourceMessage::ImageEnd { .. } => {
                let begun = begun.filter(|(_, page_count)| (1..=PAGES_MAX).contains(page_count));
                break begun
                    .ok_or_else(|| protocol_error("the image of its catalogue has no size"))?;
            }
            SourceMessage::Heartbeat { stamp, .. } => {
                send(socket, ReplicaMessage::Echo { stamp }).await?;
            }
            SourceMessage::Voters { voters } => decoder.voters = Some(voters),
            SourceMessage::Transaction { .. }
            | SourceMessage::Current { .. }
            | SourceMessage::Revoked { .. }
            | SourceMessage::Restricted { .. } => {}
            SourceMessage::Welcome { .. } | SourceMessage::Packed { .. } => {
                return Err(protocol_error("a message came out of turn"));
            }
        }
    };
    for (database, _) in asked() {
        send(socket, ReplicaMessage::Unfollow { database }).await?;
    }
    Ok(CatalogueImage {
        position,
        page_count,
        pages: all,
        continues,
    })
}

async fn send(socket: &mut Socket, message: ReplicaMessage) -> Result<(), ConnectionError> {
    Ok(socket.send(Message::Binary(message.encode())).await?)
}

fn protocol_error(problem: &str) -> ConnectionError {
    ConnectionError::Protocol(problem.to_owned())
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Builds the file, which must give the checksum of its position, and reads it.
fn read(
    directory: &DiskPath,
    options: &Options,
    fetched: &CatalogueImage,
    since: Option<u64>,
) -> Result<SourceCatalogue, AnyError> {
    let mut file = Rebuild::begin(directory, CATALOGUE, fetched.position, fetched.page_count)?;
    // Pages sent before `ImageBegin` may be of a larger state, so skip those beyond the final size.
    let pages = fetched.pages.iter().flat_map(Pages::iter);
    for (page, image) in pages.filter(|(page, _)| page.0 <= fetched.page_count) {
        file.write(page, image)?;
    }
    file.install()?;
    let Opened { database, owner } = Database::open(directory, CATALOGUE, options)?;
    let changes = |since| read_catalogue(&database, CatalogueReader::since(since));
    let probed = read_whole_catalogue(&database).and_then(|(_, catalogue)| {
        let since = since.filter(|_| catalogue.changes().is_some());
        Ok(SourceCatalogue {
            catalogue,
            position: fetched.position,
            changes: since.map(changes).transpose()?.map(|(_, read)| read),
            continues: fetched.continues,
        })
    });
    drop(database);
    owner.close();
    Ok(probed?)
}
