//! Counts the runs of live queries and of reads by GET in the gateway's statistics.

use std::slice;
use std::sync::Arc;

use tidemark_apps::Definition;
use tidemark_gateway::statistics::{Run, Statistics};
use tidemark_protocol::env::Clock;
use tidemark_watch::RunObserver;

pub(crate) fn count_runs(statistics: Arc<Statistics>, clock: Arc<dyn Clock>) -> RunObserver {
    // The node's own query for the definition of a named statement.
    let lookup = Definition::lookup("").sql;
    Box::new(move |ended| {
        if ended.statement.sql != lookup {
            let run = Run {
                text: &statistics.identify(slice::from_ref(ended.statement)),
                name: ended.precondition.and_then(Definition::name_in),
                tally: ended.tally,
                answer_bytes: ended.answer_bytes,
                failure: ended.failure,
            };
            statistics.count(ended.database, &run, clock.unix_ms());
        }
    })
}
