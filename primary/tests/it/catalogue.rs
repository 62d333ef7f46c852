//! Upgrading the catalogue of an earlier version.

use std::time::{Duration, Instant};

use tidemark_engine::{CheckpointMode, Control, Database, Opened, Options, Stamp};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::node::ListDatabases;
use tidemark_protocol::render::{AnswerBounds, Renderer, RowShape, ServedBy, ValueForm};
use tidemark_protocol::{Lists, LocalId, Position, Seq, Statement};

use crate::calls::Operations;
use crate::harness::{create, start, start_again};

/// Turns a catalogue into one of an earlier version, without the table and triggers that number its changes.
const WITHOUT_CHANGES: &str = "DROP TRIGGER note_made; DROP TRIGGER note_edited; \
    DROP TRIGGER note_deleted; DROP TABLE changes; DELETE FROM settings WHERE key = 'changes'";

/// Runs `sql` on a stopped node's catalogue. Also updates the `chain` file, against which the node checks log entries.
fn rewrite(directory: &DiskPath, sql: &str) {
    let files = directory
        .join("databases")
        .join(LocalId::CATALOGUE.to_string());
    let opened = Database::open(&files, LocalId::CATALOGUE, &Options::default());
    let Opened { mut owner, .. } = opened.unwrap();
    let statement = Statement {
        sql: sql.to_owned(),
        params: vec![],
    };
    let stamp = Stamp {
        request: None,
        proposed_at_ms: 0,
        after: Seq::ZERO,
    };
    let served_by = ServedBy {
        region: "ENAM".to_owned(),
        primary: true,
    };
    let control = Control::until(Instant::now() + Duration::from_secs(10));
    let mut sink = Renderer::new(
        RowShape::Arrays,
        ValueForm::Exact,
        AnswerBounds::default(),
        &served_by,
    );
    let executed = owner.execute(&[statement], &stamp, &control, &mut sink);
    let transaction = executed.unwrap().unwrap();
    owner.apply_pending(transaction.header().next.seq).unwrap();
    owner.checkpoint(CheckpointMode::Truncate).unwrap();
    let chain = directory.join("chain");
    let bytes = chained(std::fs::read(&chain).unwrap(), &transaction.header().next);
    std::fs::write(chain, bytes).unwrap();
}

/// The file `chain` (`docs/internals/formats/files.md`) with the catalogue at this position.
fn chained(mut bytes: Vec<u8>, next: &Position) -> Vec<u8> {
    const HEAD: usize = 20;
    const ENTRY: usize = 36;
    bytes.truncate(bytes.len() - 4);
    let mut entries = bytes[HEAD..].as_chunks_mut::<ENTRY>().0.iter_mut();
    let catalogue = LocalId::CATALOGUE.to_bytes();
    let entry = entries.find(|entry| entry[..16] == catalogue).unwrap();
    entry[16..20].copy_from_slice(&next.epoch.0.to_le_bytes());
    entry[20..28].copy_from_slice(&next.seq.0.to_le_bytes());
    entry[28..].copy_from_slice(&next.checksum.0.to_le_bytes());
    let crc = crc32fast::hash(&bytes);
    bytes.extend(crc.to_le_bytes());
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn catalogue_that_numbered_no_changes_numbers_them_from_the_next_leader_on() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    create(&primary, "old").await;
    primary.stop().await;
    drop(primary);
    rewrite(directory.path(), WITHOUT_CHANGES);

    let names = async |primary: &tidemark_primary::Primary| {
        let all = ListDatabases {
            limit: 100,
            ..ListDatabases::default()
        };
        let listed = primary.databases(all).await.unwrap().databases;
        listed.into_iter().map(|one| one.name).collect::<Vec<_>>()
    };
    let primary = start_again(directory.path(), 1).await;
    assert_eq!(names(&primary).await, ["old"]);
    create(&primary, "new").await;
    let one = create(&primary, "newest").await;
    primary.delete(one, None).await.unwrap();
    assert_eq!(names(&primary).await, ["new", "old"]);
    primary.stop().await;
    drop(primary);

    let primary = start_again(directory.path(), 2).await;
    assert_eq!(names(&primary).await, ["new", "old"]);
    primary.stop().await;
    drop(primary);
    // The DROP statements fail unless the leader has recreated the table and all triggers.
    rewrite(directory.path(), WITHOUT_CHANGES);
}
