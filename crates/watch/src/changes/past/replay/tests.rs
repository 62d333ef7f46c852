use std::sync::atomic::Ordering;

use tidemark_host::TempDir;
use tidemark_protocol::{LocalId, Seq, StateChecksum, TransactionBuilder, TransactionHeader};

use super::*;
use crate::changes::past::differing_pages;
use crate::changes::past::testing::MemoryPast;

const DATABASE: DatabaseId = DatabaseId::from_bytes([7; 16]);
const PAGES_MAX: u32 = 12;

type State = (Position, Vec<[u8; PAGE_SIZE]>);

/// Records transactions that write, add and cut off pages at random. The last one lacks a page if `is_damaged`.
fn history(count: u64, is_damaged: bool) -> (Arc<MemoryPast>, Vec<State>) {
    let (past, mut random) = (MemoryPast::default(), fastrand::Rng::with_seed(count));
    let mut states = vec![(genesis_position(), vec![*Owner::EMPTY_PAGE])];
    for seq in 1..=count {
        let (base, mut pages) = states[states.len() - 1].clone();
        let (pages_before, pages_after) = (pages.len(), random.u32(3..=PAGES_MAX));
        pages.resize(pages_after as usize, [0; PAGE_SIZE]);
        let mut builder = TransactionBuilder::new();
        for (page, content) in (1..).map(PageNo).zip(&mut pages) {
            if page.0 < 3 || index(page) >= pages_before || random.u8(..4) == 0 {
                random.fill(&mut content[..8]);
                if !(is_damaged && seq == count && page.0 == 2) {
                    builder.push(page, content);
                }
            }
        }
        let next = Position {
            seq: Seq(seq),
            checksum: StateChecksum(hashes(&pages).iter().fold(0, |sum, hash| sum ^ hash)),
            ..base
        };
        let header = TransactionHeader {
            database: LocalId::first(DATABASE),
            base,
            next,
            request: None,
            proposed_at_ms: seq,
            pages_after,
        };
        past.record(builder.finish(header, &[]).expect("a record"));
        states.push((next, pages));
    }
    (Arc::new(past), states)
}

fn hashes(pages: &[[u8; PAGE_SIZE]]) -> Vec<u64> {
    let numbered = (1..).map(PageNo).zip(pages);
    numbered.map(|(page, it)| page_hash(page, it)).collect()
}

fn read(state: &dyn Pages) -> Vec<[u8; PAGE_SIZE]> {
    let mut pages = vec![[0; PAGE_SIZE]; state.page_count() as usize];
    for (page, into) in (1..).map(PageNo).zip(&mut pages) {
        state.page(page, into).expect("a page");
    }
    let beyond = PageNo(state.page_count() + 1);
    assert!(state.page(beyond, &mut [0; PAGE_SIZE]).is_err());
    pages
}

#[tokio::test]
async fn each_step_shows_both_states_and_a_pause_holds_no_snapshot() {
    let folder = TempDir::new().expect("a folder");
    for (first, refuses_resume) in [(0, false), (20, false), (21, true), (80, false)] {
        let (past, states) = history(80, false);
        past.refuses_resume.store(refuses_resume, Ordering::Relaxed);
        let begun = Replay::begin(past.clone(), DATABASE, states[first].0, folder.path());
        let mut replay = begun.await.expect("a kept state");
        assert!(read(&replay.state()) == states[first].1);
        let mut expected = states[first..].windows(2);
        while replay.load().await.expect("transactions") {
            for _ in 0..2 {
                let Some(step) = replay.step().expect("a sound history") else {
                    break;
                };
                let Some([(base, old), (next, new)]) = expected.next() else {
                    panic!("a step beyond the present");
                };
                assert_eq!((step.base, step.commit.position), (*base, *next));
                assert!(read(&step.old) == *old, "before {next}");
                assert!(read(&step.new) == *new, "at {next}");
                assert_eq!(step.written, differing_pages(&hashes(old), &hashes(new)));
            }
            replay.release();
            assert_eq!(past.snapshot_count(), 0);
        }
        assert_eq!((expected.len(), past.snapshot_count()), (0, 0));
        // The file has one state, and a block of three transactions.
        let bytes = replay.store.file.map_or(0, |file| file.bytes().len());
        assert!(bytes <= 4 * PAGES_MAX as usize * PAGE_SIZE, "{bytes}");
    }
}

#[tokio::test]
async fn a_transaction_that_misses_its_checksum_is_not_shown() {
    let ((past, states), folder) = (history(2, true), TempDir::new().expect("a folder"));
    let begun = Replay::begin(past, DATABASE, states[1].0, folder.path());
    let mut replay = begun.await.expect("a kept state");
    assert_eq!(replay.load().await, Ok(true));
    let failure = replay.step().expect_err("a page is missing");
    assert_eq!(failure.kind, FailureKind::Damaged);
}
