//! A source of changes that a test feeds by hand.

use std::collections::VecDeque;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tidemark_protocol::changes::{
    ChangeSource, ChangeStream, ChangesRequest, Cursor, Forward, Item, OpenOutcome, Since,
};
use tidemark_protocol::{DatabaseId, Failure};
use tokio::sync::mpsc;

use crate::server::until;

pub const CHANGES: &str = "/tidemark/v1/databases/shop/changes";

pub type Sender = mpsc::UnboundedSender<Item>;

/// A source whose items come from the test.
#[derive(Debug, Default)]
pub struct Script {
    pub opened: Mutex<VecDeque<(Since, Sender)>>,
    /// The first transaction that this source has. Requests for earlier cursors are forwarded.
    pub begins_at: Option<u32>,
}

#[derive(Debug)]
struct Scripted(mpsc::UnboundedReceiver<Item>);

#[async_trait]
impl ChangeSource for Script {
    async fn open(&self, _: DatabaseId, request: ChangesRequest) -> Result<OpenOutcome, Failure> {
        if let until @ Some(first) = self.begins_at.map(|seq| cursor(seq).bookmark)
            && !matches!(request.since, Since::Cursor(at) if at.has_reached(&first))
        {
            return Ok(OpenOutcome::Forward(Forward { until }));
        }
        let (sender, items) = mpsc::unbounded_channel();
        if let (Some(seq), Since::Cursor(_)) = (self.begins_at, request.since) {
            sender.send(item(seq, &[])).unwrap();
        }
        self.opened.lock().push_back((request.since, sender));
        Ok(OpenOutcome::Stream(Box::new(Scripted(items))))
    }
}

#[async_trait]
impl ChangeStream for Scripted {
    async fn next(&mut self) -> Result<Item, Failure> {
        Ok(self
            .0
            .recv()
            .await
            .unwrap_or(Item::Forward(Forward::default())))
    }
}

impl Script {
    /// Returns the next stream that is opened, which must begin at `since`.
    pub async fn stream(&self, since: impl Into<Since>) -> Sender {
        until(|| !self.opened.lock().is_empty()).await;
        let (asked, sender) = self.opened.lock().pop_front().unwrap();
        assert_eq!(asked, since.into());
        sender
    }
}

pub fn cursor(seq: u32) -> Cursor {
    format!("00000001-00000000-{seq:08x}-{:032x}", 0)
        .parse()
        .unwrap()
}

pub fn event(seq: u32, changes: &[Value]) -> Value {
    let at = cursor(seq);
    json!({ "type": "changes", "cursor": at, "bookmark": at, "last": true, "changes": changes })
}

pub fn item(seq: u32, changes: &[Value]) -> Item {
    Item::Changes {
        cursor: cursor(seq),
        rows: changes.len() as u64,
        json: event(seq, changes).to_string().into(),
    }
}

/// Sends more than the buffers of a connection hold.
pub fn fill_buffers(sender: &Sender) {
    let large = item(1, &[" ".repeat(64 << 10).into()]);
    (0..1000).for_each(|_| sender.send(large.clone()).unwrap());
}
