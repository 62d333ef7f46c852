//! The Rust client, `tidemark changes` and the shell's `.watch`, against real nodes.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use serde_json::{Value as Json, json};
use tidemark_client::{
    Change, ChangeEvent, Database, FailureKind, SessionStart, TypedRow as _, WatchEvent,
};
use tidemark_tests::{Authority, Cell, Cluster, Layout, Node, signal, wait};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{mpsc, oneshot};

use crate::node_program;

const SCHEMA: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, v); CREATE TABLE other (x)";

async fn soon<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(wait::SOON, work)
        .await
        .expect("done in time")
}

/// Returns the bookmark of the write.
async fn write(database: &Database, sql: &str) -> String {
    let answers = database.exec(sql).await.expect("a write");
    answers.bookmark.expect("its bookmark")
}

/// A node with a database, and a folder for the program.
async fn shop() -> (Cluster, Database, tempfile::TempDir) {
    let cluster = Cluster::start(node_program(), &[]).await;
    cluster.primary.api().create("shop").await;
    let database = Cluster::client(&cluster.primary).database("shop");
    write(&database, SCHEMA).await;
    (cluster, database, tempfile::tempdir().expect("a folder"))
}

fn saved(folder: &Path) -> String {
    let text = std::fs::read_to_string(folder.join("cursor"));
    text.unwrap_or_default().trim().to_owned()
}

fn command<'w>(node: &Node, folder: &Path, words: impl IntoIterator<Item = &'w str>) -> Command {
    let mut command = Command::new(node_program());
    command.args(words).args(["--url", &node.url()]);
    command.env("TIDEMARK_WEBHOOK_SECRET", "A".repeat(32));
    command.current_dir(folder).kill_on_drop(true);
    command.stdin(Stdio::null());
    command
}

/// Starts a command whose output is appended to the file `out`.
fn append(node: &Node, folder: &Path, words: &str) -> Child {
    let mut options = std::fs::File::options();
    let out = options.create(true).append(true).open(folder.join("out"));
    let mut command = command(node, folder, words.split_whitespace());
    command.stdout(out.expect("open the file"));
    command.spawn().expect("start the program")
}

/// Returns the whole lines of the file `out`.
fn appended(folder: &Path) -> Vec<Json> {
    let text = std::fs::read_to_string(folder.join("out")).expect("read the file");
    let lines = text.split_inclusive('\n').filter(|it| it.ends_with('\n'));
    lines.map(|it| it.parse().expect("JSON")).collect()
}

/// Runs a command to its end, and returns what it has printed into a new file `out`.
async fn batch(node: &Node, folder: &Path, words: &str) -> Vec<Json> {
    std::fs::write(folder.join("out"), "").expect("empty the file");
    let status = soon(append(node, folder, words).wait()).await;
    assert!(status.expect("its end").success(), "{words}");
    appended(folder)
}

struct Running {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start<'w>(node: &Node, folder: &Path, words: impl IntoIterator<Item = &'w str>) -> Self {
        let mut command = command(node, folder, words);
        command.stdout(Stdio::piped());
        let mut process = command.spawn().expect("start the program");
        let lines = BufReader::new(process.stdout.take().expect("a pipe")).lines();
        Self { process, lines }
    }

    async fn line(&mut self) -> Json {
        let line = soon(self.lines.next_line()).await.expect("read the pipe");
        serde_json::from_str(&line.expect("a line")).expect("JSON")
    }

    /// Expects no more lines, and returns the exit code.
    async fn end(mut self) -> Option<i32> {
        assert_eq!(soon(self.lines.next_line()).await.ok(), Some(None));
        self.close_pipe().await
    }

    async fn close_pipe(mut self) -> Option<i32> {
        drop(self.lines);
        soon(self.process.wait()).await.expect("its end").code()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_follows_a_replica_over_tls_until_the_database_is_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let cell = Cell::encrypted(node_program(), layout, &Authority::found(folder.path())).await;
    let client = cell.client(1);
    client.create_database("shop").await.expect("a database");
    let database = client.database("shop");
    write(&database, SCHEMA).await;
    let session = database.session(SessionStart::Primary);
    let mut watch = session.watch(session.prepare("SELECT * FROM t WHERE id > ?").bind(0));
    let first = watch.reach().await.expect("an answer");
    assert!(first.rows.is_empty());
    let mut changes = database.changes(first.bookmark).await.expect("a stream");

    let row = (i64::MAX, vec![0_u8, 255]);
    let insert = session.prepare("INSERT INTO t VALUES (?, ?)").bind(row.0);
    insert.bind(row.1.clone()).run().await.expect("a write");
    let Some(Ok(WatchEvent::Answer(answer))) = soon(watch.next()).await else {
        panic!("no answer");
    };
    assert_eq!(answer.typed(), Ok(vec![row.clone()]));
    let set = loop {
        if let ChangeEvent::Changes(set) = soon(changes.next())
            .await
            .expect("no end")
            .expect("an event")
        {
            break set;
        }
    };
    assert!(
        matches!(&set.changes[..], [Change::Create { after, .. }] if after.typed() == Ok(row)),
        "{set:?}"
    );

    let written = session
        .exec("INSERT INTO other VALUES (1)")
        .await
        .expect("a write");
    let reached = watch.reach().await.expect("the equal answer");
    assert_eq!(Some(reached.bookmark.to_string()), written.bookmark);
    let mut chance = session
        .watch(session.prepare("SELECT random()"))
        .every(Duration::from_secs(1));
    assert!(matches!(
        soon(chance.next()).await,
        Some(Ok(WatchEvent::Answer(_)))
    ));

    client.delete_database("shop").await.expect("delete");
    let of_stream = wait::soon("the stream ends", async || {
        soon(changes.next()).await?.err()
    })
    .await;
    let of_watch = wait::soon("the watch ends", async || soon(watch.next()).await?.err()).await;
    assert_eq!(
        [of_stream.kind(), of_watch.kind()],
        [Some(FailureKind::NoDatabase); 2]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn command_continues_across_restarts_of_the_node_and_of_itself() {
    let (mut cluster, database, folder) = shop().await;
    let start = |node: &Node, words: &str| Running::start(node, folder.path(), words.split(' '));
    let first = write(&database, "INSERT INTO t VALUES (1, 1.0)").await;
    let follow = "changes --since snapshot --tables t --cursor-file cursor";
    let mut process = append(&cluster.primary, folder.path(), follow);
    let line = async |at| {
        wait::soon("a line", async || {
            appended(folder.path()).into_iter().nth(at)
        })
        .await
    };
    assert_eq!(
        line(0).await["changes"][1]["after"],
        json!({"id": 1, "v": 1.0})
    );
    cluster.primary.kill_and_restart().await;
    let second = write(&database, "UPDATE t SET v = 2").await;
    assert_eq!(line(1).await["cursor"], second);
    signal(process.id().expect("it runs"), "INT");
    assert!(soon(process.wait()).await.expect("its end").success());
    assert_eq!(appended(folder.path()).len(), 2);
    assert_eq!(saved(folder.path()), second);

    let third = write(&database, "UPDATE t SET v = 3; INSERT INTO t VALUES (2, 0)").await;
    let last = write(&database, "INSERT INTO other VALUES (1)").await;
    let node = &cluster.primary;
    let catch_up = format!("{follow} --until now");
    let lines = batch(node, folder.path(), &catch_up).await;
    assert_eq!(
        Vec::from_iter(lines.iter().map(|it| &it["cursor"])),
        [&json!(third)]
    );
    assert_eq!(saved(folder.path()), last);
    assert!(batch(node, folder.path(), &catch_up).await.is_empty());

    let net = format!("changes --since {first} --until {third} --net --format debezium");
    let mut running = start(node, &net);
    let update = running.line().await;
    assert_eq!(
        json!([update["before"]["v"], update["after"]["v"]]),
        json!([1.0, 3])
    );
    assert_eq!(running.line().await["op"], "c");
    assert_eq!(running.end().await, Some(0));

    std::fs::write(folder.path().join("empty"), "").expect("write");
    let url = node.url();
    for (flags, said) in [
        (&["--tables", "T,tt"][..], "shop has no table 'tt'"),
        (
            &["--cursor-file", "empty", "--post", &url],
            "'empty' is empty",
        ),
    ] {
        let words = [&["changes", "--until", "now"], flags].concat();
        let output = node.command(folder.path(), &words).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(said), "{error}");
    }
    batch(
        node,
        folder.path(),
        &format!("changes --since {last} --until now --cursor-file empty"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_net_change_is_finished_first_and_on_a_new_line() {
    let (cluster, database, folder) = shop().await;
    let since = write(&database, "INSERT INTO other VALUES (1)").await;
    let large = "INSERT INTO t SELECT value, zeroblob(800000) FROM json_each('[1,2,3,4,5,6,7,8]')";
    let end = write(&database, large).await;
    let words = format!("changes --since {since} --until now --net --cursor-file cursor");
    // A receiver takes the first of the eight parts, and ends the run at the second.
    let receive = |body: String| async move {
        let part: Json = body.parse().expect("JSON");
        match part["changes"][0]["key"]["id"] == 1 {
            true => StatusCode::OK,
            false => StatusCode::GONE,
        }
    };
    let post = format!(
        "{words} --post {}",
        serve(Router::new().fallback(receive)).await
    );
    let running = Running::start(&cluster.primary, folder.path(), post.split(' '));
    assert_eq!(running.end().await, Some(1));
    assert!(saved(folder.path()).ends_with(&format!(" until {end}")));

    let last = write(&database, "INSERT INTO other VALUES (2)").await;
    let path = folder.path().join("out");
    std::fs::write(&path, "{\"cut").expect("write the file");
    for _ in 0..2 {
        let status = soon(append(&cluster.primary, folder.path(), &words).wait()).await;
        assert!(status.expect("its end").success());
    }
    let text = std::fs::read_to_string(&path).expect("read the file");
    let bookmark = |line| serde_json::from_str::<Json>(line).expect("JSON")["bookmark"].take();
    let expected = [vec![end; 7], vec![last.clone()]].concat();
    assert_eq!(Vec::from_iter(text.lines().skip(1).map(bookmark)), expected);
    assert_eq!(saved(folder.path()), last);
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_pipe_ends_the_command_and_no_cursor_is_kept_for_a_pipe_or_socket() {
    let (cluster, _database, folder) = shop().await;
    let (node, folder) = (&cluster.primary, folder.path());
    let mut running = Running::start(node, folder, ["changes", "--since", "snapshot"]);
    running.line().await;
    assert_eq!(running.close_pipe().await, Some(0));

    let (socket, _reader) = UnixStream::pair().expect("two sockets");
    for out in [Stdio::piped(), OwnedFd::from(socket).into()] {
        let words = "changes --since snapshot --until now --cursor-file cursor";
        let mut command = command(node, folder, words.split(' '));
        let process = command.stdout(out).stderr(Stdio::piped()).spawn();
        let output = soon(process.expect("start the program").wait_with_output()).await;
        let output = output.expect("its end");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("Append the output to a file"), "{said}");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
        assert_eq!(saved(folder), "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_gets_each_transaction_in_order_until_it_accepts() {
    let (cluster, database, folder) = shop().await;
    let mut cursors = Vec::new();
    for _ in 0..3 {
        cursors.push(write(&database, "INSERT INTO t (v) VALUES (0)").await);
    }
    let (sender, mut posts) = mpsc::channel(1);
    let receive = move |headers: HeaderMap, body: String| async move {
        let (answer, status) = oneshot::channel::<StatusCode>();
        sender
            .send((headers, body, answer))
            .await
            .expect("the test");
        (status.await.expect("a status"), [("location", "/")])
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let address = listener.local_addr().expect("its address");
    tokio::spawn(axum::serve(listener, Router::new().fallback(receive)).into_future());

    let words = format!(
        "changes --since {} --until now --cursor-file cursor --post http://{address}",
        cursors[0]
    );
    for (tries, code) in [
        (&[(1, 500), (1, 302), (1, 204), (2, 410)][..], 1),
        (&[(2, 200)], 0),
    ] {
        let running = Running::start(&cluster.primary, folder.path(), words.split(' '));
        for &(index, status) in tries {
            let (headers, body, answer) = soon(posts.recv()).await.expect("a post");
            let body: Json = serde_json::from_str(&body).expect("JSON");
            assert_eq!(body["changes"][0]["key"]["id"], index + 1);
            assert_eq!(headers["webhook-id"], cursors[index]);
            assert!(headers["webhook-signature"].as_bytes().starts_with(b"v1,"));
            assert_eq!(saved(folder.path()), cursors[index - 1]);
            answer
                .send(StatusCode::from_u16(status).expect("a status"))
                .expect("the receiver");
        }
        assert_eq!(running.end().await, Some(code));
    }
    assert_eq!(saved(folder.path()), cursors[2]);
}

/// The id and the body of each post that a receiver has accepted.
type Accepted = mpsc::UnboundedReceiver<(String, Json)>;

/// Starts a receiver that answers 413 above `bytes_max`, and returns its URL.
async fn receiver(bytes_max: usize) -> (String, Accepted) {
    let (sender, accepted) = mpsc::unbounded_channel();
    let receive = move |headers: HeaderMap, body: String| async move {
        if body.len() > bytes_max {
            return StatusCode::PAYLOAD_TOO_LARGE;
        }
        let id = headers["webhook-id"].to_str().expect("text").to_owned();
        let body = serde_json::from_str(&body).expect("JSON");
        sender.send((id, body)).expect("the test");
        StatusCode::NO_CONTENT
    };
    (serve(Router::new().fallback(receive)).await, accepted)
}

/// Starts a server, and returns its URL.
async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("its address"));
    tokio::spawn(axum::serve(listener, router).into_future());
    url
}

fn drain(accepted: &mut Accepted) -> Vec<(String, Json)> {
    std::iter::from_fn(|| accepted.try_recv().ok()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_id_is_shared_only_by_repeats() {
    let (cluster, database, folder) = shop().await;
    let since = write(&database, "INSERT INTO other VALUES (0)").await;
    write(
        &database,
        "INSERT INTO t VALUES (1, 1), (2, 2); INSERT INTO other VALUES (3)",
    )
    .await;
    let (url, mut accepted) = receiver(usize::MAX).await;
    let mut known = std::collections::BTreeSet::new();
    for flags in [
        format!("--since {since}"),
        format!("--since {since} --tables t"),
        format!("--since {since} --tables other"),
        format!("--since {since} --format debezium"),
        format!("--since {since} --format debezium --net"),
        format!("--since {since} --post-size 1"),
        "--since snapshot".to_owned(),
        "--since snapshot --format debezium".to_owned(),
    ] {
        let words = format!("changes --until now --post {url} {flags}");
        let mut ids = async || {
            let running = Running::start(&cluster.primary, folder.path(), words.split(' '));
            assert_eq!(running.end().await, Some(0));
            Vec::from_iter(drain(&mut accepted).into_iter().map(|(id, _)| id))
        };
        let first = ids().await;
        assert_eq!(ids().await, first, "{flags}");
        assert!(!first.is_empty(), "{flags}");
        for id in first {
            assert!(!id.contains('.') && known.insert(id), "{flags}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_gets_parts_that_it_can_take_and_no_row_is_skipped() {
    let (cluster, database, folder) = shop().await;
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) INSERT INTO t SELECT i, zeroblob(150) FROM n";
    write(&database, rows).await;
    let post = async |url: &str| {
        let words =
            format!("changes --since snapshot --until now --cursor-file cursor --post {url}");
        Running::start(&cluster.primary, folder.path(), words.split(' '))
            .end()
            .await
    };
    let keys = |accepted: &mut Accepted| -> Vec<i64> {
        let bodies = drain(accepted).into_iter();
        let changes =
            bodies.flat_map(|(_, body)| body["changes"].as_array().cloned().expect("changes"));
        changes.filter_map(|it| it["key"]["id"].as_i64()).collect()
    };
    let (small, mut accepted) = receiver(10_000).await;
    assert_eq!(post(&small).await, Some(0));
    assert_eq!(keys(&mut accepted), Vec::from_iter(1..=1000));

    write(
        &database,
        "INSERT INTO t VALUES (1001, 0), (1002, zeroblob(60000)), (1003, 0)",
    )
    .await;
    assert_eq!(post(&small).await, Some(1));
    assert_eq!(keys(&mut accepted), [1001]);
    let (large, mut accepted) = receiver(100_000).await;
    assert_eq!(post(&large).await, Some(0));
    assert_eq!(keys(&mut accepted), [1002, 1003]);
}

/// If the sender crashes after a webhook was delivered, the rows must not be resent under another id.
#[tokio::test(flavor = "multi_thread")]
async fn post_that_a_crash_interrupts_is_repeated_under_its_id() {
    let (cluster, database, folder) = shop().await;
    let since = write(&database, "INSERT INTO other VALUES (0)").await;
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40) INSERT INTO t SELECT i, zeroblob(20 * i) FROM n";
    write(&database, rows).await;
    let (sender, mut posts) = mpsc::channel(1);
    let receive = move |headers: HeaderMap, body: String| async move {
        if body.len() > 10_000 {
            return StatusCode::PAYLOAD_TOO_LARGE;
        }
        let (answer, status) = oneshot::channel();
        let post = (headers["webhook-id"].clone(), body, answer);
        sender.send(post).await.expect("the test");
        status.await.unwrap_or(StatusCode::GONE)
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a port");
    let address = listener.local_addr().expect("its address");
    tokio::spawn(axum::serve(listener, Router::new().fallback(receive)).into_future());

    let starts = [since.clone(), format!("{since} --net"), "snapshot".into()];
    for (number, start) in starts.iter().enumerate() {
        let words = format!(
            "changes --since {start} --until now --cursor-file {number} --post http://{address}"
        );
        let start = || Running::start(&cluster.primary, folder.path(), words.split(' '));
        let (mut running, mut keys) = (start(), Vec::new());
        while keys.len() < 40 {
            let (id, _, _unanswered) = soon(posts.recv()).await.expect("a post");
            soon(running.process.kill()).await.expect("kill it");
            write(&database, "INSERT INTO other VALUES (1)").await;
            running = start();
            let (again, body, answer) = soon(posts.recv()).await.expect("a post");
            assert_eq!(again, id, "{words}, after {keys:?}");
            let body: Json = serde_json::from_str(&body).expect("JSON");
            let changes = body["changes"].as_array().expect("changes").iter();
            keys.extend(changes.filter_map(|it| it["key"]["id"].as_i64()));
            answer.send(StatusCode::OK).expect("the receiver");
        }
        assert_eq!(keys, Vec::from_iter(1..=40), "{words}");
        // The later writes follow, and the command ends.
        let accept = async {
            while let Some((.., answer)) = posts.recv().await {
                answer.send(StatusCode::OK).expect("the receiver");
            }
        };
        tokio::select! {
            code = running.end() => assert_eq!(code, Some(0), "{words}"),
            () = accept => panic!("the receiver has ended"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_that_is_added_to_a_cursor_file_gets_its_rows_once() {
    let (cluster, database, folder) = shop().await;
    let follow = async |tables: &str| {
        let words = format!("changes --since snapshot --until now --cursor-file cursor {tables}");
        let messages = batch(&cluster.primary, folder.path(), &words).await;
        let changes = messages
            .iter()
            .flat_map(|it| it["changes"].as_array().expect("changes"));
        let words = changes.map(|it| format!("{} {}", it["op"], it["table"]).replace('"', ""));
        Vec::from_iter(words).join(", ")
    };
    write(
        &database,
        "INSERT INTO other VALUES (1); CREATE TABLE third AS SELECT 1 AS x",
    )
    .await;
    assert_eq!(follow("--tables t").await, "schema t");
    write(
        &database,
        "INSERT INTO t VALUES (1, 1); UPDATE other SET x = 2",
    )
    .await;
    assert_eq!(
        follow("--tables t,other").await,
        "schema other, r other, u other, c t"
    );
    assert_eq!(follow("--tables OTHER,t,later").await, "");
    assert_eq!(follow("--tables t").await, "");
    assert_eq!(
        follow("").await,
        "schema other, schema third, r other, r third"
    );
    assert_eq!(follow("").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn table_that_a_renewed_token_opens_gets_its_rows() {
    let (key, folder) = (
        tidemark_tests::SigningKey::generate(),
        tempfile::tempdir().expect("a folder"),
    );
    let keys = folder.path().join("keys");
    std::fs::write(&keys, key.public_pem()).expect("write the key");
    let words = [
        "--token-key-file",
        keys.to_str().expect("a path"),
        "--token",
        "token-of-the-file",
    ];
    let cluster = Cluster::with_flags(node_program(), &[], &words).await;
    let api = cluster
        .primary
        .api()
        .with_token(Some("token-of-the-file".to_owned()));
    api.create("shop").await;
    let fill = format!("{SCHEMA}; INSERT INTO other VALUES (1)");
    api.query("shop", &fill).ok().await;
    for (tables, changed) in [(json!(["t"]), "t"), (json!(["t", "other"]), "other other")] {
        let rules = json!({ "shop": [{ "t": tables, "a": ["data_read"] }] });
        let token = key.sign_with(&tidemark_tests::Claims::default(), &[("tables", rules)]);
        let words =
            format!("changes --since snapshot --until now --cursor-file cursor --token {token}");
        let messages = batch(&cluster.primary, folder.path(), &words).await;
        let changes = messages
            .iter()
            .flat_map(|it| it["changes"].as_array().expect("changes"));
        let tables = Vec::from_iter(changes.filter_map(|it| it["table"].as_str()));
        assert_eq!(tables.join(" "), changed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shell_watches_across_a_migration_and_refuses_a_wrong_query() {
    let (cluster, database, folder) = shop().await;
    let start = |text| {
        Running::start(
            &cluster.primary,
            folder.path(),
            ["shell", "--json", "-c", text],
        )
    };
    let mut running = start(".watch SELECT v FROM t");
    assert_eq!(running.line().await["results"], json!([]));
    write(&database, "DROP TABLE t").await;
    assert_eq!(running.line().await["error"]["kind"], "sql");
    let bookmark = write(&database, "CREATE TABLE t AS SELECT 7 AS v").await;
    let answer = running.line().await;
    assert_eq!(answer["results"], json!([{"v": 7}]));
    assert_eq!(answer["bookmark"], bookmark);

    for wrong in [".watch SELECT * FROM nowhere", ".watch DELETE FROM t"] {
        let mut running = start(wrong);
        assert_eq!(running.line().await["success"], false);
        assert_eq!(running.end().await, Some(1));
    }
}
