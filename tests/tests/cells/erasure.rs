//! An erased database is in no file of any node or backup, and all others keep their past.

#![allow(clippy::unwrap_used)]

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Node, Point, Reply, program, wait};

use crate::in_use::files;
use crate::node_program;
use crate::project::Project;

const MARKER: &str = "forget-me-forget-me-forget-me-4711";
/// The uploader looks for work every ten seconds.
const UPLOAD_WAIT: Duration = Duration::from_secs(90);

/// Whether these bytes have a marker, also within a zstd frame.
pub(crate) fn has(bytes: &[u8], marker: &str) -> bool {
    let is_in = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(marker);
    let mut frames =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&[0x28, 0xb5, 0x2f, 0xfd]));
    is_in(bytes)
        || frames.any(|at| {
            let mut unpacked = Vec::new();
            // What was unpacked before an error counts too.
            let _ = zstd::Decoder::new(&bytes[at..])
                .unwrap()
                .single_frame()
                .read_to_end(&mut unpacked);
            is_in(&unpacked)
        })
}

fn traces(folder: &Path) -> Vec<PathBuf> {
    let mut found = files(folder);
    found.retain(|path| {
        !path.ends_with("reserve") && has(&std::fs::read(path).unwrap_or_default(), MARKER)
    });
    found
}

async fn ask(api: &Api, method: Method, rest: &str, body: Value) -> Reply {
    api.send(method, &Api::path(rest), &[], body.to_string())
        .await
        .unwrap()
}

pub(crate) async fn done(api: &Api, method: Method, rest: &str, body: Value) -> Value {
    let mut reply = ask(api, method, rest, body).await;
    assert_eq!(reply.status, 200, "{rest}: {}", reply.text);
    reply.json["result"].take()
}

async fn write(api: &Api, database: &str, text: &str) -> String {
    let sql =
        format!("CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES ('{text}')");
    api.query(database, &sql).ok().await.bookmark()
}

async fn notes_at(api: &Api, database: &str, bookmark: &str) -> Value {
    let query = api.query(database, "SELECT count(*) AS n FROM notes");
    query
        .header("tidemark-read", &format!("at={bookmark}"))
        .ok()
        .await
        .rows()[0]["n"]
        .clone()
}

/// Starts a cell whose first voter has a backup, and returns the backup's folder.
async fn add_cell(cells: &mut Cells, region: &str, voters: usize) -> PathBuf {
    let (cell, store) = (
        cells.plan_cell(region, voters, &["--checkpoint-every=4MiB"]),
        cells.directory().join(region),
    );
    cells.voters[cell][0].add_arguments([format!("--backup=file://{}", store.display())]);
    cells.start_cell(cell).await;
    store
}

async fn is_uploaded(store: &Path) {
    wait::until("the backup has the marker", UPLOAD_WAIT, async || {
        traces(store).pop()
    })
    .await;
}

/// Restores all databases from a backup, and returns their folder.
async fn restore(cells: &Cells, store: &Path) -> PathBuf {
    let (from, to) = (
        format!("file://{}", store.display()),
        store.with_extension("recovered"),
    );
    let mut recover = std::process::Command::new(&cells.program);
    let ran = program::run(
        recover.args(["recover", &from, "--data"]).arg(&to),
        wait::SOON,
    )
    .await
    .unwrap();
    assert!(ran.success(), "{ran:?}");
    to
}

#[tokio::test(flavor = "multi_thread")]
async fn marker_that_was_moved_branched_and_undeleted_is_erased_from_every_disk_and_backup() {
    let mut cells = Cells::start(node_program(), &[]).await;
    let stores = [
        add_cell(&mut cells, "ENAM", 3).await,
        add_cell(&mut cells, "WEUR", 1).await,
    ];
    cells.add_replica("APAC", 0, &["--pin", "tenant*"]).await;
    cells
        .add_replica("OC", 0, &["--copies", "asked", "--pin", "tenant*"])
        .await;
    let api = cells.replicas[0].api();
    let (first, _) = (
        cells.create("tenant", 0).await,
        cells.create("other", 0).await,
    );
    let mut past = Vec::new();
    for cell in [0, 1, 0, 1] {
        for (database, text) in [("tenant", MARKER), ("other", "mine")] {
            cells.move_to(database, cell).await;
            let bookmark = write(&api, database, text).await;
            past.extend((database == "other").then_some(bookmark));
        }
        // Fill log segments, so that some are kept for reuse.
        api.query(
            "tenant",
            "CREATE TABLE IF NOT EXISTS big AS SELECT zeroblob(5000000)",
        )
        .ok()
        .await;
    }
    for (source, name) in [("tenant", "tenant-old"), ("tenant-old", "tenant-test")] {
        done(
            &api,
            Method::POST,
            &format!("{source}/branch"),
            json!({ "name": name }),
        )
        .await;
    }
    cells.move_to("tenant-test", 0).await;
    for name in ["tenant-old", "tenant"] {
        done(&api, Method::DELETE, name, Value::Null).await;
    }
    let uuid = done(&api, Method::POST, "tenant/undelete", json!({})).await["uuid"].take();
    let uuid = uuid.as_str().unwrap();
    write(&api, "tenant", MARKER).await;
    done(
        &api,
        Method::POST,
        "tenant/export",
        json!({ "output_format": "polling" }),
    )
    .await;
    for store in &stores {
        is_uploaded(store).await;
    }
    for node in cells.nodes() {
        let has_copy = async || {
            let read = node
                .api()
                .query("tenant", "SELECT * FROM notes")
                .bookmark("first-unconstrained");
            read.ok().await;
            traces(&node.data()).pop()
        };
        wait::soon("the node has the marker", has_copy).await;
    }

    let project = Project::new(&cells.replicas[0]);
    let refused = project.fails("db erase tenant", &[]).await;
    assert!(
        refused.err.contains("another database: tenant-test."),
        "{refused:?}"
    );
    let by_route = api
        .send(
            Method::POST,
            &format!("/tidemark/v1/erasures/{uuid}"),
            &[],
            "",
        )
        .await
        .unwrap();
    assert!(
        by_route.status == 400 && by_route.text.contains("tenant-test"),
        "{}",
        by_route.text
    );
    assert!(
        project
            .fails("db erase tenant --status", &[])
            .await
            .err
            .contains("is not erased")
    );

    let away = if cells.leader(0).await == 2 { 1 } else { 2 };
    cells.voters[0][away].kill();
    let partial = project
        .fails("db erase tenant --with-branches --wait 0s", &[])
        .await;
    assert!(
        partial
            .out
            .contains(&format!("left: node {}", Cells::voter_id(0, away))),
        "{partial:?}"
    );
    for database in ["tenant", "tenant-old", "tenant-test", &first, uuid] {
        let refused = ask(
            &api,
            Method::POST,
            &format!("{database}/undelete"),
            json!({}),
        )
        .await;
        assert!(
            refused.text.contains("was erased"),
            "{database}: {}",
            refused.text
        );
    }
    let deleted = api
        .get(&format!("{}?deleted=true", Api::path("")))
        .await
        .unwrap();
    assert_eq!(deleted.json["result"], json!([]));

    cells.voters[0][away].start();
    let report = project
        .ok("db erase --status --json --wait 150s", &[uuid])
        .await
        .json();
    assert_eq!(
        (&report["nodes"], report["erased"].as_array().unwrap().len()),
        (&json!(6), 4),
        "{report}"
    );
    assert_eq!(traces(cells.directory()), Vec::<PathBuf>::new());

    // A replay of the logs must bring nothing back either.
    for cell in 0..2 {
        cells.kill_cell(cell);
        cells.start_cell(cell).await;
    }
    for (count, bookmark) in (1..).zip(&past) {
        assert_eq!(notes_at(&api, "other", bookmark).await, count);
    }
    project.ok("db erase --json", &[uuid]).await;
    for store in &stores {
        restore(&cells, store).await;
    }
    assert_eq!(traces(cells.directory()), Vec::<PathBuf>::new());
}

/// A large branch's history begins with a link to its parent's, so erasing the parent could break it.
#[tokio::test(flavor = "multi_thread")]
async fn large_branch_that_is_kept_has_its_whole_past_and_nothing_later_of_its_parent() {
    let mut cells = Cells::start(node_program(), &[]).await;
    let store = add_cell(&mut cells, "ENAM", 1).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    api.create("tenant").await;
    write(&api, "tenant", "shared").await;
    api.query("tenant", "CREATE TABLE big AS SELECT zeroblob(17000000)")
        .ok()
        .await;
    done(
        &api,
        Method::POST,
        "tenant/branch",
        json!({ "name": "kept" }),
    )
    .await;
    let past = [
        write(&api, "kept", "one").await,
        write(&api, "kept", "two").await,
    ];
    write(&api, "tenant", MARKER).await;
    is_uploaded(&store).await;
    let has_link = || {
        files(&cells.voters[0][0].data())
            .iter()
            .any(|it| it.extension().is_some_and(|it| it == "origin"))
    };
    assert!(has_link());

    let report = project
        .ok("db erase tenant --keep-branches --wait 150s", &[])
        .await;
    assert!(
        report.out.contains("kept the branch kept") && !has_link(),
        "{report:?}"
    );
    assert_eq!(
        [
            notes_at(&api, "kept", &past[0]).await,
            notes_at(&api, "kept", &past[1]).await
        ],
        [2, 3]
    );
    let recovered = restore(&cells, &store).await;
    assert!(
        files(&recovered)
            .iter()
            .any(|it| it.ends_with("main.db") && it.metadata().unwrap().len() > 17_000_000)
    );
    assert_eq!(traces(cells.directory()), Vec::<PathBuf>::new());

    // A new database of the name has nothing to do with the erased one.
    api.create("tenant").await;
    let bookmark = write(&api, "tenant", "new").await;
    done(&api, Method::DELETE, "tenant", Value::Null).await;
    done(&api, Method::POST, "tenant/undelete", json!({})).await;
    assert_eq!(notes_at(&api, "tenant", &bookmark).await, 1);
}

/// An erasure must not report success while the store has a backup that the uploader has not seen.
#[tokio::test(flavor = "multi_thread")]
async fn report_names_an_abandoned_backup_and_an_earlier_database_of_the_name() {
    let mut cells = Cells::start(node_program(), &[]).await;
    let store = add_cell(&mut cells, "ENAM", 1).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    let earlier = api.create("tenant").await;
    done(&api, Method::DELETE, "tenant", Value::Null).await;
    api.create("tenant").await;
    write(&api, "tenant", MARKER).await;
    is_uploaded(&store).await;
    // The voter begins another backup, as a recovered one does.
    cells.voters[0][0].stop().await;
    let name_file = cells.voters[0][0].data().join("archive/copy");
    let abandoned = std::fs::read_to_string(&name_file).unwrap();
    std::fs::remove_file(name_file).unwrap();
    cells.start_cell(0).await;

    let first = project.fails("db erase tenant --wait 0s", &[]).await;
    assert!(first.err.contains(&earlier), "{first:?}");
    let names_it = async || {
        project
            .fails("db erase tenant --status", &[])
            .await
            .out
            .contains(abandoned.trim())
            .then_some(())
    };
    wait::until(
        "the report names the abandoned backup",
        UPLOAD_WAIT,
        names_it,
    )
    .await;
    std::fs::remove_dir_all(store.join(abandoned.trim())).unwrap();
    project.ok("db erase tenant --status --wait 60s", &[]).await;
    assert_eq!(traces(cells.directory()), Vec::<PathBuf>::new());
}

/// An erasure must not report success because the leader dropped a hung replica while the command waited for it.
#[tokio::test(flavor = "multi_thread")]
async fn replica_that_hangs_is_named_until_it_has_removed_its_copy() {
    let mut cells = Cells::start(node_program(), &[]).await;
    add_cell(&mut cells, "ENAM", 1).await;
    cells.add_replica("APAC", 0, &[]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    let uuid = api.create("tenant").await;
    write(&api, "tenant", MARKER).await;
    let replica = &cells.replicas[0];
    let has_copy = async || (!traces(&replica.data()).is_empty()).then_some(());
    wait::until("the replica has the marker", UPLOAD_WAIT, has_copy).await;

    replica.freeze();
    let report = project.fails("db erase tenant --wait 20s", &[]).await;
    assert!(report.out.contains("in APAC: It"), "{report:?}");
    wait::until("the leader loses the replica", UPLOAD_WAIT, async || {
        let map = api.get("/tidemark/v1/cluster").await.unwrap();
        (!map.text.contains("APAC")).then_some(())
    })
    .await;
    let report = project.fails("db erase --status", &[&uuid]).await;
    assert!(report.out.contains("in APAC: It"), "{report:?}");
    replica.thaw();
    let is_clean = async || traces(&replica.data()).is_empty().then_some(());
    wait::until("the replica removes its copy", UPLOAD_WAIT, is_clean).await;
    project.ok("db erase --status --wait 60s", &[&uuid]).await;
}

/// Waits until the home cell has registered the replica in `region`, and returns its id.
async fn recorded(api: &Api, region: &str) -> String {
    wait::soon("the home records the replica", async || {
        let known = api.get("/tidemark/v1/replicas").await.ok()?;
        let mut replicas = known.json["result"].as_array()?.iter();
        let replica = replicas.find(|it| it["region"] == region)?;
        Some(replica["node"].as_str()?.to_owned())
    })
    .await
}

/// Erasure and usage reports must not claim to be complete while a replica is down that no running node has seen.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_died_before_an_erasure_are_named_until_they_are_forgotten() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let uuid = cells.create("tenant", 1).await;
    write(&cells.api(1).await, "tenant", MARKER).await;
    let on_demand = ["--copies", "asked", "--pin", "tenant"];
    cells.add_replica("APAC", 0, &on_demand).await;
    let parent = format!("--parent={}", cells.replicas[0].url());
    cells
        .add_replica("OC", 0, &[&on_demand[..], &[&parent]].concat())
        .await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    let ids = [recorded(&api, "APAC").await, recorded(&api, "OC").await];
    let refused = project.fails("db erase tenant --forget", &[&ids[0]]).await;
    assert!(refused.err.contains("a connected replica"), "{refused:?}");

    let by_route = format!("/tidemark/v1/replicas/{}", ids[1]);
    let refused = api.send(Method::DELETE, &by_route, &[], "").await.unwrap();
    assert!(refused.text.contains("is connected"), "{}", refused.text);

    cells.replicas.iter_mut().for_each(|it| it.kill());
    for cell in [1, 0] {
        cells.kill_cell(cell);
        cells.start_cell(cell).await;
    }
    let report = project.fails("db erase tenant --wait 0s", &[]).await;
    let usage = project.fails("usage collect --no-sizes", &[]).await;
    for id in &ids {
        let advice = format!("add --forget {id}");
        assert!(report.out.contains(&advice), "{report:?}");
        assert!(usage.err.contains(&advice), "{usage:?}");
    }

    let forget = [
        "db erase --status --forget",
        "db erase --status --wait 60s --forget",
    ];
    let report = project.fails(forget[0], &[&ids[0], &uuid]).await;
    assert!(
        !report.out.contains(&ids[0]) && report.out.contains(&ids[1]),
        "{report:?}"
    );
    project.ok(forget[1], &[&ids[1], &uuid]).await;
    // Each replica, including the child, is registered again before its stream begins.
    for (replica, id) in cells.replicas.iter_mut().zip(&ids) {
        let welcomes = |log: String| log.matches("replication is connected").count();
        let before = welcomes(replica.log());
        replica.start();
        let is_welcomed = async || (welcomes(replica.log()) > before).then_some(());
        wait::soon("the replica follows", is_welcomed).await;
        let known = api.get("/tidemark/v1/replicas").await.unwrap();
        assert!(known.text.contains(id), "{}", known.text);
    }
}

/// A replica must get no data while it is registered only in the memory of a leader or a parent replica.
#[tokio::test(flavor = "multi_thread")]
async fn new_replicas_get_nothing_until_they_are_recorded_and_known_ones_do_not_wait() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    cells.create("tenant", 0).await;
    write(&cells.api(0).await, "tenant", MARKER).await;
    cells.add_replica("APAC", 0, &[]).await;
    let recording = |actions| Point::Set {
        name: "primary::record_replicas",
        actions,
    };
    cells.voters[0][0].set_point(&recording("return")).await;
    cells.replicas[0].kill_and_restart().await;
    let bookmark = write(&cells.api(0).await, "tenant", "later").await;
    let known = cells.replicas[0].api();
    let read = known
        .query("tenant", "SELECT * FROM notes")
        .bookmark(&bookmark);
    read.header("tidemark-on-miss", "error").ok().await;

    let upstream = format!("--upstream={}", cells.voters[0][0].url());
    let parent = format!("--parent={}", cells.replicas[0].url());
    let mut new = [
        cells.node("direct", &["replica", "--region=OC", &upstream]),
        cells.node("child", &["replica", "--region=WEUR", &upstream, &parent]),
    ];
    new.iter_mut().for_each(Node::start);
    for replica in &new {
        let is_told = async || replica.log().contains("must record a new").then_some(());
        wait::soon("the replica is turned away, and says why", is_told).await;
        assert_eq!(traces(&replica.data()), [] as [PathBuf; 0]);
    }

    cells.voters[0][0].set_point(&recording("off")).await;
    for replica in &mut new {
        let has_copy = async || (!traces(&replica.data()).is_empty()).then_some(());
        wait::until("the replica has the marker", UPLOAD_WAIT, has_copy).await;
        replica.kill();
    }
    cells.kill_cell(0);
    cells.start_cell(0).await;
    let project = Project::new(&cells.voters[0][0]);
    let report = project.fails("db erase tenant --wait 0s", &[]).await;
    for region in ["in OC: It", "in WEUR: It"] {
        assert!(report.out.contains(region), "{report:?}");
    }
}

/// Reports must not miss a replica known only to a removed cell, or one that shares another's id.
#[tokio::test(flavor = "multi_thread")]
async fn replica_of_a_removed_cell_and_one_with_a_copied_id_are_named() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let (api, project) = (cells.api(0).await, Project::new(&cells.voters[0][0]));
    cells.add_replica("APAC", 1, &[]).await;
    cells.add_replica("OC", 0, &[]).await;
    let away = recorded(&api, "APAC").await;
    cells.replicas[0].kill();
    for step in ["drain 1", "remove 1 --forget-history"] {
        let done = crate::operate::cells(&cells.voters[0][0], step).await;
        done.expect(step);
    }
    api.create("tenant").await;
    let report = project.fails("db erase tenant --wait 0s", &[]).await;
    assert!(
        report.out.contains(&format!("--forget {away}")),
        "{report:?}"
    );

    let copied = recorded(&api, "OC").await;
    cells.add_replica("OC", 0, &[]).await;
    cells.replicas[2].stop().await;
    let identity = |replica: usize| cells.replicas[replica].data().join("node.toml");
    std::fs::copy(identity(1), identity(2)).unwrap();
    cells.replicas[2].start();
    wait::soon("the leader notices the second replica", async || {
        let known = api.get("/tidemark/v1/replicas").await.ok()?;
        (known.text.matches(&copied).count() == 2).then_some(())
    })
    .await;
    cells.replicas[1].kill();
    let shared = format!("erase their data directories, and add --forget {copied}");
    let report = project.fails("db erase tenant --status", &[]).await;
    let usage = project.fails("usage collect --no-sizes", &[]).await;
    assert!(report.out.contains(&shared), "{report:?}");
    assert!(usage.err.contains(&shared), "{usage:?}");
}

/// Checks that erasure and usage collection fail and mention `event`. Returns the id that the operator must confirm.
async fn asks_to_confirm(project: &Project, uuid: &str, event: &str) -> String {
    let report = project.fails("db erase --wait 0s", &[uuid]).await;
    let usage = project.fails("usage collect --no-sizes", &[]).await;
    let line = report.out.lines().find(|line| line.contains(event));
    let line = line.unwrap_or_else(|| panic!("{report:?}"));
    assert!(
        usage.err.contains(line.trim_start_matches("left: ")),
        "{usage:?}"
    );
    line.rsplit(' ').next().unwrap().to_owned()
}

/// An erasure must not report success when a replica's only registration may have been lost with its cell.
#[tokio::test(flavor = "multi_thread")]
async fn reports_fail_after_each_loss_of_a_cell_until_the_operator_confirms() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let project = Project::new(&cells.voters[0][0]);
    let uuid = cells.create("tenant", 0).await;
    let confirm = "db erase --status --wait 60s --forget";

    cells.recover(1, "WEUR").await;
    let recovered = asks_to_confirm(&project, &uuid, "cell 1 was recovered").await;
    project.ok(confirm, &[&recovered, &uuid]).await;
    cells.kill_cell(1);
    cells.start_cell(1).await;
    project.ok("db erase --status --wait 60s", &[&uuid]).await;

    cells.kill_cell(1);
    let removed = crate::operate::cells(&cells.voters[0][0], "remove 1 --lost").await;
    removed.expect("remove the cell");
    let lost = asks_to_confirm(&project, &uuid, "cell 1 was removed as lost").await;
    project
        .fails("db erase --status --forget", &[&recovered, &uuid])
        .await;
    project.ok(confirm, &[&lost, &uuid]).await;
}
