//! One client's long reads beside everybody else's: they leave room for short ones, and end when their client hangs up.

use reqwest::Method;
use tidemark_tests::{Api, Cell, Cluster, Place, Query, Reply, wait};
use tokio::task::JoinSet;

use crate::node_program;

/// More clients than the node has reader connections.
const CLIENTS: usize = 12;
/// The deadline of the endless reads. It is longer than any wait in these tests.
const ENDLESS_DEADLINE: &str = "120s";
const IN_FLIGHT: &str = "tidemark_http_requests_in_flight";

/// A query that counts up to `last`, or forever.
fn counting(last: Option<u64>) -> String {
    let end = last.map_or(String::new(), |last| format!(" WHERE i < {last}"));
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n{end}) SELECT count(*) AS n FROM n"
    )
}

/// A route for a read: the node that receives it, and its session.
struct Route {
    name: &'static str,
    asked: Api,
    /// The value of the bookmark header, if any.
    session: Option<&'static str>,
}

impl Route {
    fn read(&self, sql: &str, deadline: &str) -> Query {
        let query = self.asked.query("shared", sql);
        let query = query.header("tidemark-deadline", deadline);
        match self.session {
            Some(session) => query.bookmark(session),
            None => query,
        }
    }

    /// Sends a read that is long enough to have to queue behind the endless reads.
    async fn long(&self, deadline: &str) -> Reply {
        let read = self.read(&counting(Some(3_000_000)), deadline);
        read.send().await.expect("the node lives")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_reads_leave_room_for_short_ones_and_end_with_their_clients() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let (primary, replica) = (cluster.primary.api(), cluster.replicas[0].api());
    primary.create("shared").await;
    let made = primary.query("shared", "CREATE TABLE t (a); INSERT INTO t VALUES (7)");
    let bookmark = made.ok().await.bookmark();
    let read = replica.query("shared", "SELECT a FROM t");
    read.bookmark(&bookmark).ok().await;

    let way = |name, asked: &Api, session| Route {
        name,
        asked: asked.clone(),
        session,
    };
    for way in [
        way("at the primary", &primary, None),
        way("forwarded", &replica, None),
        way("at the replica", &replica, Some("first-unconstrained")),
    ] {
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            clients.spawn(way.read(&counting(None), ENDLESS_DEADLINE).send());
        }
        let what = format!("reads that last have taken their places, {}", way.name);
        wait::soon(&what, async || {
            let refused = way.long("1500ms").await;
            (refused.status == 429).then_some(())
        })
        .await;

        for (sql, expected) in [
            ("SELECT a AS n FROM t".to_owned(), 7),
            // Too long to finish inline on the receiving thread.
            (counting(Some(10_000)), 10_000),
        ] {
            let answer = way.read(&sql, "30s").ok().await;
            assert_eq!(answer.rows()[0]["n"], expected, "{}", way.name);
        }

        // Disconnect all clients. The deadline below allows for a busy machine, but is shorter than that of the endless reads.
        drop(clients);
        let answer = way.long("80s").await;
        assert_eq!(answer.status, 200, "{}: {}", way.name, answer.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_calls_of_functions_hold_up_nobody_else() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let api = cluster.primary.api();
    api.create("shared").await;
    api.query("shared", "CREATE TABLE t (a)").ok().await;
    let search = |length: u32| {
        let half = length / 2;
        format!("instr(printf('%.*c', {length}, 'a'), printf('%.*c', {half}, 'a') || 'b')")
    };
    let short = format!("SELECT {} AS n", search(20_000));
    assert_eq!(api.query("shared", &short).ok().await.rows()[0]["n"], 0);

    // These calls are a few hundred VM steps, but take many minutes. A request that they block makes the test time out.
    let searches = Vec::from_iter((0..40).map(|more| search(1_900_000 + more)));
    let searches = format!("SELECT {}", searches.join(" + "));
    let in_flight = async || {
        let figure = api.metric(IN_FLIGHT).await.expect("the node answers");
        figure.expect("it is counted")
    };
    let mut clients = JoinSet::new();
    for _ in 0..16 {
        let query = api.query("shared", &searches);
        clients.spawn(query.header("tidemark-deadline", ENDLESS_DEADLINE).send());
    }
    let others = async {
        wait::soon("the searches have arrived", async || {
            (in_flight().await >= 16.0).then_some(())
        })
        .await;
        for _ in 0..50 {
            let health = api.get("/health").await.expect("the node answers");
            assert_eq!(health.status, 200);
            api.query("shared", "SELECT a FROM t").ok().await;
        }
    };
    let answered = tokio::time::timeout(2 * wait::SOON, others).await;
    answered.expect("nobody waits for the searches");
    let ended = clients.try_join_next();
    assert!(ended.is_none(), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn statements_end_when_the_node_says_unless_their_client_says_otherwise() {
    let words = ["--statements-deadline", "300ms"];
    let cluster = Cluster::with_flags(node_program(), &[], &words).await;
    let api = cluster.primary.api();
    api.create("shared").await;
    let ended = api.query("shared", &counting(None)).send().await;
    let ended = ended.expect("the node lives");
    assert_eq!(ended.status, 408, "{}", ended.text);
    let (_, message) = ended.error();
    assert!(
        message.contains("deadline of") && message.contains("ms"),
        "{message}"
    );
    let query = api.query("shared", &counting(Some(3_000_000)));
    query.header("tidemark-deadline", "60s").ok().await;
}

/// Sends statements that never end, and waits until the node has them.
async fn begin_endless(api: &Api, statements: &[String]) -> JoinSet<Option<Reply>> {
    let in_flight = async || {
        let figure = api.metric(IN_FLIGHT).await.expect("the node answers");
        figure.expect("it is counted")
    };
    let mut clients = JoinSet::new();
    for sql in statements {
        let query = api.query("shared", sql);
        let sent = query.header("tidemark-deadline", ENDLESS_DEADLINE).send();
        clients.spawn(async move { sent.await.ok() });
    }
    wait::soon("the statements have arrived", async || {
        (in_flight().await >= statements.len() as f64).then_some(())
    })
    .await;
    clients
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_ends_a_long_read() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let api = cluster.primary.api();
    api.create("shared").await;
    api.query("shared", "CREATE TABLE t (a)").ok().await;
    let clients = begin_endless(&api, &[counting(None), counting(None)]).await;
    let deleted = api
        .send(Method::DELETE, &Api::path("shared"), &[], "")
        .await;
    assert_eq!(deleted.expect("the node lives").status, 200);
    for answer in clients.join_all().await {
        let answer = answer.expect("the node lives");
        assert_eq!(answer.status, 404, "{}", answer.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sigterm_ends_a_long_read_and_a_long_write() {
    let words = ["--stop-deadline", "2s"];
    let mut cluster = Cluster::with_flags(node_program(), &[], &words).await;
    let api = cluster.primary.api();
    api.create("shared").await;
    api.query("shared", "CREATE TABLE t (a)").ok().await;
    let write = format!("INSERT INTO t VALUES (1); INSERT INTO t {}", counting(None));
    let _clients = begin_endless(&api, &[write, counting(None)]).await;

    cluster.primary.stop().await;
    let log = cluster.primary.log();
    assert!(!log.contains("still in use at the end"), "{log}");
    cluster.primary.start();
    cluster.primary.ready().await;
    let count = cluster
        .primary
        .api()
        .query("shared", "SELECT count(*) AS n FROM t");
    assert_eq!(count.ok().await.rows()[0]["n"], 0);
}

/// A read is safe to retry, so its client need not get an unknown-outcome error.
#[tokio::test(flavor = "multi_thread")]
async fn reads_whose_leader_dies_are_answered_by_the_successor() {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    api.create("shared").await;
    api.query("shared", "CREATE TABLE t (a)").ok().await;
    let in_flight = async || {
        let figure = api.metric(IN_FLIGHT).await.expect("the leader lives");
        figure.expect("it is counted")
    };
    let at_rest = in_flight().await;

    // One of the followers becomes the leader, and must then run its forwarded read itself.
    let mut asked = JoinSet::new();
    for (at, follower) in cell.voters.iter().enumerate() {
        if at != leader {
            let read = follower.api().query("shared", &counting(Some(5_000_000)));
            asked.spawn(read.header("tidemark-deadline", "100s").send());
        }
    }
    let expected = asked.len() as f64;
    wait::soon("the leader works on them", async || {
        (in_flight().await >= at_rest + expected).then_some(())
    })
    .await;
    cell.voters[leader].kill();
    while let Some(answer) = asked.join_next().await {
        let answer = answer.expect("no panic").expect("the follower lives");
        assert_eq!(answer.status, 200, "{}", answer.text);
        assert_eq!(answer.rows()[0]["n"], 5_000_000);
    }
}
