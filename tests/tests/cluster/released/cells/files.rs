//! The kept files, backups and histories give back what the release had.

use std::fs::File;

use serde_json::Value;

use super::check_tokens;
use super::kept::{CELLS, Kept, REPLICAS};
use crate::released::examiner::{Examiner, assert_file_answers, list, word};

/// Verifies the directories, and restores single databases and the whole cluster, before any node has touched them.
pub(super) async fn untouched_files_are_restored(kept: &Kept<'_>, expected: &Value) {
    for data in CELLS.into_iter().chain(REPLICAS) {
        kept.run(&["verify", "--full", "--data", data]);
    }
    for file in list(&expected["files"]) {
        let cell = word(&file["cell"]);
        for source in [kept.backup(cell), vec![format!("{cell}/archive")]] {
            check_file(kept, &source, file, &["--at", word(&file["bookmark"])]);
        }
    }
    // A replica has set aside the write that a recovery lost.
    let aside = &expected["aside"];
    let folder = [word(&aside["folder"]).to_owned()];
    check_file(kept, &folder, aside, &["--accept-loss"]);

    let mut voters = CELLS.map(|cell| {
        let mut voter = kept.new_voter(&format!("restored-{cell}"), cell);
        let data = voter.data();
        kept.restore(&kept.backup(cell), &["--data", &data.to_string_lossy()]);
        voter.start();
        voter
    });
    for voter in &mut voters {
        Examiner::when_up(voter).await;
    }
    kept.cells(&["rejoin"]);
    for voter in &mut voters {
        voter.ready().await;
    }
    let examiner = Examiner::of(&voters[0]);
    examiner.databases(expected).await;
    for query in list(&expected["restored"]) {
        examiner.query(query, &[]).await;
    }
    for query in list(&expected["past"]) {
        if query["database"] == "traveller" {
            examiner.past(query, "bookmark").await;
        }
    }
    check_tokens(&examiner, expected, &[]).await;
}

/// Restores the database of a kept query as a SQLite file, and runs the query there.
pub(super) fn check_file(kept: &Kept<'_>, source: &[String], query: &Value, flags: &[&str]) {
    let folder = tempfile::tempdir_in(kept.0).expect("make a folder");
    let (data, database) = (folder.path().to_string_lossy(), word(&query["database"]));
    kept.restore(
        source,
        &[&["--data", &data, "--database", database], flags].concat(),
    );
    eprintln!("checking {database} of {source:?}");
    assert_file_answers(folder.path(), query);
}

/// Cuts the last write off a deleted database's history. Only the catalogue can tell afterwards.
pub(super) fn clip_a_history(kept: &Kept<'_>, clipped: &Value) {
    let path = kept.0.join(word(&clipped["file"]));
    let file = File::options().write(true).open(path).expect("a kept file");
    let length = clipped["bytes"].as_u64().expect("a length");
    file.set_len(length).expect("cut the file");
}
