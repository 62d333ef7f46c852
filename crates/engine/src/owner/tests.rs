//! A failed write stops the owner, but not the readers.

use std::time::Instant;

use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::LocalId;
use tidemark_protocol::render::{AnswerBounds, Renderer, RowShape, ServedBy, ValueForm};

use super::*;
use crate::database::{Database, Opened};
use crate::options::Options;

fn open(directory: &DiskPath) -> (Arc<Database>, Owner) {
    let opened = Database::open(directory, LocalId::CATALOGUE, &Options::default());
    let Opened { database, owner } = opened.expect("opened");
    (database, owner)
}

fn sink() -> Renderer {
    let served_by = ServedBy {
        region: "ENAM".to_owned(),
        primary: true,
    };
    Renderer::new(
        RowShape::Arrays,
        ValueForm::D1,
        AnswerBounds::default(),
        &served_by,
    )
}

fn control() -> Control {
    Control::until(Instant::now() + std::time::Duration::from_secs(20))
}

fn execute(owner: &mut Owner, sql: &str) -> Result<Option<Transaction>, ExecuteError> {
    let statement = Statement {
        sql: sql.to_owned(),
        params: Vec::new(),
    };
    let stamp = Stamp {
        request: None,
        proposed_at_ms: 0,
        after: Seq::ZERO,
    };
    owner.execute(&[statement], &stamp, &control(), &mut sink())
}

#[test]
fn a_failed_write_closes_the_owner_while_readers_go_on() {
    let directory = TempDir::new().expect("a directory");
    let (database, mut owner) = open(directory.path());
    let made = execute(&mut owner, "CREATE TABLE t(a)")
        .expect("valid")
        .expect("writes");
    let last = made.header().next;
    owner.apply_pending(last.seq).expect("applied");
    let lost = execute(&mut owner, "INSERT INTO t VALUES(1)")
        .expect("valid")
        .expect("writes");
    owner.journal.sabotage();
    let failed = owner.apply_pending(lost.header().next.seq);
    assert!(matches!(failed, Err(EngineError::Io { .. })), "{failed:?}");

    let refused = owner.apply_pending(lost.header().next.seq);
    assert!(
        matches!(refused, Err(EngineError::Poisoned { .. })),
        "{refused:?}"
    );
    let refused = execute(&mut owner, "SELECT 1");
    assert!(
        matches!(
            refused,
            Err(ExecuteError::Storage(EngineError::Poisoned { .. }))
        ),
        "{refused:?}"
    );
    assert!(owner.apply(&[]).is_err() && owner.discard().is_err());
    assert!(owner.checkpoint(CheckpointMode::Passive).is_err());
    let select = Statement {
        sql: "SELECT * FROM t".to_owned(),
        params: Vec::new(),
    };
    assert_eq!(
        database
            .read(&[select], &control(), &mut sink())
            .expect("served"),
        last
    );

    drop((database, owner));
    let (_, owner) = open(directory.path());
    assert_eq!(owner.position(), Some(last));
}

/// A panic inside of a callback from C must come out as an error.
#[test]
fn a_panic_in_a_callback_is_an_error() {
    let directory = TempDir::new().expect("a directory");
    let (database, mut owner) = open(directory.path());
    let wal = owner.wal.clone();
    let poisoned = std::thread::spawn(move || {
        let _guard = wal.lock().expect("not poisoned yet");
        panic!("on purpose");
    });
    assert!(poisoned.join().is_err());
    assert!(execute(&mut owner, "CREATE TABLE t(a)").is_err());
    drop((database, owner));
}
