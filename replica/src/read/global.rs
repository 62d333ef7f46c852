//! Turns a plain read of a `global` database into a read by bookmark, if the replica has a [lease](crate::lease).

use std::sync::Arc;

use tidemark_protocol::lease::Ticket;
use tidemark_protocol::sql::only_reads;
use tidemark_protocol::{Bookmark, Execute, Freshness, LocalId, OnMiss, Rules};

use crate::state::ReplicaState;

/// A longer text goes to the leader, because examining it would hold up a thread of the runtime.
const SQL_BYTES_MAX: usize = 128 << 10;

/// Returns a bookmark that includes every acknowledged write, or `None` if the leader must answer the request.
pub(crate) fn bookmark(state: &ReplicaState, request: &Execute) -> Option<Bookmark> {
    // A write must not register the database, or other writes would wait for a replica that reads nothing.
    let is_plain_read = request.freshness == Freshness::Any
        && request.on_miss == OnMiss::Forward
        && request.rules == Rules::Request
        && request
            .statements
            .iter()
            .all(|it| it.sql.len() <= SQL_BYTES_MAX && only_reads(&it.sql));
    if !is_plain_read {
        return None;
    }
    let (serving, environment) = (state.serving(request.database)?, &state.environment);
    let (database, lease) = (serving.copy.id(), &serving.copy.stream().lease);
    let new_ticket = || {
        let random = environment.random.bytes16();
        u64::from_le_bytes(std::array::from_fn(|at| random[at]))
    };
    let minimum = lease.minimum(database, environment.clock.monotonic_ms(), new_ticket)?;
    Some(Bookmark::issue_local(
        serving.catalogue.bookmark_key(),
        database,
        minimum,
    ))
}

/// Returns the ticket of a registered database.
pub(crate) fn ticket(state: &ReplicaState, database: LocalId) -> Option<Ticket> {
    let stream = Arc::clone(state.copy(database)?.stream());
    let (key, _) = state.key_and_region()?;
    Some(Ticket {
        number: stream.lease.ticket(database)?,
        on_answer: Box::new(move |bookmark: Bookmark| {
            let position = bookmark.verify_local(&key, database).ok();
            stream.lease.on_answer(database, position);
        }),
    })
}
