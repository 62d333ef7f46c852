//! A primary, its replica and the copy of its history, as the second release left them. They answer what that release
//! did, about the present and the past, and all three go on from there.
//!
//! `tests/released/README.md` says what is in them. With less than 2 GiB of free disk a node forgets its past, and these
//! tests fail.

use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use tidemark_tests::Node;

use super::examiner::{Examiner, list, own_copy, word};
use super::{HISTORY, SECOND, kept_node, tidemark, unpacked};

#[tokio::test(flavor = "multi_thread")]
async fn killed_cluster_of_the_second_release_answers_as_it_did_and_goes_on() {
    check("killed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_cluster_of_the_second_release_answers_as_it_did_and_goes_on() {
    check("clean").await;
}

async fn check(end: &str) {
    let (directory, expected) = unpacked(SECOND, end);
    let kept = Kept::new(directory.path());
    for data in ["data", "replica"] {
        tidemark(kept.root, &["verify", "--full", "--data", data]);
    }
    untouched_history_is_restored(&kept, &expected).await;

    let mut primary = kept.primary("primary");
    primary.add_arguments(["--archive".to_owned()]);
    primary.add_arguments(kept.offsite.clone());
    let mut replica = kept_node(kept.root, "follower", &["replica", "--region", "WEUR"]);
    replica.add_arguments(["--upstream".to_owned(), primary.url()]);
    for (node, data) in [(&primary, "data"), (&replica, "replica")] {
        std::fs::rename(kept.root.join(data), node.data()).expect("move a node's files");
    }
    replica_answers_without_its_primary(&mut replica, &expected).await;
    primary.start();
    primary.ready().await;
    let examiner = Examiner::of(&primary);
    primary_answers(&examiner, &expected).await;
    history_is_usable(&examiner, &expected).await;

    let (written, bookmark) = examiner.write().await;
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64();
    Examiner::of(&replica)
        .query(&written, &own_copy(&bookmark))
        .await;
    examiner.backup_has(now).await;
    primary.kill();
    replica.kill();
    let again = kept.restored("again").await;
    for query in [&written, &expected["undo"], &expected["deleted"]] {
        Examiner::of(&again).query(query, &[]).await;
    }
}

/// Restores a cluster from the copy, and a past state as a file from both the copy and the node's own history.
async fn untouched_history_is_restored(kept: &Kept<'_>, expected: &Value) {
    let restored = kept.restored("restored").await;
    let examiner = Examiner::of(&restored);
    examiner.databases(expected).await;
    for query in [list(&expected["restored"]), list(&expected["tokens"])].concat() {
        examiner.query(&query, &[]).await;
    }

    let past = &expected["past"][2];
    let own = ["data/archive".to_owned()];
    for (folder, source) in [("from-copy", kept.offsite.as_slice()), ("from-own", &own)] {
        let at = word(&past["bookmark"]);
        kept.restore(
            source,
            &["--data", folder, "--database", "diary", "--at", at],
        );
        let file = std::fs::metadata(kept.root.join(folder).join("diary.db"));
        assert_eq!(
            file.expect("a restored file").len(),
            past["bytes"],
            "{folder}"
        );
    }
}

async fn replica_answers_without_its_primary(replica: &mut Node, expected: &Value) {
    replica.start();
    let examiner = Examiner::when_up(replica).await;
    // The database `alone` is not replicated.
    for query in list(&expected["queries"])
        .iter()
        .filter(|query| query["database"] != "alone")
    {
        let bookmark = word(&expected["bookmarks"][word(&query["database"])]);
        examiner.query(query, &own_copy(bookmark)).await;
    }
    for query in list(&expected["tokens"]) {
        examiner
            .query(query, &[("x-d1-bookmark", "first-unconstrained")])
            .await;
    }
}

async fn primary_answers(examiner: &Examiner, expected: &Value) {
    // The trail comes first, because the refused tokens add to it.
    assert_eq!(
        examiner.get("/tidemark/v1/audit?limit=1000").await,
        expected["audit"]
    );
    assert_eq!(
        examiner.get("/tidemark/v1/tokens/revoked").await,
        expected["revoked"]
    );
    examiner.present(expected).await;
    examiner.repeat(&expected["repeat"]).await;
    for query in list(&expected["tokens"]) {
        examiner.query(query, &[]).await;
    }
    for query in list(&expected["past"]) {
        examiner.past(query, "bookmark").await;
        examiner.past(query, "time").await;
    }
}

/// Undeletes a database, branches from a past state and undoes a restore.
async fn history_is_usable(examiner: &Examiner, expected: &Value) {
    let deleted = &expected["deleted"];
    // That release did not record its deletions, so the answer warns.
    examiner.undelete(word(&deleted["database"]), &[7911]).await;
    examiner.query(deleted, &[]).await;
    examiner.past(&deleted["earlier"], "bookmark").await;

    let mut past = expected["past"][1].clone();
    let branch = json!({ "name": "new-branch", "bookmark": past["bookmark"] });
    examiner.post("diary/branch", &branch).await;
    past["database"] = json!("new-branch");
    examiner.query(&past, &[]).await;

    let undo = &expected["undo"];
    let restore = format!(
        "diary/time_travel/restore?bookmark={}",
        word(&undo["bookmark"])
    );
    examiner.post(&restore, &json!({})).await;
    examiner.query(undo, &[]).await;
}

/// The unpacked directories and keys.
struct Kept<'d> {
    root: &'d Path,
    /// The place of the copy of the history, and the flag with its key if it is encrypted.
    offsite: Vec<String>,
}

impl<'d> Kept<'d> {
    fn new(root: &'d Path) -> Self {
        let mut offsite = vec![format!("file://{}/offsite", root.display())];
        let key = root.join("archive.key");
        if key.exists() {
            offsite.extend(["--archive-key".to_owned(), key.display().to_string()]);
        }
        Self { root, offsite }
    }

    /// Starts a primary that is restored from the copy.
    async fn restored(&self, name: &str) -> Node {
        let mut node = self.primary(name);
        self.restore(&self.offsite, &["--data", &node.data().to_string_lossy()]);
        node.start();
        node.ready().await;
        node
    }

    fn restore(&self, source: &[String], more: &[&str]) {
        let mut words = vec!["restore", "--from"];
        words.extend(source.iter().map(String::as_str));
        words.extend(more);
        tidemark(self.root, &words);
    }

    fn primary(&self, name: &str) -> Node {
        kept_node(self.root, name, &["primary", "--history", HISTORY])
    }
}
