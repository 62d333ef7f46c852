//! Backups and checks say which part of a cluster they cover.

use super::*;

async fn db(node: &Node, words: &str) -> String {
    let line = format!("db {words} --url {}", node.url());
    tidemark(&Vec::from_iter(line.split(' ')))
        .await
        .expect(words)
}

#[tokio::test]
async fn database_that_gets_into_a_cell_without_a_backup_is_warned_of() {
    const WARNING: &str = "cell 1 has no backup";
    let mut cluster = Cells::start(node_program(), &[]).await;
    let store = |name| format!("--backup=file://{}/{name}", cluster.directory().display());
    let (of_home, of_other) = (store("home"), store("other"));
    cluster.add_cell("ENAM", 1, &[&of_home]).await;
    cluster.add_cell("WEUR", 3, &[]).await;
    let home = &cluster.voters[0][0];
    let said = db(home, "create shop --cell 0").await;
    assert!(!said.contains("backup"), "{said}");
    assert_says(&db(home, "info shop").await, &["backup       yes"]);
    assert_says(&db(home, "move shop --to weur").await, &[WARNING]);
    assert_says(&db(home, "info shop").await, &["backup       no"]);
    assert_says(&db(home, "create late --cell 1").await, &[WARNING]);
    assert_says(&cells(home, "drain 0").await.expect("drain"), &[WARNING]);
    assert_says(
        &cells(home, "list").await.expect("list"),
        &["backup", " yes ", " no "],
    );
    let logs = String::from_iter(cluster.nodes().map(Node::log));
    assert_says(
        &logs,
        &[
            "moves to a cell without a backup",
            "created in a cell without a backup",
        ],
    );

    // One voter with a backup is enough, and it need not lead.
    let follower = (cluster.leader(1).await + 1) % 3;
    cluster.voters[1][follower].add_arguments([of_other]);
    cluster.voters[1][follower].kill_and_restart().await;
    wait::soon("the cell has a backup", async || {
        let said = db(&cluster.voters[0][0], "info shop").await;
        said.contains("backup       yes").then_some(())
    })
    .await;
}

#[tokio::test]
async fn verify_checks_every_cell_or_fails() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    create(&cluster, "patients", 1).await;
    let words = ["verify", "--url", &cluster.voters[0][0].url()];
    let said = tidemark(&words).await.expect("both cells answer");
    assert_says(
        &said,
        &["patients", "catalogue of cell 1", "all copies agree"],
    );
    cluster.kill_cell(1);
    let said = tidemark(&words).await.expect_err("a cell is away");
    assert_says(&said, &["NOT CHECKED: cell 1 (WEUR)"]);
    assert!(!said.contains("all copies agree"), "{said}");
}

#[tokio::test]
async fn verify_of_one_cell_fails_without_its_leader() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1)]).await;
    cluster.add_replica("WEUR", 0, &[]).await;
    let (voter, replica) = (cluster.voters[0][0].url(), cluster.replicas[0].url());
    let words = ["verify", "--url", &replica];
    let said = tidemark(&words).await.expect("the leader answers");
    assert_says(&said, &["all copies agree", &voter]);
    cluster.kill_cell(0);
    let said = tidemark(&words).await.expect_err("the leader is away");
    assert_says(&said, &["NOT CHECKED: the leader"]);
    assert!(!said.contains("all copies agree"), "{said}");
}

#[tokio::test]
async fn recovery_calls_only_the_database_unlisted_that_did_not_come_back() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let back = create(&cluster, "back", 0).await;
    let away = create(&cluster, "away", 0).await;
    for cell in [1, 0, 1, 0] {
        cluster.move_to("back", cell).await;
    }
    for cell in [1, 0, 1] {
        cluster.move_to("away", cell).await;
    }
    at_rest(&cluster).await;
    cluster.voters[0][0].stop().await;
    let data = cluster.voters[0][0].data().display().to_string();
    let said = tidemark(&["recover", &data]).await.expect("recover");
    assert_says(
        &said,
        &["back: ", &format!("the catalogue does not list {away}: ")],
    );
    assert!(!said.contains("PAST LOST"), "{said}");

    // Leave empty history folders from the databases' first time in this cell.
    for uuid in [&back, &away] {
        let folder = cluster.voters[0][0].data().join("archive").join(uuid);
        std::fs::remove_dir_all(&folder).expect("remove a history");
        std::fs::create_dir(&folder).expect("make a folder");
    }
    let said = tidemark(&["recover", &data]).await.expect("recover");
    for (name, uuid) in [("back", &back), ("away", &away)] {
        let lost = format!("PAST LOST: the history of {name} ({uuid}) before its move to cell 1");
        assert_says(&said, &[&lost]);
    }
    assert_eq!(said.matches("PAST LOST").count(), 2, "{said}");
}
