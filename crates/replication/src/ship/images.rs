//! The database images being sent to one replica. They are sent round-robin, so a large one does not block a small one.

use std::collections::{HashMap, VecDeque};
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidemark_protocol::{LocalId, PageNo, Position, Term, with_causes};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{ImageError, ImageSender, Shipper};
use crate::feed::After;
use crate::stream::SourceMessage;

/// The most images sent concurrently. A replica never requests more.
const IMAGES_MAX: usize = 32;
/// The capacity of each image's queue of outgoing messages.
const QUEUE_CAPACITY: usize = 4;
/// Sending a larger transaction may outlast the connection, so a reconnecting replica gets a resumable image instead.
const LARGE_TRANSACTION_BYTES: usize = 4 << 20;
/// The timeout and poll interval of the wait for committed transactions to be applied before an image is read.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
const APPLY_POLL_EVERY: Duration = Duration::from_millis(5);
/// How often a transfer that is blocked on the connection checks whether the files are about to be deleted or replaced.
const LEAVING_POLL_EVERY: Duration = Duration::from_millis(250);

pub(super) struct Images {
    shipper: Arc<Shipper>,
    term: Term,
    /// Whether the replica accepts pages before `ImageBegin`, which makes a transfer resumable.
    resumes: bool,
    /// The page hashes that the replica has sent so far.
    hashes: HashMap<LocalId, Vec<u64>>,
    waiting: VecDeque<(LocalId, Vec<u64>)>,
    /// The transfers in progress, in round-robin order.
    running: VecDeque<Transfer>,
}

struct Transfer {
    database: LocalId,
    messages: mpsc::Receiver<SourceMessage>,
    position: Option<Position>,
}

/// The next event of an image transfer.
pub(super) enum ImageEvent {
    Message(SourceMessage),
    End(LocalId, Position),
    Failed(LocalId),
}

/// A replica sent its hashes out of order.
#[derive(Debug, thiserror::Error)]
#[error("page hashes of database {database} start at page {first}, expected {expected}")]
pub(crate) struct HashesError {
    database: LocalId,
    first: PageNo,
    expected: u64,
}

impl Images {
    pub(super) fn new(shipper: Arc<Shipper>, term: Term, resumes: bool) -> Self {
        Self {
            shipper,
            term,
            resumes,
            hashes: HashMap::new(),
            waiting: VecDeque::new(),
            running: VecDeque::new(),
        }
    }

    /// Whether a reconnecting replica should get an image because its next transaction is large. After a disconnect, a transaction is
    /// resent from its start and may never get through, whereas an image transfer resumes.
    pub(super) fn prefers_image(&self, database: LocalId, position: Position) -> bool {
        let After::Transactions(next) = self.shipper.feed.after(database, position, 0) else {
            return false;
        };
        let hashes_bytes = next[0].header().pages_after as usize * size_of::<u64>();
        self.resumes && next[0].encoded().len() > LARGE_TRANSACTION_BYTES.max(hashes_bytes)
    }

    /// Prepares to receive the replica's page hashes of a database, and cancels any earlier image of that database.
    pub(super) fn expect(&mut self, database: LocalId) {
        self.cancel(database);
        self.hashes.insert(database, Vec::new());
    }

    /// Cancels the image of a database. `next` returns no more events for it.
    pub(super) fn cancel(&mut self, database: LocalId) {
        self.hashes.remove(&database);
        self.waiting.retain(|(waiting, _)| *waiting != database);
        self.running.retain(|image| image.database != database);
    }

    /// Adds the replica's page hashes, if they were requested. The last batch starts the image transfer.
    pub(super) fn add_hashes(
        &mut self,
        database: LocalId,
        first: PageNo,
        last: bool,
        hashes: Vec<u64>,
    ) -> Result<(), HashesError> {
        let Some(known) = self.hashes.get_mut(&database) else {
            return Ok(());
        };
        let expected = known.len() as u64 + 1;
        if u64::from(first.0) != expected {
            return Err(HashesError {
                database,
                first,
                expected,
            });
        }
        known.extend(hashes);
        if last {
            self.waiting.extend(self.hashes.remove_entry(&database));
        }
        Ok(())
    }

    /// Waits for the next event of any image transfer. Cancel-safe.
    pub(super) async fn next(&mut self) -> ImageEvent {
        self.start_waiting();
        let ready = poll_fn(|context| {
            let images = self.running.iter_mut().enumerate();
            let mut polled =
                images.map(|(at, image)| image.messages.poll_recv(context).map(|it| (at, it)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (at, message) = ready.await;
        let mut image = self.running.remove(at).expect("it was just polled");
        let Some(message) = message else {
            return ImageEvent::Failed(image.database);
        };
        if let SourceMessage::ImageBegin { position, .. } = message {
            image.position = Some(position);
        } else if let SourceMessage::ImageEnd { database } = message {
            return ImageEvent::End(database, image.position.expect("it has begun"));
        }
        self.running.push_back(image);
        ImageEvent::Message(message)
    }

    fn start_waiting(&mut self) {
        while self.running.len() < IMAGES_MAX
            && let Some((database, hashes)) = self.waiting.pop_front()
        {
            let (to, messages) = mpsc::channel(QUEUE_CAPACITY);
            self.running.push_back(Transfer {
                database,
                messages,
                position: None,
            });
            self.shipper.metrics.images.inc();
            let sender = ImageSender::new(self.term, hashes, self.resumes);
            tokio::spawn(produce_image(
                Arc::clone(&self.shipper),
                database,
                sender,
                to,
            ));
        }
    }
}

/// Produces the messages of one image. On any failure the channel closes without an `ImageEnd`.
async fn produce_image(
    shipper: Arc<Shipper>,
    database: LocalId,
    sender: ImageSender,
    to: mpsc::Sender<SourceMessage>,
) {
    let Some(open) = shipper.source.open(database).await else {
        return;
    };
    let is_wanted = || !open.is_leaving() && !to.is_closed();
    // Wait until all commits are applied: the feed may not continue from an older state, and the replica may be ahead of it.
    let committed = shipper.feed.newest(database);
    let applied = async {
        let positions = || open.database().position().zip(committed);
        while is_wanted()
            && !open.is_damaged()
            && positions().is_some_and(|(at, committed)| !at.reached(&committed))
        {
            sleep(APPLY_POLL_EVERY).await;
        }
    };
    // The error `None` means that the transfer was cancelled.
    let copy = || ready(is_wanted().then(|| Arc::clone(open.database())).ok_or(None));
    let sink = |messages: Vec<_>| async {
        for message in messages {
            let permit = loop {
                match timeout(LEAVING_POLL_EVERY, to.reserve()).await {
                    Ok(Ok(permit)) => break permit,
                    Err(_elapsed) if is_wanted() => {}
                    Ok(Err(_)) | Err(_) => return Err(None),
                }
            };
            permit.send(message);
        }
        Ok(())
    };
    if timeout(APPLY_TIMEOUT, applied).await.is_ok()
        && let Err(Some(error)) = sender
            .send::<Option<ImageError>, _, _>(&*shipper.threads, copy, sink)
            .await
        && !matches!(error, ImageError::Stopped)
    {
        tracing::error!(%database, error = with_causes(&error), "cannot read a state to send");
    }
}
