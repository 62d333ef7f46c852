//! A move does not disrupt the database's clients, and keeps the database within its jurisdiction.

use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_client::{CellId, Client, MoveTo, NewDatabase, SessionStart};
use tidemark_protocol::{PAGE_SIZE, Right};
use tidemark_tests::{Api, Cells, Claims, Node, SigningKey, TransferTool, wait};

use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];

async fn values(api: &Api) -> Value {
    let read = api.query("shop", "SELECT group_concat(v) AS v FROM t");
    read.ok().await.rows()[0]["v"].clone()
}

/// Begins a move, and waits until the target has asked for pages.
async fn begin_move(api: &Api, cell: usize) {
    let begun = Cells::begin_move(api, "shop", cell)
        .await
        .expect("an answer");
    assert_eq!(begun.status, 200, "{}", begun.text);
    wait::soon("the target copies", async || {
        let status = api.get(&Api::path("shop/move")).await.expect("an answer");
        assert_ne!(
            status.json["result"]["state"], "done",
            "a transaction is open"
        );
        (status.json["result"]["copied_bytes"].as_u64()? > 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_waits_for_an_open_transaction_and_ends_one_that_only_reads() {
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let api = cluster.api(0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    let step = async |baton: &Value, sql: &str| {
        let body =
            json!({ "baton": baton, "requests": [{ "type": "execute", "stmt": { "sql": sql } }] });
        let sent = api.send(Method::POST, "/db/shop/v3/pipeline", &[], body.to_string());
        sent.await.expect("an answer").json
    };
    let run = async |mut baton: Value, statements: &[&str]| {
        for sql in statements {
            let answer = step(&baton, sql).await;
            assert_eq!(answer["results"][0]["type"], "ok", "{sql}: {answer}");
            baton = answer["baton"].clone();
        }
        baton
    };
    for (cell, expected) in [(1, "1,2,3"), (0, "1,2,3,1,2,3")] {
        let reader = run(Value::Null, &["BEGIN", "SELECT * FROM t"]).await;
        let writer = run(Value::Null, &["BEGIN", "INSERT INTO t VALUES (1)"]).await;
        begin_move(&api, cell).await;
        let writer = run(writer, &["INSERT INTO t VALUES (2)", "COMMIT"]).await;
        cluster.move_to("shop", cell).await;
        run(writer, &["INSERT INTO t VALUES (3)"]).await;
        let late = step(&reader, "INSERT INTO t VALUES (4)").await;
        assert_ne!(late["results"][0]["type"], "ok", "{late}");
        assert_eq!(values(&api).await, expected);
    }
}

/// A client that polls for a committed import must not get the error that the import is lost.
#[tokio::test(flavor = "multi_thread")]
async fn import_that_a_move_overtakes_counts_once_and_reports_that() {
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let node = &cluster.voters[1][0];
    let (api, tool) = (node.api(), TransferTool::at(node));
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    let client = Client::builder(node.url()).build().expect("a client");
    let session = client.database("shop").session(SessionStart::Primary);
    // This keeps the import from ending before the move has begun.
    let mut open = session.begin().await.expect("begin");
    open.run(session.prepare("INSERT INTO t VALUES (1)"))
        .await
        .expect("insert");
    let begun = tool
        .begin_import(
            "shop",
            "INSERT INTO t VALUES (2); INSERT INTO t VALUES (3);",
        )
        .await;
    assert_eq!(begun["status"], "active", "{begun}");
    begin_move(&api, 1).await;
    open.commit().await.expect("commit");
    cluster.move_to("shop", 1).await;
    assert_eq!(values(&api).await, "1,2,3");
    let poll = json!({ "action": "poll", "current_bookmark": begun["at_bookmark"] });
    let ended = tool.ask("shop", "import", poll).await;
    assert_eq!(ended["status"], "complete", "{ended}");
    tool.import("shop", "INSERT INTO t VALUES (4);").await;
    assert_eq!(values(&api).await, "1,2,3,4");
}

#[tokio::test(flavor = "multi_thread")]
async fn import_and_export_of_a_named_database_do_not_need_the_home() {
    let mut cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 1).await;
    cluster.kill_cell(0);
    let (node, folder) = (&cluster.voters[1][0], cluster.directory());
    let script = "CREATE TABLE t(v); INSERT INTO t VALUES ('without the home');";
    std::fs::write(folder.join("in.sql"), script).expect("write a script");
    let commands: [&[&str]; 2] = [
        &["import", "in.sql", "--database", "shop", "--create"],
        &["export", "--output", "out.sql", "--database", "shop"],
    ];
    for words in commands {
        let ran = node.command(folder, words).await;
        assert!(ran.status.success(), "{ran:?}");
    }
    let exported = std::fs::read_to_string(folder.join("out.sql")).expect("an export");
    assert!(exported.contains("'without the home'"), "{exported}");
}

/// Pulls pages as libSQL's clients do.
struct EmbeddedReplica {
    url: String,
    generation: u64,
    frames: usize,
    file: Vec<u8>,
}

impl EmbeddedReplica {
    const FRAME_HEADER: usize = 24;

    async fn get(url: String) -> (u16, Vec<u8>) {
        tidemark_net::install_crypto_provider();
        let answer = reqwest::get(url).await.expect("an answer");
        (
            answer.status().as_u16(),
            answer.bytes().await.expect("a body").into(),
        )
    }

    fn number(body: &[u8], field: &str) -> u64 {
        let body: Value = serde_json::from_slice(body).expect("JSON");
        body[field].as_u64().unwrap_or_else(|| panic!("{body}"))
    }

    async fn open(node: &Node) -> Self {
        let url = format!("{}/db/shop", node.url());
        let generation = Self::number(
            &Self::get(format!("{url}/info")).await.1,
            "current_generation",
        );
        let (status, file) = Self::get(format!("{url}/export/{generation}")).await;
        assert_eq!(status, 200);
        let mut replica = Self {
            url,
            generation,
            frames: 0,
            file,
        };
        replica.sync().await;
        replica
    }

    async fn sync(&mut self) {
        loop {
            let (url, generation, from) = (&self.url, self.generation, self.frames + 1);
            let (status, body) =
                Self::get(format!("{url}/sync/{generation}/{from}/{}", from + 128)).await;
            if status == 200 {
                body.chunks(Self::FRAME_HEADER + PAGE_SIZE)
                    .for_each(|frame| self.apply(frame));
                continue;
            }
            let newest = Self::number(&body, "generation");
            assert!(
                newest >= generation,
                "generation {newest} follows {generation}"
            );
            if newest == generation {
                return;
            }
            (self.generation, self.frames) = (generation + 1, 0);
        }
    }

    fn apply(&mut self, frame: &[u8]) {
        let end =
            u32::from_be_bytes(*frame.first_chunk().expect("a page number")) as usize * PAGE_SIZE;
        self.file.resize(self.file.len().max(end), 0);
        self.file[end - PAGE_SIZE..end].copy_from_slice(&frame[Self::FRAME_HEADER..]);
        self.frames += 1;
    }
}

/// The client gets free pages blank, and a restore uses them again without writing them.
#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_gets_the_pages_that_a_restore_brings_back() {
    let cluster = Cells::start(node_program(), &TWO[..1]).await;
    cluster.create("shop", 0).await;
    let (node, api) = (&cluster.voters[0][0], cluster.api(0).await);
    let fill = "CREATE TABLE t AS SELECT 'row-' || value FROM generate_series(1, 5000)";
    let full = api.query("shop", fill).ok().await.bookmark();
    api.query("shop", "DROP TABLE t").ok().await;
    let mut replica = EmbeddedReplica::open(node).await;
    assert!(!contains(&replica.file, b"row-"));

    let path = tidemark_tests::Api::path(&format!("shop/time_travel/restore?bookmark={full}"));
    let restored = api.send(reqwest::Method::POST, &path, &[], "").await;
    assert_eq!(restored.expect("an answer").status, 200);
    replica.sync().await;
    assert!(contains(&replica.file, b"row-2500"));
    assert!(replica.file == EmbeddedReplica::open(node).await.file);
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_follows_a_database_there_and_back() {
    let cluster = Cells::start(node_program(), TWO).await;
    cluster.create("shop", 0).await;
    let (node, api) = (&cluster.voters[0][0], cluster.api(0).await);
    let write = async |table: String| {
        api.query(
            "shop",
            &format!("CREATE TABLE {table} AS SELECT randomblob(5000)"),
        )
        .ok()
        .await
    };
    write("first".to_owned()).await;
    let (mut eager, mut idle) = (
        EmbeddedReplica::open(node).await,
        EmbeddedReplica::open(node).await,
    );
    for (round, cell) in [1, 0, 1].into_iter().enumerate() {
        write(format!("before{round}")).await;
        cluster.move_to("shop", cell).await;
        write(format!("after{round}")).await;
        eager.sync().await;
        assert!(contains(&eager.file, format!("after{round}").as_bytes()));
        assert!(
            eager.file == EmbeddedReplica::open(node).await.file,
            "round {round}"
        );
    }
    idle.sync().await;
    assert!(idle.file == eager.file);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_for_a_uuid_keeps_its_rights_and_gains_none() {
    const ROOT: &str = "token-of-the-file";
    let (key, keys) = (
        SigningKey::generate(),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    std::fs::write(&keys, key.public_pem()).expect("write the key");
    let flags = [
        "--token-key-file",
        &keys.path().display().to_string(),
        "--token",
        ROOT,
    ];
    let mut cluster = Cells::with_flags(node_program(), TWO, &flags).await;
    cluster.add_replica("WEUR", 1, &[]).await;
    let client = |node: &Node, token: &str| {
        Client::builder(node.url())
            .token(token)
            .build()
            .expect("a client")
    };
    let root = client(&cluster.voters[0][0], ROOT);
    let uuid = root
        .create_database(NewDatabase::named("shop"))
        .await
        .expect("create")
        .uuid
        .to_string();
    root.create_database(NewDatabase::named("other").cell(CellId(1)))
        .await
        .expect("create");
    root.database("shop")
        .prepare("CREATE TABLE t(v)")
        .run()
        .await
        .expect("write");
    let token = |right| {
        let tidemark = Some([(right, vec![uuid.clone()])].into());
        key.sign(&Claims {
            tidemark,
            ..Claims::default()
        })
    };
    let (writer, mover) = (token(Right::Write), token(Right::Administer));
    let bearer = format!("Bearer {writer}");
    for cell in [1, 0].map(CellId) {
        let node = &cluster.replicas[0];
        client(node, &writer)
            .move_database(&uuid, MoveTo::Cell(cell))
            .await
            .expect_err("it may only write");
        let mover = client(node, &mover);
        let begun = mover
            .move_database(&uuid, MoveTo::Cell(cell))
            .await
            .expect("begin the move");
        let moved = mover.wait_for_move(&uuid, begun, wait::SOON, |_| ()).await;
        assert_eq!(moved.expect("move").cell, cell);
        for node in cluster.nodes() {
            for (database, sql, status) in [
                (&*uuid, "INSERT INTO t VALUES (1)", 200),
                ("shop", "INSERT INTO t VALUES (2)", 200),
                ("shop", "SELECT * FROM t", 200),
                (&uuid, "DROP TABLE t", 403),
                ("other", "SELECT 1", 403),
            ] {
                let query = node
                    .api()
                    .query(database, sql)
                    .bookmark("first-unconstrained");
                let reply = query
                    .header("authorization", &bearer)
                    .send()
                    .await
                    .expect("an answer");
                assert_eq!(
                    reply.status,
                    status,
                    "{} {database} {sql}: {}",
                    node.name(),
                    reply.text
                );
            }
            let listed = client(node, &writer).list_databases().await.expect("list");
            assert_eq!(
                Vec::from_iter(listed.iter().map(|it| it.uuid.to_string())),
                [&*uuid]
            );
        }
    }
}

fn contains(content: &[u8], part: &[u8]) -> bool {
    content.windows(part.len()).any(|window| window == part)
}

/// All files below a folder. A running node may remove some meanwhile.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path)
        } else {
            vec![path]
        }
    };
    entries.map(|entry| entry.path()).flat_map(below).collect()
}

/// Looks for the content, which is random and so survives compression, and for folders of any local id.
fn traces(folder: &Path, uuid: &str, content: &[u8]) -> Vec<PathBuf> {
    let is_named = |path: &Path| path.display().to_string().contains(&uuid[28..]);
    let has_content = |path: &Path| {
        let file = std::fs::read(path).unwrap_or_default();
        // Most of a log is zeros.
        let mut written = file.chunks(1 << 16).filter(|it| **it != [0; 1 << 16]);
        written.any(|it| contains(it, &content[6000..6016]))
    };
    let mut found = files(folder);
    found.retain(|path| is_named(path) || has_content(path));
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn no_page_of_an_eu_database_reaches_a_disk_or_store_outside() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let [outside, inside] = ["us-store", "eu-store"].map(|name| cluster.directory().join(name));
    for region in ["WEUR", "EEUR"] {
        let general = format!("--backup=file://{}/{region}", outside.display());
        let own = format!(
            "--backup-jurisdiction=eu=file://{}/{region}",
            inside.display()
        );
        cluster.add_cell(region, 1, &[&general, &own]).await;
    }
    cluster.add_replica("ENAM", 2, &["--pin", "*"]).await;
    cluster.add_replica("APAC", 0, &["--copies", "asked"]).await;
    let (api, body) = (
        cluster.api(0).await,
        json!({ "name": "shop", "jurisdiction": "eu" }),
    );
    let made = api
        .send(Method::POST, &Api::path(""), &[], body.to_string())
        .await
        .expect("an answer");
    assert_eq!(made.json["result"]["cell"], 1, "{}", made.text);
    let uuid = made.json["result"]["uuid"].as_str().expect("a UUID");
    let mut content = vec![0; 40_000];
    fastrand::Rng::with_seed(1).fill(&mut content);
    let hex = String::from_iter(content.iter().map(|byte| format!("{byte:02x}")));
    let first = api
        .query("shop", &format!("CREATE TABLE t AS SELECT x'{hex}' AS v"))
        .ok()
        .await
        .bookmark();

    for cell in [2, 1, 2] {
        let refused = Cells::begin_move(&api, "shop", 0).await.expect("an answer");
        assert!(
            refused.status == 400 && refused.text.contains("jurisdiction 'eu'"),
            "{}",
            refused.text
        );
        api.query("shop", "INSERT INTO t VALUES (1)").ok().await;
        cluster.move_to("shop", cell).await;
        for node in cluster.nodes() {
            let read = node.api().query("shop", "SELECT length(v) FROM t");
            read.clone().bookmark(&first).ok().await;
            read.header("tidemark-read", &format!("at={first}"))
                .ok()
                .await;
        }
    }
    // A replica that has fetched a later database has had the time to fetch this one.
    let free = cluster.create("free", 2).await;
    api.query("free", "CREATE TABLE t(v)").ok().await;
    for replica in &cluster.replicas {
        wait::soon("the replica has the free database", async || {
            replica
                .api()
                .query("free", "SELECT 1")
                .bookmark("first-unconstrained")
                .ok()
                .await;
            replica.database_file(&free).exists().then_some(())
        })
        .await;
    }
    // A start uploads all histories, those of the copies that were given away too.
    for cell in [1, 2] {
        cluster.voters[cell][0].stop().await;
        cluster.start_cell(cell).await;
    }
    wait::soon("the store in the EU has all four local ids", async || {
        let found = traces(&inside, uuid, &content);
        let parts = found.iter().flatten().filter_map(|part| part.to_str());
        let ids =
            std::collections::BTreeSet::from_iter(parts.filter(|part| part.ends_with(&uuid[28..])));
        (ids.len() == 4).then_some(())
    })
    .await;
    assert!(
        !traces(&inside, &free, &content).is_empty(),
        "the content can be recognised"
    );
    let disks = cluster.voters[0]
        .iter()
        .chain(&cluster.replicas)
        .map(Node::data);
    for folder in disks.chain([outside]) {
        assert!(!files(&folder).is_empty());
        assert_eq!(traces(&folder, uuid, &content), [] as [PathBuf; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_cell_on_one_backup_prefix_is_refused() {
    let mut cluster = Cells::start(node_program(), &[]).await;
    for (cell, region) in ["ENAM", "WEUR"].into_iter().enumerate() {
        let store = cluster.directory().join(region);
        let flag = format!("--backup=file://{}", store.display());
        cluster.add_cell(region, 1, &[&flag]).await;
        let is_complete = async || {
            files(&store)
                .into_iter()
                .find(|it| it.ends_with("complete"))
        };
        wait::soon("the backup is complete", is_complete).await;
        let home = format!("--home={}", cluster.voters[0][0].url());
        let mut second = cluster.node(
            &format!("second-{cell}"),
            &["primary", "--region=APAC", &home, &flag],
        );
        second.start();
        let refusal = format!("has the backups of cell {cell}: give each cell a prefix of its own");
        wait::soon("the store is refused", async || {
            second.log().contains(&refusal).then_some(())
        })
        .await;
        if cell == 0 {
            assert!(
                !wait::soon("it does not start", async || second.ended())
                    .await
                    .success()
            );
        }
        assert_eq!(
            files(&store)
                .iter()
                .filter(|it| it.ends_with("complete"))
                .count(),
            1
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_joined_from_outside_says_that_it_lacks_the_history_of_eu_databases() {
    let cluster = Cells::start(node_program(), &[("WEUR", 1), ("EEUR", 1)]).await;
    let (first, api) = (&cluster.voters[0][0], cluster.api(0).await);
    let send = async |method, path: &str, body: Value| {
        let sent = api
            .send(method, &Api::path(path), &[], body.to_string())
            .await;
        sent.expect("an answer")
    };
    for name in ["moved", "gone"] {
        let body = json!({ "name": name, "cell": 0, "jurisdiction": "eu" });
        assert_eq!(send(Method::POST, "", body).await.status, 200);
        api.query(name, "CREATE TABLE t(v)").ok().await;
    }
    cluster.move_to("moved", 1).await;
    assert_eq!(send(Method::DELETE, "gone", json!({})).await.status, 200);
    wait::soon("the source deletes its copy", async || {
        let folders = std::fs::read_dir(first.data().join("databases")).ok()?;
        // The catalogue and the registry stay.
        (folders.count() == 2).then_some(())
    })
    .await;
    let words = ["primary", "--region", "ENAM", "--join", &first.url()];
    let mut outside = cluster.node("outside", &words);
    outside.start();
    wait::soon("the new voter leads", async || {
        let (api, transfer) = (
            outside.api(),
            ["cell", "transfer", "--cluster-secret", Cells::SECRET],
        );
        let has_fetched = api.metric("tidemark_history_fetching").await.ok()? == Some(0.0);
        if has_fetched && first.api().status().await.ok()?.leading {
            first.command(cluster.directory(), &transfer).await;
        }
        api.status().await.ok()?.leading.then_some(())
    })
    .await;

    let far = cluster.api(1).await;
    wait::soon("the history is refused", async || {
        let history = far
            .get(&Api::path("moved/time_travel/history"))
            .await
            .ok()?;
        assert_eq!(history.status, 503, "{}", history.text);
        history
            .text
            .contains("outside the jurisdiction")
            .then_some(())
    })
    .await;
    let api = outside.api();
    let deleted = api.get(&format!("{}?deleted=true", Api::path(""))).await;
    let deleted = deleted.expect("an answer");
    assert_eq!(
        deleted.json["result"][0]["name"], "gone",
        "{}",
        deleted.text
    );
    let path = Api::path("gone/undelete");
    let refused = api
        .send(Method::POST, &path, &[], "{}")
        .await
        .expect("an answer");
    assert!(refused.text.contains("jurisdiction"), "{}", refused.text);
}
