//! A socket's answers equal those that the history gives for its bookmark, while several clients write.

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use serde_json::json;
use tidemark_protocol::Bookmark;
use tidemark_protocol::live::{Row, ServerMessage, apply_patch};
use tidemark_tests::{Cluster, Node, Place, wait};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::node_program;

const WRITERS: u64 = 6;
const WRITES: u64 = 40;
/// The number of states per socket that are checked against the history.
const SAMPLES: usize = 8;

const SCHEMA: &str = "CREATE TABLE messages (id INTEGER PRIMARY KEY, room, body);
    CREATE INDEX by_room ON messages (room);
    CREATE TABLE total AS SELECT 0 AS v";
const QUERIES: [&str; 4] = [
    "SELECT v FROM total",
    "SELECT count(*) AS v FROM messages",
    "SELECT id AS v FROM messages WHERE room = 1 ORDER BY id DESC LIMIT 20",
    "SELECT room AS v FROM messages WHERE id BETWEEN 100 AND 130",
];

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

#[tokio::test(flavor = "multi_thread")]
async fn all_answers_of_a_socket_are_those_at_its_bookmark() {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    let (api, replica) = (&cluster.primary.api(), &cluster.replicas[0]);
    api.create("chat").await;
    let created = api.query("chat", SCHEMA).ok().await.bookmark();
    wait::soon("the replica has its copy", async || {
        let api = replica.api();
        let read = api
            .query("chat", QUERIES[0])
            .header("x-d1-bookmark", &created)
            .ok()
            .await;
        (read.json["result"][0]["meta"]["served_by_primary"] == false).then_some(())
    })
    .await;
    let sockets = join_all([&cluster.primary, replica].map(|node| watch(node, &created))).await;
    let write = |room| async move {
        let sql = format!(
            "INSERT INTO messages VALUES (NULL, {room}, zeroblob(1500)); UPDATE total SET v = v + 1"
        );
        for _ in 0..WRITES {
            api.query("chat", &sql).ok().await;
        }
    };
    let (_, followed) = tokio::join!(
        join_all((0..WRITERS).map(write)),
        join_all(sockets.into_iter().map(follow))
    );
    for states in followed {
        for (bookmark, answers) in states.iter().rev().step_by(states.len().div_ceil(SAMPLES)) {
            let (sql, at) = (QUERIES.join(";"), format!("at={bookmark}"));
            let past = api
                .query("chat", &sql)
                .header("tidemark-read", &at)
                .ok()
                .await;
            for (index, rows) in answers.iter().enumerate() {
                let rows: Vec<_> = rows.iter().map(|row| json!({ "v": row[0] })).collect();
                assert_eq!(json!(rows), past.json["result"][index]["results"], "{at}");
            }
        }
    }
    let runs = replica.api().metric("tidemark_queries_runs_total").await;
    assert!(
        runs.expect("the metrics") > Some(0.0),
        "the replica relayed"
    );
}

async fn watch(node: &Node, after: &str) -> Socket {
    let url = format!("ws://{}/tidemark/v1/databases/chat/live", node.address());
    let (mut socket, _) = connect_async(url).await.expect("a socket");
    let watch =
        |(id, sql)| json!({ "type": "watch", "id": id, "sql": sql, "after": after, "patch": true });
    for message in [json!({ "type": "hello" })]
        .into_iter()
        .chain(QUERIES.iter().enumerate().map(watch))
    {
        socket
            .send(message.to_string().into())
            .await
            .expect("send a message");
    }
    socket
}

/// Returns the states in which all queries had an answer, up to the last write.
async fn follow(mut socket: Socket) -> Vec<(Bookmark, Vec<Vec<Row>>)> {
    let (mut states, mut known) = (Vec::new(), vec![None; QUERIES.len()]);
    loop {
        let frame = timeout(wait::SOON, socket.next())
            .await
            .expect("a message in time");
        let data = frame.expect("it is open").expect("a frame").into_data();
        let (bookmark, answers) = match serde_json::from_slice(&data).expect("a message") {
            ServerMessage::State {
                bookmark, answers, ..
            } => (bookmark, answers),
            ServerMessage::Stale { .. } => continue,
            other @ (ServerMessage::Error { .. } | ServerMessage::Other) => panic!("{other:?}"),
        };
        for answer in answers {
            let rows = &mut known[usize::try_from(answer.id).expect("an index")];
            match answer.patch {
                Some(patch) => apply_patch(rows.as_mut().expect("rows"), patch).expect("it fits"),
                None => *rows = Some(answer.rows.expect("rows")),
            }
        }
        if let Some(all) = known.iter().cloned().collect::<Option<Vec<_>>>() {
            assert_eq!(
                all[0], all[1],
                "two answers of different states at {bookmark}"
            );
            let is_last = all[0][0][0] == WRITERS * WRITES;
            states.push((bookmark, all));
            if is_last {
                return states;
            }
        }
    }
}
