//! A rehearsed recovery runs beside the live cluster, with a live voter's settings, and never touches that cluster.

use serde_json::json;
use tidemark_tests::{Api, Cells};

use super::lost::{CELLS, back_up};
use super::{assert_says, at_rest, cells, check, create, delete, send, tidemark, write};
use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn rehearsal_serves_its_cell_alone_whatever_its_flags() {
    let runs = [0, 1].map(async |cell| {
        let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
        create(&cluster, "far", 1 - cell).await;
        create(&cluster, "left", cell).await;
        create(&cluster, "shop", 1 - cell).await;
        cluster.move_to("shop", cell).await;
        cluster.move_to("left", 1 - cell).await;
        let listed = at_rest(&cluster).await;
        let backup = back_up(&mut cluster, cell).await;

        let store = cluster.directory().join("store");
        let archive = format!("--backup=file://{}", store.display());
        let home = format!("--home={}", cluster.voters[0][0].url());
        let advertise = format!("--advertise={}", cluster.voters[0][0].url());
        let mut voter = cluster.node("rehearsal", &["primary", &archive, &home, &advertise]);
        let [data, backup] = [voter.data(), backup].map(|path| path.display().to_string());
        let said = tidemark(&["recover", &backup, "--rehearsal", "--data", &data]).await;
        assert_says(&said.expect("recover"), &["is a rehearsal"]);
        for rows in [2, 3] {
            voter.start();
            voter.ready().await;
            let api = voter.api();
            assert_eq!(write(&api, "shop").await, rows);
            for name in ["far", "left"] {
                let query = api.query(name, "INSERT INTO t VALUES (1)");
                let reply = query.send().await.expect("the node answers");
                assert_eq!(reply.status, 404, "{name}: {}", reply.text);
            }
            let (path, new) = (Api::path(""), json!({ "name": "new" }));
            assert_eq!(send(&api, reqwest::Method::POST, &path, new).await, 200);
            let list = api.get(&path).await.expect("the node answers");
            assert_eq!(list.json["result"].as_array().map(Vec::len), Some(2));
            delete(&api, "new").await;
            assert_says(&cells(&voter, "list").await.expect("list"), &["rehearsal"]);
            let peer = format!("rejoin --peer 0={}", cluster.voters[0][0].url());
            let refusal = cells(&voter, &peer).await.expect_err("it cannot rejoin");
            assert_says(&refusal, &["can never rejoin"]);
            voter.stop().await;
        }
        assert!(!store.exists());
        let refusal = tidemark(&["recover", &backup, &data]).await;
        assert_says(
            &refusal.expect_err("no source"),
            &["belongs to a rehearsal"],
        );
        assert_eq!(at_rest(&cluster).await, listed);
        let living = [
            ("far", 1 - cell, 1),
            ("left", 1 - cell, 1),
            ("shop", cell, 1),
        ];
        check(&cluster, &living).await;
    });
    futures_util::future::join_all(runs).await;
}
