//! Embedded replicas always reach the newest state, in any order of requests and leader changes.

#![allow(clippy::unwrap_used)]

use tidemark_protocol::{Epoch, Seq, StateChecksum};

use super::*;

const DATABASE: LocalId = LocalId::from_bytes([1; 16]);

/// A database, as the version that each page has.
struct Model {
    random: fastrand::Rng,
    pages: Vec<u64>,
    seq: u64,
    /// What each transaction wrote.
    log: Vec<BTreeSet<PageNo>>,
    track: Option<PageLog>,
    record: Option<Generations>,
}

/// A client's copy, with the generation and frame count that the client reports.
#[derive(Clone)]
struct Copy {
    pages: Vec<u64>,
    generation: u32,
    frames: u32,
}

impl Model {
    fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            pages: vec![0; 8],
            seq: 0,
            log: Vec::new(),
            track: None,
            record: None,
        }
    }

    fn at(&self) -> Position {
        Position {
            epoch: Epoch::FIRST,
            seq: Seq(self.seq),
            checksum: StateChecksum(0),
        }
    }

    fn count(&self) -> u32 {
        u32::try_from(self.pages.len()).unwrap()
    }

    fn written(&self, from: Position) -> BTreeSet<PageNo> {
        let from = usize::try_from(from.seq.0).unwrap();
        self.log[from..].iter().flatten().copied().collect()
    }

    fn write(&mut self) {
        self.seq += 1;
        let before = self.pages.len();
        if self.random.u8(0..8) == 0 {
            let count = self.random.usize(4..40);
            self.pages.resize(count, self.seq);
        }
        let mut written: BTreeSet<usize> = (before..self.pages.len()).collect();
        written.extend((0..2).map(|_| self.random.usize(0..self.pages.len())));
        for page in &written {
            // Halving the version makes some writes leave a page's content unchanged.
            self.pages[*page] = self.seq / 2;
        }
        let numbered = written
            .into_iter()
            .map(|page| u32::try_from(page).unwrap() + 1);
        self.log.push(numbered.map(PageNo).collect());
    }

    /// Updates the log, as the node does before each answer.
    fn page_log(&mut self) -> &PageLog {
        let at = self.at();
        let (mut known, mut since) = (self.record, None);
        if let Some(track) = &self.track {
            let written = self.written(track.at);
            let track = self.track.as_mut().unwrap();
            track.advance(&written, at);
            if self.random.u8(0..10) > 0 {
                return self.track.as_ref().unwrap();
            }
            // Start a new page log, as if the list of pages were too long.
            (known, since) = (Some(track.generations), Some(track.since.clone()));
        } else if self.random.bool() {
            since = known.map(|known| self.written(known.since));
        }
        let begun = PageLog::begin(
            (FIRST.start, known),
            DATABASE,
            Term(1),
            (at, self.count()),
            since,
        )
        .unwrap();
        self.record = Some(begun.generations);
        self.track.insert(begun)
    }

    /// Handles one request of a client. Returns whether its copy is up to date.
    fn answer(&mut self, copy: &mut Copy) -> bool {
        let wanted = PullTarget::Frames {
            generation: copy.generation,
            from: copy.frames + 1,
        };
        let count = self.count();
        match self.page_log().reply(wanted, count).unwrap() {
            Reply::Newest(newest) => {
                assert!(newest >= copy.generation, "a client never goes back");
                if newest == copy.generation {
                    return true;
                }
                copy.generation += 1;
                copy.frames = 0;
            }
            Reply::Frames { pages, count } => {
                assert!(count >= pages.len());
                copy.frames += u32::try_from(count).unwrap();
                copy.pages.resize(self.pages.len(), u64::MAX);
                for PageNo(page) in pages {
                    let page = page as usize - 1;
                    copy.pages[page] = self.pages[page];
                }
                assert_eq!(
                    copy.pages, self.pages,
                    "each answer leads to the newest state"
                );
            }
            Reply::File => panic!("no file was asked for"),
        }
        false
    }
}

#[test]
fn every_client_comes_to_the_newest_state_by_itself() {
    for seed in 0..200 {
        let mut model = Model::new(seed);
        let mut copies: Vec<Copy> = Vec::new();
        for _ in 0..300 {
            match model.random.u8(0..20) {
                0 => model.track = None,
                1 => {
                    let newest = model.page_log().generations.newest;
                    copies.push(Copy {
                        pages: model.pages.clone(),
                        generation: newest,
                        frames: 0,
                    });
                }
                2..10 => model.write(),
                _ if copies.is_empty() => {}
                _ => {
                    let at = model.random.usize(0..copies.len());
                    let mut copy = copies[at].clone();
                    if model.answer(&mut copy) {
                        assert_eq!(copy.pages, model.pages, "seed {seed}: up to date");
                    }
                    copies[at] = copy;
                }
            }
        }
        for copy in &mut copies {
            while !model.answer(copy) {}
            assert_eq!(copy.pages, model.pages, "seed {seed}");
        }
    }
}

#[test]
fn a_place_that_there_never_was_is_refused() {
    let at = Model::new(0).at();
    let mut track = PageLog::begin((1, None), DATABASE, Term(1), (at, 3), None).unwrap();
    track.advance(&BTreeSet::from([PageNo(2), PageNo(3)]), at);
    let frames = |generation, from| PullTarget::Frames { generation, from };
    assert_eq!(track.reply(frames(2, 3), 3), Ok(Reply::Newest(2)));
    for wanted in [
        frames(2, 4),
        frames(3, 1),
        PullTarget::File { generation: 3 },
    ] {
        assert!(track.reply(wanted, 3).is_err(), "{wanted:?}");
    }
    // As many frames as the client has to count, though the database has fewer pages now.
    let due = Reply::Frames {
        pages: vec![PageNo(2)],
        count: 2,
    };
    assert_eq!(track.reply(frames(2, 1), 2), Ok(due));
}

#[test]
fn generation_below_the_range_is_refused() {
    let at = Model::new(0).at();
    let track = PageLog::begin((500, None), DATABASE, Term(1), (at, 3), None).unwrap();
    let due = |generation, from| track.reply(PullTarget::Frames { generation, from }, 3);
    assert_eq!(due(501, 1), Ok(Reply::Newest(501)));
    for (generation, from) in [(1, 4), (2, 1), (499, 1), (499, 7)] {
        assert!(due(generation, from).is_err(), "{generation}, {from}");
    }
}

/// A recovered cell does not know which generation numbers were given out after its backup was made.
#[test]
fn new_range_lies_far_from_the_old_one_and_has_room() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut known = None;
    for _ in 0..1000 {
        let first = first_generation(known, random.u128(..).to_le_bytes());
        assert!((FIRST.start..=u32::MAX - GENERATIONS_LEFT_MIN).contains(&first));
        if let Some(known) = known {
            let is_at_the_end = known > u32::MAX - GENERATIONS_LEFT_MIN - RECOVERY_SKIP.end;
            assert!(first >= known + RECOVERY_SKIP.start || is_at_the_end);
        }
        known = Some(first + 1);
    }
}

/// Another database of the same name must not reuse a generation number.
#[test]
fn numbers_only_rise() {
    let at = Model::new(0).at();
    let begin = |known, database, at| {
        let since = Some(BTreeSet::new());
        let begun = PageLog::begin((1, known), database, Term(1), (at, 3), since);
        begun.map(|track| track.generations)
    };
    let first = begin(None, DATABASE, at).unwrap();
    assert_eq!((first.full, first.newest), (1, 2));
    let again = begin(Some(first), DATABASE, at).unwrap();
    assert_eq!((again.full, again.newest), (1, 4));
    let other = begin(Some(again), LocalId::from_bytes([2; 16]), at).unwrap();
    assert_eq!((other.full, other.newest), (5, 6));
    let last = Generations {
        newest: u32::MAX - 1,
        ..first
    };
    assert_eq!(begin(Some(last), DATABASE, at), None);
}
