//! What a leader tells the holder of a read lease.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tidemark_host::TempDir;
use tidemark_protocol::headers::STREAM;
use tidemark_protocol::node::{DatabaseInfo, EditDatabase};
use tidemark_protocol::{LocalId, NodeId, Operation, Position, Reads};
use tidemark_replication::stream::STREAM_PATH;
use tidemark_replication::stream::lease::{HONOURED_FOR, HolderMessage, LeaseMessage, Update};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::calls::Operations;
use crate::harness::{create, request, run, start, start_again};
use crate::stream::serve;

struct Holder(WebSocketStream<TcpStream>);

impl Holder {
    async fn say(&mut self, message: HolderMessage) {
        self.0
            .send(Message::Binary(message.encode()))
            .await
            .unwrap();
    }

    /// Returns the next update that says something. An empty one may follow a reply that has taken its minimums along.
    async fn next(&mut self) -> Update {
        loop {
            let frame = timeout(Duration::from_secs(20), self.0.next()).await;
            let update = Update::decode(&frame.unwrap().unwrap().unwrap().into_data()).unwrap();
            if update.is_reply || !update.minimums.is_empty() {
                return update;
            }
        }
    }

    async fn minimum(&mut self, database: LocalId) -> Option<Position> {
        self.next().await.minimums[&database].position
    }

    async fn register(&mut self, database: LocalId) -> Option<Position> {
        self.say(HolderMessage::Register {
            database,
            ticket: 1,
        })
        .await;
        // Skip what was under way, such as the revocation of an earlier registration.
        self.say(HolderMessage::Ping).await;
        let mut minimum = None;
        loop {
            let update = self.next().await;
            minimum = update.minimums.get(&database).copied().or(minimum);
            if update.is_reply {
                return minimum.unwrap().position;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_hears_of_writes_edits_and_deletions_and_its_lease_outlasts_a_restart() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let (shop, other) = (
        create(&primary, "shop").await,
        create(&primary, "other").await,
    );
    let local = LocalId::first(shop);
    let set = async |database, reads| {
        let edit = EditDatabase {
            reads: Some(reads),
            ..EditDatabase::default()
        };
        let edited = primary.ask::<DatabaseInfo>(Operation::Edit(database, edit), None);
        edited.await.unwrap();
    };
    let (address, server) = serve(&primary).await;
    let mut upgrade = format!("ws://{address}{STREAM_PATH}")
        .into_client_request()
        .unwrap();
    for (name, value) in [("authorization", "Bearer secret"), (STREAM, "lease")] {
        upgrade.headers_mut().insert(name, value.parse().unwrap());
    }
    let socket = TcpStream::connect(address).await.unwrap();
    let mut holder = Holder(
        tokio_tungstenite::client_async(upgrade, socket)
            .await
            .unwrap()
            .0,
    );
    let (node, region) = (NodeId(9), "OC".parse().unwrap());
    holder
        .say(HolderMessage::Hello {
            node,
            region,
            heeds_refusals: true,
        })
        .await;

    assert_eq!(holder.register(local).await, None);
    set(shop, Reads::Global).await;
    assert!(holder.register(local).await.is_some());
    let written = run(&primary, request(shop, "CREATE TABLE t(v)", &[])).await;
    let position = Some(written.unwrap().bookmark.claimed());
    assert_eq!(holder.minimum(local).await, position);
    set(shop, Reads::Fresh).await;
    assert_eq!(holder.minimum(local).await, None);
    set(shop, Reads::Global).await;
    assert_eq!(holder.register(local).await, position);
    // A client hangs up at different moments of an edit, some of which leave its outcome unknown.
    for micros in (0..12).map(|power| 10 << power) {
        holder.say(HolderMessage::Release { database: local }).await;
        drop(timeout(Duration::from_micros(micros), set(shop, Reads::Fresh)).await);
        set(shop, Reads::Global).await;
        let late = Instant::now() + Duration::from_secs(20);
        while holder.register(local).await.is_none() {
            assert!(Instant::now() < late, "no lease after {micros} µs");
        }
    }
    primary.delete(shop, None).await.unwrap();
    assert_eq!(holder.minimum(local).await, None);

    set(other, Reads::Global).await;
    let asked = Instant::now();
    holder.say(HolderMessage::Renew).await;
    assert!(holder.next().await.is_reply);
    server.abort();
    assert!(server.await.is_err());
    primary.stop().await;
    drop(primary);
    let primary = start_again(directory.path(), 1).await;
    run(&primary, request(other, "CREATE TABLE t(v)", &[]))
        .await
        .unwrap();
    assert!(asked.elapsed() >= HONOURED_FOR);
    primary.stop().await;
}
