//! Reassembles, in memory, a large command that was split into consecutive Raft log entries (chunks).
//!
//! Consecutive chunks block other writes until all are logged. So the largest commands use
//! [interleaved](super::interleaved_reassembly) chunks instead, if all members support those.
//!
//! - [`crate::Consensus::propose`] submits all chunks under a lock. So only blank and membership entries lie between them, and at
//!   most one command is incomplete at a time.
//! - An incomplete command is discarded at the first entry that cannot continue it: an entry of another term or command, or a chunk
//!   at the wrong offset. This depends only on the log, so all nodes agree.
//! - A leader whose lease has briefly expired may reject one chunk. The next is then at the wrong offset, so the proposal fails.
//! - While a command is incomplete, the persisted log index stays before its first chunk, so a restart replays all chunks.
//! - The chunks take at most [`super::chunk::COMMAND_BYTES_MAX`] of memory, and twice that while they are joined. The proposing node
//!   reuses the original command instead, if the first chunk is still in the log's cache.

use bytes::BytesMut;
use tidemark_protocol::Term;
use tidemark_protocol::transaction::RecordBytes;

use super::chunk::{Chunk, Origin};
use super::command::{Command, CommandError};

/// The command that is being reassembled, if any. `P` is the state of the log before its first chunk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reassembly<P> {
    open: Option<Incomplete<P>>,
}

#[derive(Clone, Debug)]
struct Incomplete<P> {
    term: Term,
    /// The header that the next chunk must have.
    next: Chunk,
    pieces: Vec<RecordBytes>,
    before: P,
}

impl<P> Reassembly<P> {
    /// Returns the state of the log before the first chunk of the incomplete command.
    pub(crate) fn before(&self) -> Option<&P> {
        self.open.as_ref().map(|open| &open.before)
    }

    /// Notes a blank or membership entry of `term`, and discards an incomplete command from another term.
    pub(crate) fn observe(&mut self, term: Term) {
        if self.open.as_ref().is_some_and(|open| open.term != term) {
            self.discard();
        }
    }

    /// Discards the incomplete command: the next entry does not continue it, or a snapshot replaces the state.
    pub(crate) fn discard(&mut self) {
        if let Some(open) = self.open.take() {
            let (number, end, length) = (open.next.number, open.next.offset, open.next.length);
            let term = open.term;
            tracing::warn!(%term, number, end, length, "a command in parts was not completed");
        }
    }

    /// Processes the next log entry, which is a chunk. `before` returns the state of the log before it. For a whole command, the
    /// caller calls [`Reassembly::discard`] instead.
    pub(crate) fn take(
        &mut self,
        term: Term,
        chunk: Chunk,
        before: impl FnOnce() -> P,
    ) -> Reassembled {
        if !self
            .open
            .as_ref()
            .is_some_and(|open| open.is_continued_by(term, &chunk))
        {
            self.discard();
            if chunk.offset > 0 {
                return Reassembled::Stray;
            }
            self.open = Some(Incomplete::new(term, &chunk, before()));
        }
        let Some(open) = &mut self.open else {
            unreachable!("begun above, or going on");
        };
        let complete = open.push(chunk);
        if !complete {
            return Reassembled::Incomplete;
        }
        let open = self.open.take().expect("it was there");
        Reassembled::Complete(open.complete())
    }
}

/// The result of passing one entry to reassembly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reassembled {
    /// This command takes effect.
    Command(Command),
    /// The command is complete, and takes effect once its chunks are joined.
    Complete(Complete),
    /// The command needs more chunks.
    Incomplete,
    /// The chunk belongs to a command that will never be complete.
    Stray,
}

impl<P> Incomplete<P> {
    fn new(term: Term, first: &Chunk, before: P) -> Self {
        Self {
            term,
            next: first.without_data(),
            pieces: Vec::new(),
            before,
        }
    }

    fn is_continued_by(&self, term: Term, chunk: &Chunk) -> bool {
        let Chunk {
            number,
            length,
            offset,
            kind,
            data: _,
            origin: _,
        } = self.next;
        let begins = (chunk.number, chunk.length, chunk.offset, chunk.kind);
        self.term == term && begins == (number, length, offset, kind)
    }

    /// Adds a chunk, and returns whether it was the last.
    fn push(&mut self, chunk: Chunk) -> bool {
        self.next.offset += u32::try_from(chunk.data.len()).expect("validated");
        self.pieces.push(chunk.data);
        self.next.offset == self.next.length
    }

    fn complete(self) -> Complete {
        Complete {
            origin: self.next.origin,
            kind: self.next.kind,
            length: self.next.length,
            pieces: self.pieces,
        }
    }
}

/// All chunks of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Complete {
    origin: Origin,
    kind: u8,
    length: u32,
    pieces: Vec<RecordBytes>,
}

impl Complete {
    /// Joins the chunks. For the largest commands that takes a good part of a second.
    pub(crate) fn join(self) -> Result<Command, CommandError> {
        if let Origin(Some(command)) = self.origin {
            return Ok(command);
        }
        let mut body = BytesMut::with_capacity(self.length as usize);
        for data in self.pieces {
            data.append_to(&mut body);
        }
        Command::decode(self.kind, body.freeze())
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, Bytes};

    use super::*;
    use crate::entry::Proposal;
    use crate::entry::chunk::{ChunkError, HEADER_BYTES, split};
    use crate::testing::transaction;

    const ENTRY_BYTES_MAX: usize = 1000;

    /// All commands have the same length, so only their numbers tell their chunks apart.
    fn command(seq: u64) -> Command {
        Command::Transaction(transaction(seq, 1))
    }

    fn chunks(seq: u64, number: u64) -> Vec<Proposal> {
        let chunks = split(command(seq), ENTRY_BYTES_MAX, number);
        assert!(chunks.len() > 3, "{} parts", chunks.len());
        chunks
    }

    /// An entry of the log. Without a proposal it is one of Raft's own.
    type Entry = (Term, Option<Proposal>);

    /// Returns the commands that take effect, each with its index.
    fn apply(
        reassembly: &mut Reassembly<usize>,
        log: &[Entry],
        from: usize,
    ) -> Vec<(usize, Command)> {
        let mut effects = Vec::new();
        for (index, (term, proposal)) in log.iter().enumerate().skip(from) {
            match proposal {
                None => reassembly.observe(*term),
                Some(Proposal::Whole(command)) => {
                    reassembly.discard();
                    effects.push((index, command.clone()));
                }
                Some(Proposal::Chunk(chunk) | Proposal::Interleaved(chunk)) => {
                    match reassembly.take(*term, chunk.clone(), || index) {
                        Reassembled::Command(command) => effects.push((index, command)),
                        Reassembled::Complete(chunks) => {
                            effects.push((index, chunks.join().expect("sound parts")));
                        }
                        Reassembled::Incomplete | Reassembled::Stray => {}
                    }
                }
            }
        }
        effects
    }

    #[test]
    fn a_command_that_fits_an_entry_is_one() {
        let length = command(1).body().len();
        let whole = split(command(1), length, 1);
        assert_eq!(whole, [Proposal::Whole(command(1))]);
        assert_eq!(split(command(1), length - 1, 1).len(), 2);
    }

    #[test]
    fn a_chunk_survives_a_round_trip_and_says_where_it_belongs() {
        for chunk in chunks(1, 7) {
            let (header, data) = chunk.pieces();
            let bytes: Bytes = [&header, &data[..]].concat().into();
            assert_eq!(Proposal::decode(KIND, bytes.clone()), Ok(chunk.clone()));
            for cut in 0..=HEADER_BYTES {
                let cut = Chunk::decode(bytes.slice(..cut));
                assert!(cut.is_err(), "{cut:?}");
            }
        }
        let bytes = |length: u32, offset: u32, data: &[u8]| {
            let mut bytes = BytesMut::new();
            bytes.put_u64_le(1);
            bytes.put_u32_le(length);
            bytes.put_u32_le(offset);
            bytes.put_u8(16);
            bytes.put_slice(data);
            bytes.freeze()
        };
        assert!(Chunk::decode(bytes(10, 8, b"ab")).is_ok());
        let outside = Chunk::decode(bytes(10, 8, b"abc"));
        assert!(matches!(outside, Err(ChunkError::Range { .. })));
        let outside = Chunk::decode(bytes(10, u32::MAX, b"a"));
        assert!(matches!(outside, Err(ChunkError::Range { .. })));
        let large = Chunk::decode(bytes(u32::MAX, 0, b"a"));
        assert!(matches!(large, Err(ChunkError::Length { .. })));
    }

    /// Joining a command of 256 MiB takes as much memory again.
    #[test]
    fn a_command_is_reassembled_only_where_it_was_not_split() {
        let command = command(1);
        let split = split(command.clone(), ENTRY_BYTES_MAX, 1);
        let read = split.iter().map(|chunk| {
            let (header, data) = chunk.pieces();
            Proposal::decode(KIND, [&header, &data[..]].concat().into()).expect("a part")
        });
        let in_memory = |chunks: Vec<Proposal>| {
            let log: Vec<Entry> = chunks.into_iter().map(|p| (Term(1), Some(p))).collect();
            let [(_, effect)] = &apply(&mut Reassembly::default(), &log, 0)[..] else {
                panic!("one command")
            };
            assert_eq!(*effect, command);
            effect.body().on_heap().as_ptr() == command.body().on_heap().as_ptr()
        };
        assert!(!in_memory(read.collect()));
        assert!(in_memory(split));
    }

    const KIND: u8 = crate::entry::command::KIND_CHUNK;

    /// While the lease has briefly expired, the leader rejects one command's last chunk, and all but the last chunk of the next. The
    /// remaining chunks would fit together, since both commands have the same length and term.
    #[test]
    fn the_last_chunk_of_another_command_completes_nothing() {
        let (first, second) = (chunks(1, 1), chunks(2, 2));
        let last = first.len() - 1;
        let mut log: Vec<_> = first[..last].to_vec();
        log.push(second[last].clone());
        log.extend(chunks(3, 3));
        let log: Vec<Entry> = log.into_iter().map(|p| (Term(1), Some(p))).collect();
        let effects = apply(&mut Reassembly::default(), &log, 0);
        assert_eq!(effects, [(log.len() - 1, command(3))]);
    }

    #[test]
    fn a_chunk_missing_in_the_middle_leaves_no_trace() {
        for missing in 0..chunks(1, 1).len() {
            let mut first = chunks(1, 1);
            first.remove(missing);
            first.push(Proposal::Whole(command(2)));
            let log: Vec<Entry> = first.into_iter().map(|p| (Term(1), Some(p))).collect();
            let mut reassembly = Reassembly::default();
            let effects = apply(&mut reassembly, &log, 0);
            assert_eq!(effects, [(log.len() - 1, command(2))], "part {missing}");
            assert_eq!(reassembly.before(), None);
        }
    }

    /// Each leader numbers its commands from the beginning.
    #[test]
    fn a_newer_term_completes_nothing_of_an_older_one() {
        let all = chunks(1, 1);
        for at in 1..all.len() {
            let (head, tail) = all.split_at(at);
            let mut log: Vec<Entry> = Vec::new();
            log.extend(head.iter().map(|p| (Term(1), Some(p.clone()))));
            log.push((Term(2), None));
            log.extend(tail.iter().map(|p| (Term(2), Some(p.clone()))));
            let mut reassembly = Reassembly::default();
            assert_eq!(apply(&mut reassembly, &log, 0), [], "cut at {at}");
            assert_eq!(reassembly.before(), None);
        }
    }

    /// A random leader, its log, and the commands that must take effect.
    struct Model {
        random: u64,
        seq: u64,
        term: Term,
        number: u64,
        log: Vec<Entry>,
        effects: Vec<(usize, Command)>,
    }

    impl Model {
        fn new(seed: u64) -> Self {
            Self {
                random: seed,
                seq: 0,
                term: Term(1),
                number: 0,
                log: Vec::new(),
                effects: Vec::new(),
            }
        }

        /// Draws a number below `n`, by splitmix64.
        fn draw(&mut self, n: u64) -> u64 {
            self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = self.random;
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            (z ^ (z >> 31)) % n
        }

        fn new_term(&mut self) {
            self.term = Term(self.term.0 + 1);
            self.number = 0;
            self.log.push((self.term, None));
        }

        fn step(&mut self) {
            self.seq += 1;
            let seq = self.seq;
            match self.draw(8) {
                0 => self.new_term(),
                1 => self.log.push((self.term, None)),
                2 | 3 => {
                    self.effects.push((self.log.len(), command(seq)));
                    let whole = Proposal::Whole(command(seq));
                    self.log.push((self.term, Some(whole)));
                }
                _ => self.propose_in_parts(seq),
            }
        }

        fn propose_in_parts(&mut self, seq: u64) {
            self.number += 1;
            let term = self.term;
            let refuses = self.draw(3) == 0;
            let mut complete = true;
            for chunk in chunks(seq, self.number) {
                if self.draw(40) == 0 {
                    self.new_term();
                    complete = false;
                    break;
                }
                if self.draw(10) == 0 {
                    self.log.push((term, None)); // a membership, say
                }
                if refuses && self.draw(3) == 0 {
                    complete = false;
                } else {
                    self.log.push((term, Some(chunk)));
                }
            }
            if complete {
                self.effects.push((self.log.len() - 1, command(seq)));
            }
        }
    }

    #[test]
    fn commands_take_effect_if_all_their_chunks_follow_each_other_and_a_restart_repeats_them() {
        for seed in 0..150 {
            let mut model = Model::new(seed);
            for _ in 0..60 {
                model.step();
            }
            let effects = apply(&mut Reassembly::default(), &model.log, 0);
            assert!(effects == model.effects, "seed {seed}");

            // A node that persists at any point and restarts from there misses and repeats nothing.
            for _ in 0..20 {
                let bound = model.log.len() as u64 + 1;
                let at = usize::try_from(model.draw(bound)).expect("small");
                let mut reassembly = Reassembly::default();
                let first = apply(&mut reassembly, &model.log[..at], 0);
                let from = reassembly.before().copied().unwrap_or(at);
                assert!(first.iter().all(|(index, _)| *index < from), "seed {seed}");
                let then = apply(&mut Reassembly::default(), &model.log, from);
                let both = [first, then].concat();
                assert!(both == model.effects, "seed {seed}, restart at {at}");
            }
        }
    }
}
