//! Opens a change stream, and resolves its starting position.

use std::collections::VecDeque;
use std::sync::Arc;

use tidemark_host::budget::Holder;
use tidemark_protocol::changes::{ChangesRequest, Cursor, Forward, Inside, Since};
use tidemark_protocol::{
    Bookmark, DatabaseId, Failure, FailureKind, Freshness, OnMiss, Position, ReadContract,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{Consumer, forward_or_fail};
use crate::changes::buffer::Buffer;
use crate::changes::catch_up::CatchUp;
use crate::changes::context::{Context, CurrentView, Stop, interrupted, unavailable, unreadable};
use crate::changes::decoder::Decoders;
use crate::changes::entry::Header;
use crate::changes::selection::{Selection, lost};
use crate::copies::{Admission, Contract};

const FORWARD: Stop = Stop::Forward(Forward { until: None });

impl Consumer {
    pub(in crate::changes) async fn open(
        context: &Arc<Context>,
        database: DatabaseId,
        request: ChangesRequest,
    ) -> Result<Self, Stop> {
        // Send the first heartbeat early, but only after a wait for a permit would have timed out.
        let config = &context.config;
        let heartbeat_at = Instant::now() + config.heartbeat.min(config.wait_max * 5 / 4);
        let stop = |failure| forward_or_fail(context, database, failure, None);
        let copy = context.copies.find(database).ok_or(FORWARD)?;
        let selection = Arc::new(Selection {
            database,
            name: context.copies.name_of(database).ok_or(FORWARD)?,
            key: copy.key,
            request,
            part_bytes: config.part_bytes,
        });
        let ChangesRequest {
            since,
            until,
            format,
            ..
        } = selection.request;
        if let Some(until) = until {
            await_bookmark(context, &selection, until).await?;
        }
        let named = match since {
            Since::Now => None,
            Since::Snapshot => until.map(|until| before_snapshot(&selection, until.claimed())),
            Since::Cursor(cursor) => {
                await_bookmark(context, &selection, cursor.bookmark).await?;
                Some(cursor)
            }
            Since::Moment(moment) => {
                let past = context.past.as_ref().filter(|past| past.leads());
                let position = past.ok_or(FORWARD)?.resolve(database, moment).await;
                Some(selection.bookmark(position.map_err(stop)?).into())
            }
        };
        if named.is_none() && copy.may_lack_content() {
            return Err(FORWARD);
        }
        let at = named.map(|cursor| cursor.bookmark.claimed());
        let at = at
            .or(copy.position)
            .ok_or_else(|| stop(unreadable(database)))?;
        // Subscribe to the decoder before taking a snapshot, so that it buffers the changes after the snapshot.
        let mut buffer = Decoders::subscribe(context, database, &copy, format);
        let head = await_decoder(context, &mut buffer, at)
            .await
            .map_err(stop)?;
        let cursor = named.unwrap_or_else(|| selection.bookmark(head).into());
        check_order(cursor, until)?;
        let mut consumer = Self {
            context: Arc::clone(context),
            selection,
            buffer,
            cursor,
            reading: None,
            fetched: VecDeque::new(),
            catch_up: None,
            must_send_start: cursor.inside.is_none() && since != Since::Snapshot,
            sent_stale: false,
            heartbeat_at,
            permit_wait: config.wait_max,
            _counted: context.metrics.consumers.reserve_anyway(Holder::NODE, 1),
        };
        let may_be_present = match named {
            Some(cursor) => cursor.is_in_snapshot() && at == head,
            None => since == Since::Snapshot,
        };
        if may_be_present {
            consumer.start_current_snapshot().await.map_err(stop)?;
        }
        Ok(consumer)
    }

    /// Starts a snapshot from the local copy. A cursor inside a snapshot of an older state is left to use the history.
    async fn start_current_snapshot(&mut self) -> Result<(), Failure> {
        let (context, selection, cursor) = (&self.context, &self.selection, &mut self.cursor);
        let permit = context.snapshots.take(context.config.wait_max).await?;
        let copy = context.open(selection.database).await?;
        let present = context.run(|_| CurrentView::of(copy)).await?;
        if !cursor.is_in_snapshot() {
            *cursor = before_snapshot(selection, present.view.position());
        }
        if cursor.bookmark.claimed() == present.view.position() {
            self.catch_up = Some(CatchUp::spawn(context, selection, |task| {
                task.send_current_snapshot(present, permit)
            }));
        }
        Ok(())
    }
}

fn before_snapshot(selection: &Selection, at: Position) -> Cursor {
    selection.inside(&Header::between(at, at), 0, Inside::check_of(at))
}

/// Verifies a bookmark, and waits for the local copy to reach it. The checksum of an older position is not compared.
async fn await_bookmark(
    context: &Context,
    selection: &Selection,
    bookmark: Bookmark,
) -> Result<(), Stop> {
    bookmark
        .verify(&selection.key, selection.database)
        .map_err(|error| Failure::new(FailureKind::BadBookmark, error.to_string()))?;
    let contract = Contract {
        read: ReadContract::Bookmark(bookmark),
        freshness: Freshness::Any,
        on_miss: OnMiss::Forward,
        deadline: context.config.wait_max,
    };
    let failure = match context.copies.admit(selection.database, contract).await {
        Ok(Admission::At(..)) => return Ok(()),
        Ok(Admission::Forward(_)) => return Err(FORWARD),
        Err(failure) if failure.kind == FailureKind::LostBookmark => lost(bookmark.into()),
        Err(failure) => failure,
    };
    Err(forward_or_fail(context, selection.database, failure, None))
}

/// Waits until the decoder has reached `at`, which the local copy has applied. Returns the decoder's position.
async fn await_decoder(
    context: &Context,
    buffer: &mut watch::Receiver<Buffer>,
    at: Position,
) -> Result<Position, Failure> {
    let outcome = |buffer: &Buffer| {
        let head = buffer.head.filter(|head| head.reached(&at));
        buffer.ended.clone().map(Err).or(head.map(Ok))
    };
    let waiting = buffer.wait_for(|buffer| outcome(buffer).is_some());
    match timeout(context.config.wait_max, waiting).await {
        Ok(Ok(buffer)) => outcome(&buffer).expect("it was waited for"),
        Ok(Err(_)) => Err(interrupted()),
        Err(_) => Err(unavailable(format!(
            "this node is still reading the tables up to position {at}: try again"
        ))),
    }
}

fn check_order(cursor: Cursor, until: Option<Bookmark>) -> Result<(), Failure> {
    let Some(until) = until else {
        return Ok(());
    };
    let (from, to) = (cursor.bookmark.claimed(), until.claimed());
    let is_in_transaction = cursor.inside.is_some() && !cursor.is_in_snapshot();
    if from.age(&to).is_gt() || (from == to && is_in_transaction) {
        let text = format!(
            "the stream begins at {cursor}, which is after until={until}: give an earlier since"
        );
        return Err(Failure::bad_request(text));
    }
    if from.reached(&to) && from != to {
        return Err(lost(cursor));
    }
    Ok(())
}
