//! A tenant's size limit, and its name in load reports, follow its database through moves.

#![allow(clippy::unwrap_used)]

use std::process::Output;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Node, wait};

use crate::names::{result, send};
use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];
const KIB: u64 = 1024;

async fn command(node: &Node, line: &str) -> Output {
    node.command("/".as_ref(), &Vec::from_iter(line.split(' ')))
        .await
}

async fn run(node: &Node, line: &str) -> String {
    let ran = command(node, line).await;
    assert!(ran.status.success(), "{line}: {ran:?}");
    String::from_utf8(ran.stdout).unwrap()
}

/// Adds a page at a time until that is refused, and returns the size then and the message.
async fn fill(api: &Api, database: &str) -> (u64, String) {
    let sql = "CREATE TABLE IF NOT EXISTS t (v); INSERT INTO t VALUES (randomblob(3000))";
    for _ in 0..100 {
        let reply = api.query(database, sql).send().await.unwrap();
        if reply.status != 200 {
            assert!(reply.error().1.ends_with("SQLITE_FULL"), "{}", reply.text);
            let described = result(&api.get(&Api::path(database)).await.unwrap());
            return (
                described["file_size"].as_u64().unwrap(),
                reply.error().1.to_owned(),
            );
        }
    }
    panic!("{database} has no limit");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_is_exact_and_outlasts_moves_deletions_and_restarts() {
    let mut cells = Cells::with_flags(node_program(), TWO, &["--database-size", "96KiB"]).await;
    let (api, home) = (cells.api(0).await, &cells.voters[0][0]);
    run(home, "db create shop --cell 0 --size-limit 32KiB").await;
    cells.create("plain", 0).await;
    let (size, message) = fill(&api, "shop").await;
    assert_eq!(size, 32 * KIB);
    assert!(message.contains("its size limit"), "{message}");
    assert_eq!(fill(&api, "plain").await.0, 96 * KIB);

    assert_eq!(
        run(home, "db edit shop --size-limit 48KiB").await,
        "shop may grow to 48.00 KiB\n"
    );
    // D1's clients PUT only the settings that D1 has. That must keep the size limit.
    let replace = json!({ "read_replication": { "mode": "auto" } });
    assert_eq!(
        result(&send(&api, Method::PUT, "shop", replace, 1).await)["size_limit"],
        48 * KIB
    );
    cells.move_to("shop", 1).await;
    assert_eq!(fill(&api, "shop").await.0, 48 * KIB);

    run(home, "db edit shop --size-limit 128KiB").await;
    run(home, "db branch shop twin").await;
    run(home, "db delete shop").await;
    let undeleted = async || {
        command(home, "db undelete shop")
            .await
            .status
            .success()
            .then_some(())
    };
    wait::soon("the home has heard of the deletion", undeleted).await;
    cells.kill_cell(1);
    cells.start_cell(1).await;
    let (api, home) = (cells.api(1).await, &cells.voters[0][0]);
    for name in ["shop", "twin"] {
        assert_eq!(fill(&api, name).await.0, 128 * KIB, "{name}");
    }
    assert!(
        run(home, "db info twin")
            .await
            .contains("size limit   128.00 KiB")
    );

    // The database now exceeds the default limit, but can still reuse its existing pages.
    run(home, "db edit shop --size-limit default").await;
    api.query("shop", "DELETE FROM t").ok().await;
    let (size, message) = fill(&api, "shop").await;
    assert_eq!(size, 128 * KIB);
    assert!(message.contains("--database-size"), "{message}");
    for limit in [json!(0), json!(-1), json!("1GiB"), json!(u64::MAX)] {
        let refused = send(
            &api,
            Method::PATCH,
            "shop",
            json!({ "size_limit": limit }),
            2,
        )
        .await;
        assert_eq!(refused.status, 400, "{}", refused.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn top_names_a_moved_database_while_its_statement_still_runs() {
    let mut cells = Cells::start(node_program(), TWO).await;
    for name in ["report", "writer", "idle"] {
        cells.create(name, 0).await;
        let table = "CREATE TABLE t AS SELECT 1 AS v";
        cells.api(0).await.query(name, table).ok().await;
        cells.move_to(name, 1).await;
    }
    cells.add_replica("WEUR", 1, &[]).await;
    let (leader, replica) = (&cells.voters[1][0], &cells.replicas[0]);
    // A new replica forwards requests for a database that it does not have yet.
    wait::soon("the replica has its copy", async || {
        let read = replica.api().query("report", "SELECT v FROM t");
        let read = read.bookmark("first-unconstrained").ok().await;
        (read.meta()["served_by_primary"] == false).then_some(())
    })
    .await;
    let endless =
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n) SELECT count(*) FROM n";
    let report = replica
        .api()
        .query("report", endless)
        .bookmark("first-unconstrained");
    let report = report
        .header("tidemark-deadline", "120s")
        .header("tidemark-on-miss", "error");
    let load = async {
        let (api, report) = (leader.api(), report.send());
        let writes = async {
            loop {
                api.query("writer", "UPDATE t SET v = v + 1").ok().await;
            }
        };
        tokio::select! {
            ended = report => panic!("the report has ended: {ended:?}"),
            () = writes => {}
        }
    };
    let urls = format!("top --seconds 1 --url {}", leader.url());
    let measure = async {
        let lines = wait::soon("both databases show", async || {
            let printed = run(replica, &format!("{urls} --json --order rows")).await;
            let lines = Vec::from_iter(
                printed
                    .lines()
                    .map(|it| serde_json::from_str::<Value>(it).unwrap()),
            );
            (lines.len() == 2 && lines[0]["requests"] != 0).then_some(lines)
        })
        .await;
        let of =
            |line: &Value| [&line["name"], &line["node"]].map(|it| it.as_str().unwrap().to_owned());
        assert_eq!(of(&lines[0]), ["writer".to_owned(), leader.url()]);
        assert_eq!(of(&lines[1]), ["report".to_owned(), replica.url()]);
        for figure in ["rows_written", "wait_us", "bytes_sent"] {
            assert!(
                lines[0][figure].as_u64() > Some(0),
                "{figure}: {}",
                lines[0]
            );
        }
        assert!(
            lines[1]["processor_us"].as_u64() > Some(0) && lines[1]["requests"] == 0,
            "{}",
            lines[1]
        );
        wait::soon("the table has its limit", async || {
            let table = run(replica, &format!("{urls} -n 1")).await;
            (table.contains("rows written/s") && table.ends_with("and 1 more\n")).then_some(())
        })
        .await;
    };
    tokio::select! {
        () = load => {}
        () = measure => {}
    }

    // A node that is away fails the command, and the others are still shown.
    let away = replica.url();
    cells.replicas[0].kill();
    let ran = command(
        &cells.voters[1][0],
        &format!("top --seconds 1 --url {away}"),
    )
    .await;
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(
        !ran.status.success() && said.contains(&format!("{away} was not measured")),
        "{ran:?}"
    );
    assert!(!ran.stdout.is_empty());
}
