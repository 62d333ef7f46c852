//! The sender and the engine's receiver, between real databases.

#![allow(clippy::disallowed_types)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::{
    AssemblyError, Batch, CheckpointMode, Control, Image, ImageReceiver, Listener, Listeners,
    OldPages, Opened, Options, Stamp,
};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::render::Discard;
use tidemark_protocol::{Position, Seq, Statement};

use super::*;

const ID: LocalId = LocalId::from_bytes([7; 16]);

fn request(sql: &str) -> ([Statement; 1], Control) {
    let (sql, params) = (sql.to_owned(), Vec::new());
    let control = Control::until(Instant::now() + Duration::from_secs(120));
    ([Statement { sql, params }], control)
}

struct Node {
    files: Opened,
    directory: TempDir,
}

impl Node {
    /// Each row fills a page. Equal arguments give equal states.
    fn with_rows(rows: u32) -> Self {
        let directory = TempDir::new().unwrap();
        let files = Database::open(directory.path(), ID, &Options::default()).unwrap();
        let mut node = Self { files, directory };
        node.write(&format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY, n, v);
             WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {rows})
             INSERT INTO t SELECT x, 1000, zeroblob(3000) FROM c"
        ));
        node
    }

    fn write(&mut self, sql: &str) {
        let (statements, control) = request(sql);
        let stamp = Stamp {
            request: None,
            proposed_at_ms: 1,
            after: Seq::ZERO,
        };
        let owner = &mut self.files.owner;
        let written = owner.execute(&statements, &stamp, &control, &mut Discard);
        owner
            .apply_pending(written.unwrap().unwrap().header().next.seq)
            .unwrap();
    }

    fn can_read(&self, sql: &str) -> bool {
        let (statements, control) = request(sql);
        self.files
            .database
            .read(&statements, &control, &mut Discard)
            .is_ok()
    }

    fn snapshot(&self) -> Snapshot {
        self.files.database.snapshot().unwrap()
    }

    /// Starts a transfer attempt, as a restarted process would.
    fn fetch(&self, resumes: bool) -> Transfer {
        let mut receiver = ImageReceiver::open(self.directory.path(), ID).unwrap();
        let hashes = receiver.offer(OldPages::known(self.snapshot()));
        let sender = ImageSender::new(Term(1), hashes.to_vec(), resumes);
        Transfer {
            sender,
            receiver,
            early: 0,
            pages: 0,
        }
    }

    /// Puts the image in place, and checks all pages.
    fn take(mut self, image: Image) -> Position {
        match image {
            Image::File(prepared) => {
                drop(self.files);
                prepared.install().unwrap();
                self.files =
                    Database::open(self.directory.path(), ID, &Options::default()).unwrap();
            }
            Image::Delta(delta) => drop(self.files.owner.apply(&[delta]).unwrap()),
            Image::Same => {}
        }
        assert!(!ImageReceiver::path_in(self.directory.path()).exists());
        let mut snapshot = self.snapshot();
        assert_eq!(snapshot.checksum().unwrap(), snapshot.position().checksum);
        snapshot.position()
    }
}

struct Transfer {
    sender: ImageSender,
    receiver: ImageReceiver,
    early: usize,
    pages: usize,
}

impl Transfer {
    /// Returns whether more is to come.
    fn step(&mut self, source: &Node) -> bool {
        for message in self.sender.step(&source.files.database).unwrap().unwrap() {
            if let SourceMessage::ImageBegin {
                position,
                page_count,
                ..
            } = message
            {
                self.early = self.pages;
                self.receiver.begin(position, page_count).unwrap();
            } else if let SourceMessage::Pages { pages, .. } = message {
                for (page, image) in pages.iter() {
                    self.receiver.receive(page, image).unwrap();
                    self.pages += 1;
                }
            } else {
                return false;
            }
        }
        true
    }

    fn run(mut self, source: &Node) -> (Image, usize) {
        while self.step(source) {}
        (self.receiver.finish(true).unwrap().result, self.pages)
    }
}

fn overwrite(path: &DiskPath, page: u64, bytes: &[u8]) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(bytes, (page - 1) * PAGE_SIZE as u64)
        .unwrap();
}

/// If a delta were reported as a transaction, this node's change streams would show several transactions as one.
#[test]
fn a_delta_is_a_jump_for_listeners() {
    #[derive(Default)]
    struct Published(parking_lot::Mutex<Option<Position>>);

    impl Listener for Published {
        fn applying(&self, _: &Arc<Batch>) {
            panic!("a delta is no transaction");
        }

        fn published(&self, position: Option<Position>) {
            *self.0.lock() = position;
        }
    }

    let [mut source, copy] = [50; 2].map(Node::with_rows);
    source.write("UPDATE t SET n = 1 WHERE id = 3");
    source.write("UPDATE t SET n = 2 WHERE id = 3");
    let (listeners, published) = (Arc::<Listeners>::default(), Arc::<Published>::default());
    copy.files.database.set_listeners(&listeners);
    let _listening = listeners.listen(ID, published.clone());
    let (image, _) = copy.fetch(true).run(&source);
    assert!(matches!(image, Image::Delta(_)));
    assert_eq!(Some(copy.take(image)), *published.0.lock());
}

#[test]
fn one_row_is_a_delta_for_which_neither_side_reads_other_pages() {
    let [mut source, mut copy] = [50; 2].map(Node::with_rows);
    assert!(matches!(copy.fetch(true).run(&source), (Image::Same, 0)));
    source.write("UPDATE t SET n = n + 1 WHERE id = 3");
    // Corrupt an unchanged page on both sides, so that reading it would fail.
    for node in [&mut source, &mut copy] {
        node.files
            .owner
            .checkpoint(CheckpointMode::Truncate)
            .unwrap();
        overwrite(&node.directory.path().join("main.db"), 30, b"unread");
    }
    let (Image::Delta(delta), 1) = copy.fetch(true).run(&source) else {
        panic!("expected a delta from one page");
    };
    assert_eq!(
        copy.files.owner.apply(&[delta]).unwrap(),
        source.snapshot().position()
    );
    assert_eq!(copy.files.database.damage(), None);

    let mut transfer = copy.fetch(true);
    while transfer.step(&source) {}
    let file = transfer.receiver.finish(false);
    assert!(
        matches!(file, Err(AssemblyError::Changed { page: 30 })),
        "{file:?}"
    );
}

#[test]
fn a_delta_may_change_no_page() {
    let [mut source, copy] = [10; 2].map(Node::with_rows);
    source.write("UPDATE t SET n = n + 1");
    source.write("UPDATE t SET n = n - 1");
    let (image, pages) = copy.fetch(true).run(&source);
    assert!(matches!((&image, pages), (Image::Delta(_), 0)));
    assert_eq!(copy.take(image), source.snapshot().position());
}

#[test]
fn the_next_try_gets_what_is_missing_torn_lost_or_changed() {
    // The first case transfers a whole new file, the second a delta.
    for (rows, resumes) in [(400, false), (900, true)] {
        let [mut source, copy] = [rows; 2].map(Node::with_rows);
        source.write("UPDATE t SET n = n + 1 WHERE id <= 400");
        let mut broken = copy.fetch(resumes);
        while broken.pages == 0 {
            broken.step(&source);
        }
        drop(broken);
        let partial = ImageReceiver::path_in(copy.directory.path());
        overwrite(&partial, 20, b"torn");
        overwrite(&partial, 21, &[0; PAGE_SIZE]);
        source.write("UPDATE t SET n = n + 1 WHERE id = 100");
        let (image, pages) = copy.fetch(resumes).run(&source);
        assert_eq!(pages, 400 - STEP_PAGES + 3);
        assert_eq!(matches!(image, Image::Delta(_)), rows == 900);
        assert_eq!(copy.take(image), source.snapshot().position());
    }
}

/// A slow receiver must get a complete state, without making the sender's WAL grow without limit.
#[test]
fn an_image_ends_however_much_is_written_and_never_holds_a_checkpoint_back() {
    for (resumes, rows_written) in [(true, 3), (true, 300), (false, 300)] {
        let (mut source, copy) = (Node::with_rows(300), Node::with_rows(1));
        let mut states = vec![source.snapshot().position()];
        let mut transfer = copy.fetch(resumes);
        while transfer.step(&source) {
            source.write(&format!(
                "UPDATE t SET n = n + 1 WHERE id <= {rows_written}"
            ));
            let report = source.files.owner.checkpoint(CheckpointMode::Truncate);
            states.push(report.unwrap().durable.expect("no snapshot is held"));
            assert!(states.len() < 10, "the image does not end");
        }
        assert_eq!(transfer.early > 0, resumes);
        let position = copy.take(transfer.receiver.finish(true).unwrap().result);
        assert!(states.contains(&position));
        assert_eq!(states.last() == Some(&position), rows_written == 3);
    }
}

#[test]
fn pages_beyond_the_end_of_a_smaller_state_are_cut_off() {
    let (large, small, copy) = (
        Node::with_rows(300),
        Node::with_rows(20),
        Node::with_rows(1),
    );
    let mut transfer = copy.fetch(true);
    transfer.step(&large);
    let (image, _) = transfer.run(&small);
    assert_eq!(copy.take(image), small.snapshot().position());
}

#[test]
fn without_its_temporary_file_an_image_fails_when_a_due_page_changes() {
    let mut source = Node::with_rows(300);
    let mut sender = ImageSender::new(Term(1), Vec::new(), false);
    sender.step(&source.files.database).unwrap();
    sender.stage = Stage::Rest(None);
    source.write("UPDATE t SET n = n + 1 WHERE id = 300");
    assert!(sender.step(&source.files.database).unwrap().is_some());
    let last = sender.step(&source.files.database);
    assert!(matches!(last, Err(ImageError::Changed { .. })), "{last:?}");
}

#[test]
fn no_delta_leaves_a_reader_with_the_wrong_schema() {
    // The long name moves the difference out of page 1.
    for padding in [1, 9000] {
        let table = |column| format!("CREATE TABLE u({}, {column})", "x".repeat(padding));
        let [mut source, mut copy] = [50; 2].map(Node::with_rows);
        copy.write(&table("a"));
        assert!(copy.can_read("SELECT a FROM u"));
        source.write(&table("b"));
        source.write("UPDATE t SET n = n + 1 WHERE id = 3");
        assert!(matches!(copy.fetch(true).run(&source).0, Image::File(_)));

        source.write("CREATE TABLE w(a)");
        let (Image::Delta(delta), _) = copy.fetch(true).run(&source) else {
            panic!("expected a delta to a later version of the schema");
        };
        copy.files.owner.apply(&[delta]).unwrap();
        assert!(!copy.can_read("SELECT a FROM u"));
        assert!(copy.can_read("SELECT b FROM u"));
    }
}

#[test]
fn an_image_with_a_wrong_page_is_refused_and_removed() {
    let (source, copy) = (Node::with_rows(20), Node::with_rows(1));
    let mut transfer = copy.fetch(true);
    while transfer.step(&source) {}
    let mut receive = |page| transfer.receiver.receive(PageNo(page), &[1; PAGE_SIZE]);
    for outside in [0, 1000] {
        assert!(receive(outside).unwrap_err().is_peer_error());
    }
    receive(5).unwrap();
    let error = transfer.receiver.finish(true).unwrap_err();
    assert!(error.to_string().contains("checksum"), "{error}");
    assert!(!ImageReceiver::path_in(copy.directory.path()).exists());
}
