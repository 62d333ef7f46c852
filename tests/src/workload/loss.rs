//! Checks a cluster that lost all its nodes and was restored: only the end of the history may be missing.

use std::time::Duration;

use super::{DATABASE, Table, Workload, assert_sound, entries, one_node};
use crate::history::{Moment, Outcome};
use crate::node::Node;

/// Writes that are sent once more to the restored node.
const REPEATED: usize = 20;

impl Workload {
    /// Stops the clients. Panics if `restored` contradicts their history, lacks a write acknowledged before `kept`, or applies a
    /// retried write twice. Returns the time span of the acknowledged writes that were lost.
    pub async fn check_after_loss(self, restored: &Node, kept: Moment) -> Duration {
        let epoch = self.epoch;
        let mut history = self.stop().await;
        let rows = entries(restored, epoch).await;
        let last = rows.len() as u64;
        let mut lost = Vec::new();
        for write in &mut history.writes {
            if matches!(&write.fate, Outcome::Committed(ack) if ack.place > Some(last)) {
                assert!(
                    write.returned > kept,
                    "lost, though it was copied: {write:?}"
                );
                lost.push(write.returned);
                write.fate = Outcome::Unknown;
            }
        }
        history.reads.retain(|read| read.rows() <= last);
        assert_sound(&history, &rows);

        let database = one_node(restored, None).database(DATABASE);
        for row in rows.iter().rev().take(REPEATED) {
            let write = history.writes.iter().find(|write| write.value == row.value);
            let request = write
                .and_then(|write| write.request)
                .expect("each write has an id");
            let value = i64::try_from(row.value).expect("values are small");
            let insert = database.prepare(Table::of(epoch).insert).bind(value);
            let repeated = database.batch([insert]).request_id(request).await;
            repeated.expect("a repeated write is answered");
        }
        assert_eq!(
            entries(restored, epoch).await,
            rows,
            "after repeated writes"
        );
        let ends = lost.iter().min().zip(lost.iter().max());
        ends.map_or(Duration::ZERO, |(first, last)| *last - *first)
    }
}
