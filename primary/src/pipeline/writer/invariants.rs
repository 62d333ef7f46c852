//! The invariants that hold between any two jobs of a writer.
//!
//! ```text
//! applied < first in flight <= ... <= last in flight <= tip <= highest proposed
//! ```
//!
//! - Every request whose state is applied has been answered.
//! - An answer waits for the commit of the state that it names.
//! - Answers leave in the order of their states, so no later answer takes back an earlier one.
//! - The tip's sequence number was given to a proposal. A number is used once, regardless of who leads next.
//!
//! The first and last request in flight are checked after each write and each apply. Those between them are checked only in debug builds.

use super::Writer;

impl Writer {
    /// Shuts the node down if an invariant is broken, because its next answers could be wrong. A restart recovers from the files.
    pub(super) fn check(&self) {
        if let Some(reason) = self.violation() {
            let database = self.database.id();
            self.context.fail(format!("database {database}: {reason}"));
        }
        if cfg!(debug_assertions) {
            for entry in &self.in_flight {
                let named = entry.answer.as_ref().map_or(entry.up_to, |it| it.position);
                assert_eq!(named, entry.up_to, "an answer waits for another state");
            }
            let later = self.in_flight.iter().skip(1);
            for (one, next) in self.in_flight.iter().zip(later) {
                assert!(one.up_to.seq <= next.up_to.seq, "{one:?} before {next:?}");
            }
        }
    }

    fn violation(&self) -> Option<String> {
        // There is nothing to check at an unknown position, because such a copy answers no requests.
        let (acknowledged, tip) = (self.owner.position()?, self.owner.tip()?);
        let first = self.in_flight.front().map(|entry| entry.up_to);
        if let Some(first) = first.filter(|first| acknowledged.reached(first)) {
            return Some(format!(
                "{acknowledged} is acknowledged, and the answer of {first} waits for it"
            ));
        }
        let last = self.in_flight.back().map(|entry| entry.up_to);
        if let Some(last) = last.filter(|last| last.seq > tip.seq) {
            return Some(format!("{last} is in flight, and the tip is {tip}"));
        }
        let proposed = self.proposed.get();
        let is_new = tip != acknowledged;
        (is_new && tip.seq > proposed)
            .then(|| format!("the tip is {tip}, and {proposed} the highest number proposed"))
    }
}
