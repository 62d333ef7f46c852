//! Streams of changed rows.
//!
//! ```text
//! owner ──> inbox ──> decoder ──> buffer ──> consumer ──> gateway
//!           history or view ──> catch-up ──────┘
//! ```
//!
//! A database has one *decoder* for each format that is in use. It turns each transaction into an *entry* of encoded changes, and
//! puts that into a *buffer* which all consumers share. A *consumer* is one client's cursor. If the buffer lacks its next entry, a
//! *catch-up* task builds that entry from the history, with the same code. It also builds snapshots and net changes. A replay of all
//! tables also fills the buffer, because after a restart or a *jump* (the local copy skipped transactions) all consumers lack the
//! same entries.
//!
//! - **No gaps, no duplicates.** A consumer takes only an entry that starts at the consumer's position, checksum included. An entry
//!   depends on its two states alone, so an offset into it is valid on every node.
//! - **A slow consumer blocks nothing.** The owner connection never waits for the decoder, and the decoder never for a consumer.
//!   Whatever does not fit is dropped, which leaves a gap in the buffer. A jump of the copy leaves one too.
//! - **No SQLite snapshot is held while a consumer reads.** Large entries and snapshots are written to a file first. That file has no
//!   name, so a crash leaves nothing behind.
//! - **What this node cannot serve is forwarded.** Only the leader rejects a cursor as too old.

mod buffer;
mod catch_up;
mod config;
mod consumer;
mod context;
mod decoder;
mod encoder;
mod entry;
mod inbox;
mod layouts;
mod long_rows;
mod metrics;
mod pages;
pub mod past;
mod row_counts;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use prometheus_client::registry::Registry;
use tidemark_host::Threads;
use tidemark_host::budget::Budget;
use tidemark_protocol::changes::{ChangeSource, ChangeStream, ChangesRequest, Item, OpenOutcome};
use tidemark_protocol::env::Clock;
use tidemark_protocol::history_search::CountedTables;
use tidemark_protocol::{DatabaseId, Failure, Position};

pub use self::config::ChangesConfig;
use self::consumer::Consumer;
use self::context::{Context, Stop};
use self::past::Past;
use crate::Copies;

/// The change streams of one node. Dropping this value ends them.
#[derive(Debug)]
pub struct Changes {
    context: Arc<Context>,
}

impl Changes {
    /// `past` gives access to the history, and is `None` on a replica. Nothing runs until the first stream opens.
    pub fn new(
        copies: Arc<dyn Copies>,
        past: Option<Arc<dyn Past>>,
        budget: &Budget,
        config: ChangesConfig,
        threads: Arc<dyn Threads>,
        clock: Arc<dyn Clock>,
        registry: &mut Registry,
    ) -> Self {
        let context = Arc::new(Context::new(copies, past, budget, config, threads, clock));
        context.metrics.register(registry);
        Self { context }
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.context.decoders.stop();
    }
}

#[async_trait]
impl ChangeSource for Changes {
    async fn open(
        &self,
        database: DatabaseId,
        request: ChangesRequest,
    ) -> Result<OpenOutcome, Failure> {
        request.validate()?;
        // Fetch the first item now, so that a cursor that cannot be served fails before the HTTP status is sent.
        let opened = async {
            let mut consumer = Consumer::open(&self.context, database, request).await?;
            Ok((consumer.next().await?, consumer))
        };
        match opened.await {
            Ok((first, consumer)) => {
                Ok(OpenOutcome::Stream(Box::new(Stream::new(first, consumer))))
            }
            Err(Stop::Forward(forward)) => Ok(OpenOutcome::Forward(forward)),
            Err(Stop::Failed(failure)) => Err(failure),
        }
    }

    async fn count_rows(
        &self,
        database: DatabaseId,
        states: (Position, Position),
        table: Option<String>,
    ) -> Result<HashMap<Position, CountedTables>, Failure> {
        row_counts::count(&self.context, database, states, table).await
    }
}

/// Wraps a consumer and keeps its pending future, which makes [`ChangeStream::next`] cancel-safe.
#[derive(derive_more::Debug)]
#[debug("Stream")]
struct Stream(BoxStream<'static, Result<Item, Failure>>);

impl Stream {
    fn new(first: Item, consumer: Consumer) -> Self {
        let rest = stream::unfold(Some(Box::new(consumer)), |consumer| async {
            let mut consumer = consumer?;
            Some(match consumer.next().await {
                Ok(item) => (Ok(item), Some(consumer)),
                Err(Stop::Forward(forward)) => (Ok(Item::Forward(forward)), None),
                Err(Stop::Failed(failure)) => (Err(failure), None),
            })
        });
        Self(stream::iter([Ok(first)]).chain(rest.fuse()).boxed())
    }
}

#[async_trait]
impl ChangeStream for Stream {
    async fn next(&mut self) -> Result<Item, Failure> {
        let ended = || Err(Failure::internal("the stream has ended"));
        self.0.next().await.unwrap_or_else(ended)
    }
}
