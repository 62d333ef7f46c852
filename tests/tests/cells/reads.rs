//! Under `fresh` and `global`, a read without any header sees every acknowledged write at a far replica.
//!
//! The test reaches each node directly, so its read arrives at the replica before the stream brings the write.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;
use tidemark_protocol::headers::{DELIVERED, SERVED_BY};
use tidemark_tests::history::hrana_read;
use tidemark_tests::{Api, Cells, Node, Place, Reply, wait};

use crate::node_program;

const ONE_WAY: Duration = Duration::from_millis(60);
/// The leader honours a lease for at least this long after its holder has stopped using it.
const LEASE_MARGIN: Duration = Duration::from_secs(1);
const HONOURED_FOR: Duration = Duration::from_secs(4);
/// How long a replica must be steady after its first lapse.
const STEADY_MIN: Duration = Duration::from_secs(5);
const SELECT: &str = "SELECT v FROM t";

/// Starts cells of one voter and a far replica. The first cell has the database `shop`, with the value `first`.
async fn start(regions: &[&str], reads: &str) -> Cells {
    let cells = Vec::from_iter(regions.iter().map(|region| (*region, 1)));
    let mut cells = Cells::start(node_program(), &cells).await;
    create(&cells.voters[0][0], reads, "first").await;
    cells.add_far_replica(Place::at("APAC", ONE_WAY), &[]).await;
    cells
}

async fn create(leader: &Node, reads: &str, value: &str) {
    let body = json!({ "name": "shop", "cell": 0, "reads": reads });
    call(leader, Method::POST, "", &body.to_string()).await;
    let table = format!("CREATE TABLE t AS SELECT '{value}' AS v");
    leader.api().query("shop", &table).ok().await;
}

async fn call(node: &Node, method: Method, rest: &str, body: &str) {
    let (api, path) = (node.api(), Api::path(rest));
    let headers = [("content-type", "application/json")];
    let reply = api.send(method, &path, &headers, body.to_owned()).await;
    let reply = reply.expect("the node answers");
    assert_eq!(reply.status, 200, "{path}: {}", reply.text);
}

async fn write(node: &Node, value: &str) -> Reply {
    let sql = format!("UPDATE t SET v = '{value}'");
    node.api().query("shop", &sql).ok().await
}

/// Reads through D1's API and through Hrana at the same time.
async fn read(node: &Node) -> [Reply; 2] {
    let (api, body) = (node.api(), hrana_read(SELECT));
    let hrana = api.send(Method::POST, "/db/shop/v3/pipeline", &[], body.to_string());
    let (d1, hrana) = tokio::join!(api.query("shop", SELECT).send(), hrana);
    [d1, hrana].map(|reply| reply.expect("the node answers"))
}

/// Runs a statement on the Hrana stream of an earlier reply, or on a new one.
async fn execute(node: &Node, earlier: Option<&Reply>, sql: &str) -> Reply {
    let (api, baton) = (node.api(), earlier.map(|it| &it.json["baton"]));
    let body =
        json!({ "baton": baton, "requests": [{ "type": "execute", "stmt": { "sql": sql } }] });
    let reply = api.send(Method::POST, "/db/shop/v3/pipeline", &[], body.to_string());
    reply.await.expect("the node answers")
}

/// Asserts that both protocols read `value`. Returns for each whether a replica answered.
async fn sees(node: &Node, value: &str) -> [bool; 2] {
    let [d1, hrana] = read(node).await;
    assert_eq!(d1.json["result"][0]["results"][0]["v"], value, "{d1:?}");
    let rows = &hrana.json["results"][0]["response"]["result"]["rows"];
    assert_eq!(rows[0][0]["value"], value, "{hrana:?}");
    [&d1, &hrana].map(is_local)
}

/// Reads until the replica answers both protocols itself. Every answer on the way must have `value`.
async fn sees_locally(replica: &Node, value: &str) {
    let what = format!("{} reads '{value}' locally", replica.name());
    let both = async || (sees(replica, value).await == [true; 2]).then_some(());
    wait::soon(&what, both).await;
}

fn is_local(reply: &Reply) -> bool {
    (reply.header(SERVED_BY)).is_some_and(|node| node.contains("/replica/"))
}

async fn id(node: &Node) -> String {
    let status = node.api().status().await;
    status.expect("the node answers").node.to_string()
}

fn waited_for(reply: &Reply, id: &str) -> bool {
    (reply.header(DELIVERED)).is_some_and(|delivered| delivered.contains(id))
}

#[tokio::test(flavor = "multi_thread")]
async fn write_waits_for_a_replica_that_reads_unless_that_replica_forwarded_it() {
    let cells = start(&["ENAM"], "global").await;
    let (leader, replica) = (&cells.voters[0][0], &cells.replicas[0]);
    let holder = id(replica).await;
    assert!(!waited_for(&write(leader, "0").await, &holder));
    let mut count = 0_u32;
    for (node, waits) in [(leader, true), (replica, false)] {
        // Repeat, because a busy machine may let the lease run out between two steps.
        let what = format!("a write at {} waits: {waits}", node.name());
        wait::soon(&what, async || {
            sees_locally(replica, &count.to_string()).await;
            count += 1;
            let written = write(node, &count.to_string()).await;
            let stays_local = sees(replica, &count.to_string()).await == [true; 2];
            (stays_local && waited_for(&written, &holder) == waits).then_some(())
        })
        .await;
    }
    let query = replica.api().query("shop", SELECT);
    assert!(!is_local(&query.bookmark("first-primary").ok().await));
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_holder_delays_one_write_and_misses_none_after_its_restart() {
    let mut cells = start(&["ENAM"], "global").await;
    let (leader, replica) = (&cells.voters[0][0], &mut cells.replicas[0]);
    let holder = id(replica).await;
    let had_lease = wait::soon("the replica has a lease", async || {
        let asked = Instant::now();
        (sees(replica, "first").await == [true; 2]).then_some(asked)
    })
    .await;
    replica.kill();
    write(leader, "delayed").await;
    let passed = had_lease.elapsed();
    assert!(passed >= LEASE_MARGIN, "the lease ended after {passed:?}");
    assert!(!waited_for(&write(leader, "prompt").await, &holder));
    let metrics = leader
        .api()
        .get("/metrics")
        .await
        .expect("the node answers")
        .text;
    let lapses =
        format!(r#"tidemark_primary_holder_lapses_total{{region="APAC",node="{holder}"}} 1"#);
    assert!(metrics.contains(&lapses), "{metrics}");
    let restarted = Instant::now();
    replica.kill_and_restart().await;
    sees_locally(replica, "prompt").await;
    assert!(
        restarted.elapsed() >= STEADY_MIN,
        "it has not earned its lease"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_that_stops_gives_its_lease_back() {
    let mut cells = start(&["ENAM"], "global").await;
    let (leader, replica) = (&cells.voters[0][0], &mut cells.replicas[0]);
    let holder = id(replica).await;
    sees_locally(replica, "first").await;
    replica.stop().await;
    assert!(!waited_for(&write(leader, "prompt").await, &holder));
}

/// Without the former leader's report, each of these writes would take as long as a lease is honoured.
#[tokio::test(flavor = "multi_thread")]
async fn next_leader_does_not_wait_for_leases_that_have_ended() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 3)]).await;
    create(&cells.voters[0][cells.leader(0).await], "global", "0").await;
    cells.add_replica("APAC", 0, &[]).await;
    let mut value = 0_u32;
    for stops in [false, true] {
        // Repeat, because a busy machine may need a second election, or delay a holder.
        wait::until("a handover is prompt", 2 * wait::SOON, async || {
            let old = cells.leader(0).await;
            sees_locally(&cells.replicas[0], &value.to_string()).await;
            let (began, transfer) = (
                Instant::now(),
                ["voters", "transfer", "--cluster-secret", Cells::SECRET],
            );
            match stops {
                true => cells.voters[0][old].stop().await,
                false => drop(
                    cells.voters[0][old]
                        .command(cells.directory(), &transfer)
                        .await,
                ),
            }
            value += 1;
            write(&cells.voters[0][(old + 1) % 3], &value.to_string()).await;
            let took = began.elapsed();
            sees(&cells.replicas[0], &value.to_string()).await;
            if stops {
                cells.voters[0][old].kill_and_restart().await;
            }
            (took < HONOURED_FOR && cells.leader(0).await != old).then_some(())
        })
        .await;
    }
}

/// A child leaves the leader when its parent is back, and writes would then wait for its lease.
#[tokio::test(flavor = "multi_thread")]
async fn child_that_follows_the_leader_takes_no_lease() {
    let mut cells = start(&["ENAM"], "global").await;
    cells.replicas[0].kill();
    let parent = cells.replicas[0].url();
    cells.add_replica("APAC", 0, &["--parent", &parent]).await;
    let (child, api) = (&cells.replicas[1], cells.replicas[1].api());
    wait::soon("the child has its copy", async || {
        let read = api.query("shop", SELECT).bookmark("first-unconstrained");
        is_local(&read.ok().await).then_some(())
    })
    .await;
    let began = Instant::now();
    while began.elapsed() < 2 * LEASE_MARGIN {
        assert_eq!(sees(child, "first").await, [false; 2]);
    }
}

/// The replica raises the lease's minimum by that header.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_read_of_a_binding_names_its_state() {
    let cells = start(&["ENAM"], "global").await;
    let (api, body) = (
        cells.replicas[0].api(),
        json!({ "sql": SELECT }).to_string(),
    );
    let headers = [("content-type", "application/json")];
    let reply = api
        .send(Method::POST, "/d1/shop/query", &headers, body)
        .await;
    let reply = reply.expect("the node answers");
    assert!(
        !is_local(&reply) && reply.header("x-d1-bookmark").is_some(),
        "{reply:?}"
    );
}

/// Both replicas still have the first `global`, and will pass through `session`.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_lags_confirms_no_value_that_it_has_from_earlier() {
    let mut cells = start(&["ENAM"], "global").await;
    cells
        .add_far_replica(Place::at("OC", ONE_WAY), &["--copies", "asked"])
        .await;
    let leader = &cells.voters[0][0];
    for replica in &cells.replicas {
        sees_locally(replica, "first").await;
    }
    cells.replica_relays.iter().for_each(|it| it.cut_both());
    call(leader, Method::PATCH, "shop", r#"{"reads":"session"}"#).await;
    let edit = ["db", "edit", "shop", "--reads", "global", "--wait", "0s"];
    let ran = leader.command(cells.directory(), &edit).await;
    let said = String::from_utf8_lossy(&ran.stderr);
    for replica in &cells.replicas {
        assert!(
            !ran.status.success() && said.contains(&id(replica).await),
            "{said}"
        );
    }
    cells.replica_relays.iter().for_each(|it| it.heal_both());
    let ran = leader.command(cells.directory(), &edit[..5]).await;
    assert!(ran.status.success(), "{ran:?}");
    write(leader, "second").await;
    for replica in &cells.replicas {
        sees_locally(replica, "second").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_sees_a_restore_a_deletion_and_a_new_database_of_that_name() {
    for reads in ["fresh", "global"] {
        let cells = start(&["ENAM"], reads).await;
        let (leader, replica) = (&cells.voters[0][0], &cells.replicas[0]);
        let check = async |value: &str| match reads {
            "global" => sees_locally(replica, value).await,
            _ => assert_eq!(sees(replica, value).await, [false; 2]),
        };
        let bookmark = write(leader, "kept").await.bookmark();
        write(leader, "undone").await;
        check("undone").await;
        let restore = format!("shop/time_travel/restore?bookmark={bookmark}");
        call(leader, Method::POST, &restore, "{}").await;
        check("kept").await;
        call(leader, Method::DELETE, "shop", "").await;
        for reply in read(replica).await {
            assert_eq!(reply.status, 404, "{reads}: {reply:?}");
        }
        create(leader, reads, "new").await;
        check("new").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_of_every_kind_miss_no_write_across_a_move() {
    let mut cells = start(&["ENAM", "WEUR"], "global").await;
    let parent = format!("--parent={}", cells.replicas[0].url());
    for flag in ["--copies=asked", parent.as_str()] {
        cells
            .add_far_replica(Place::at("OC", ONE_WAY), &[flag])
            .await;
    }
    let [parent, on_demand, child] = [0, 1, 2].map(|at| &cells.replicas[at]);
    // A child takes no lease, and forwards these reads.
    let all_see = async |value: &str| {
        tokio::join!(
            sees_locally(parent, value),
            sees_locally(on_demand, value),
            sees(child, value)
        );
    };
    all_see("first").await;
    write(&cells.voters[0][0], "at home").await;
    all_see("at home").await;
    cells.move_to("shop", 1).await;
    let leader = &cells.voters[1][0];
    let words = ["db", "edit", "shop", "--reads", "global"];
    let confirmed = leader.command(cells.directory(), &words).await;
    assert!(confirmed.status.success(), "{confirmed:?}");
    for (node, value) in [(leader, "moved"), (leader, "again"), (child, "forwarded")] {
        write(node, value).await;
        all_see(value).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_change_of_the_setting_holds_when_the_command_ends() {
    let cells = start(&["ENAM"], "session").await;
    let (leader, replica) = (&cells.voters[0][0], &cells.replicas[0]);
    let holder = id(replica).await;
    let edit = async |reads: &str| {
        let words = ["db", "edit", "shop", "--reads", reads];
        let ran = leader.command(cells.directory(), &words).await;
        assert!(ran.status.success(), "{reads}: {ran:?}");
        write(leader, reads).await
    };
    // After its first read, a replica would answer Hrana from its own copy under `session`.
    sees(replica, "first").await;
    edit("global").await;
    sees_locally(replica, "global").await;
    assert!(!waited_for(&edit("fresh").await, &holder));
    assert_eq!(sees(replica, "fresh").await, [false; 2]);
    edit("global").await;
    sees_locally(replica, "global").await;
    assert!(!waited_for(&edit("session").await, &holder));
    let [d1, _] = read(replica).await;
    assert_eq!(d1.rows()[0]["v"], "session");
    assert!(!is_local(&d1));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_name_a_replica_that_has_missed_a_deletion_or_a_creation() {
    let cells = start(&["ENAM"], "session").await;
    let (leader, replica) = (&cells.voters[0][0], &cells.replicas[0]);
    let cut_off = id(replica).await;
    // Returns whether a command succeeds, and whether it names the replica.
    let run = async |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        let ran = leader.command(cells.directory(), &words).await;
        let is_named = String::from_utf8_lossy(&ran.stderr).contains(&cut_off);
        (ran.status.success(), is_named)
    };
    let has_copy = async || sees(replica, "first").await[1].then_some(());
    wait::soon("the replica reads its copy", has_copy).await;
    cells.replica_relays[0].cut_both();
    call(leader, Method::DELETE, "shop", "").await;
    assert_eq!(run("db create shop --reads global").await, (true, true));
    assert_eq!(run("db create other --reads global").await, (true, false));
    assert_eq!(
        run("db edit shop --reads global --wait 0s").await,
        (false, true)
    );
    // The replica has not heard of this database, and will learn of its first value before the second.
    assert_eq!(
        run("db edit other --reads fresh --wait 0s").await,
        (false, true)
    );
    cells.replica_relays[0].heal_both();
    assert_eq!(run("db edit shop --reads global").await, (true, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn read_that_is_forwarded_into_a_cut_fails_and_is_not_unknown() {
    let cells = start(&["ENAM"], "fresh").await;
    let replica = &cells.replicas[0];
    sees(replica, "first").await;
    cells.replica_relays[0].cut_both();
    let (api, body) = (replica.api(), hrana_read(SELECT).to_string());
    let headers = [("tidemark-deadline", "1s")];
    let reply = api.send(Method::POST, "/db/shop/v3/pipeline", &headers, body);
    let reply = reply.await.expect("the node answers");
    assert_ne!(reply.status, 200, "{reply:?}");
    assert!(!reply.text.contains("OUTCOME_UNKNOWN"), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_that_outlives_its_database_gets_bookmarks_of_the_new_one() {
    let cells = start(&["ENAM"], "fresh").await;
    let leader = &cells.voters[0][0];
    let api = leader.api();
    write(leader, "ahead of the new database").await;
    let old = execute(leader, None, SELECT).await;
    call(leader, Method::DELETE, "shop", "").await;
    create(leader, "fresh", "new").await;
    let expected = api.query("shop", SELECT).ok().await.bookmark();
    assert_eq!(
        execute(leader, Some(&old), SELECT).await.bookmark(),
        expected
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_outlives_its_database_is_reported_as_rolled_back() {
    let cells = start(&["ENAM"], "global").await;
    let leader = &cells.voters[0][0];
    let begun = execute(leader, None, "BEGIN IMMEDIATE").await;
    let written = execute(leader, Some(&begun), "DELETE FROM t").await;
    call(leader, Method::DELETE, "shop", "").await;
    create(leader, "global", "new").await;
    let ended = execute(leader, Some(&written), "COMMIT").await;
    assert!(ended.text.contains("STREAM_EXPIRED"), "{ended:?}");
    sees(leader, "new").await;
}
