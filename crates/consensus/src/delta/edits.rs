//! A binary diff of two versions of a page, as a list of edits.
//!
//! An edit overwrites a range, with new bytes or with bytes from elsewhere in the old version. The second kind keeps the diff short
//! when SQLite defragments a page, which moves all its rows. Unlike zstd with a dictionary, a typical update builds no index.

use std::io;
use std::ops::Range;

use tidemark_protocol::PAGE_SIZE;

use crate::codec::{damaged, take};

/// The flag in an edit's length field that marks bytes copied from the old version.
const MOVED: usize = 1 << 15;
/// Fewer equal bytes than this are not worth another edit.
const WORD_BYTES: usize = 8;
/// The search for moved bytes starts after this many mismatches.
const SEARCH_AFTER_MISSES: usize = 24;
/// The search's step size grows after every run of this many unmatched bytes.
const SPEED_UP_BYTES: usize = 128;
const INDEX_BITS: u32 = 10;

/// Appends the edits from `old` to `new`. Both have the same length, at most a page.
pub(super) fn write(old: &[u8], new: &[u8], out: &mut Vec<u8>) {
    assert!(old.len() == new.len() && new.len() <= PAGE_SIZE);
    let mut search = Search {
        old,
        new,
        misses: 0,
        index: None,
    };
    let mut done = common_prefix(old, new);
    while done < new.len() {
        let (found, from) = search.next_match(done);
        if done < found.start {
            put_u16(out, found.start - done);
            put_u16(out, done);
            out.extend_from_slice(&new[done..found.start]);
        }
        if from != found.start {
            put_u16(out, MOVED | found.len());
            put_u16(out, found.start);
            put_u16(out, from);
        }
        done = found.end;
    }
    put_u16(out, 0);
}

/// Reads the edits of one page, and applies them.
pub(super) fn apply(edits: &mut &[u8], page: &mut [u8]) -> io::Result<()> {
    // Edits that move bytes read the old version, so copy the page first if there are any.
    let (mut ahead, mut old) = (*edits, Vec::new());
    while let Some((_, source)) = next_edit(&mut ahead)? {
        if let Source::Old(_) = source {
            old = page.to_vec();
            break;
        }
    }
    let outside = || damaged("an edit reaches beyond its page");
    while let Some((at, source)) = next_edit(edits)? {
        let bytes = match source {
            Source::New(bytes) => bytes,
            Source::Old(range) => old.get(range).ok_or_else(outside)?,
        };
        let target = page.get_mut(at..at + bytes.len()).ok_or_else(outside)?;
        target.copy_from_slice(bytes);
    }
    Ok(())
}

/// Where an edit's bytes come from.
enum Source<'a> {
    New(&'a [u8]),
    Old(Range<usize>),
}

fn next_edit<'a>(edits: &mut &'a [u8]) -> io::Result<Option<(usize, Source<'a>)>> {
    let length = get_u16(edits)?;
    if length == 0 {
        return Ok(None);
    }
    let at = get_u16(edits)?;
    let source = if length & MOVED == 0 {
        let bytes = edits.split_off(..length);
        Source::New(bytes.ok_or(io::ErrorKind::UnexpectedEof)?)
    } else {
        let from = get_u16(edits)?;
        Source::Old(from..from + length - MOVED)
    };
    Ok(Some((at, source)))
}

/// Finds the ranges of `new` that `old` has too.
struct Search<'a> {
    old: &'a [u8],
    new: &'a [u8],
    /// The number of words that did not match `old` at the same offset.
    misses: usize,
    /// The offsets of the aligned words of `old`, by their hashes.
    index: Option<[u16; 1 << INDEX_BITS]>,
}

impl Search<'_> {
    /// Returns the next range of `new` from `start` that `old` has too, and its offset in `old`. The last may be empty.
    fn next_match(&mut self, start: usize) -> (Range<usize>, usize) {
        let Self { old, new, .. } = *self;
        let mut at = start;
        let (at, from) = loop {
            let Some(wanted) = word(new, at) else {
                break (new.len(), old.len());
            };
            if let Some(from) = self.find(wanted, at) {
                break (at, from);
            }
            // Use odd steps, so that every alignment is tried.
            at += 1 + 2 * ((at - start) / SPEED_UP_BYTES);
        };
        let before = new[start..at].iter().rev().zip(old[..from].iter().rev());
        let before = before.take_while(|(new, old)| new == old).count();
        let after = common_prefix(&old[from..], &new[at..]);
        (at - before..at + after, from - before)
    }

    /// Returns an offset of this word in `old`, preferably `at`.
    fn find(&mut self, wanted: u64, at: usize) -> Option<usize> {
        let old = self.old;
        if word(old, at) == Some(wanted) {
            return Some(at);
        }
        self.misses += 1;
        if self.misses < SEARCH_AFTER_MISSES {
            return None;
        }
        let index = self.index.get_or_insert_with(|| {
            let (mut index, mut at) = ([0; _], 0);
            while let Some(word) = word(old, usize::from(at)) {
                index[hash(word)] = at;
                at += 8;
            }
            index
        });
        let from = usize::from(index[hash(wanted)]);
        (word(old, from) == Some(wanted)).then_some(from)
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u64> {
    let word = bytes.get(at..)?.first_chunk::<WORD_BYTES>()?;
    Some(u64::from_le_bytes(*word))
}

fn hash(word: u64) -> usize {
    (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_BITS)) as usize
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    fn in_steps<const N: usize>(a: &[u8], b: &[u8], from: usize) -> usize {
        let (a, b) = (a[from..].as_chunks::<N>().0, b[from..].as_chunks::<N>().0);
        from + N * a.iter().zip(b).take_while(|(a, b)| a == b).count()
    }
    in_steps::<1>(a, b, in_steps::<16>(a, b, in_steps::<256>(a, b, 0)))
}

pub(super) fn put_u16(out: &mut Vec<u8>, number: usize) {
    let number = u16::try_from(number).expect("an offset in a page, or a slot");
    out.extend_from_slice(&number.to_le_bytes());
}

pub(super) fn get_u16(r: &mut &[u8]) -> io::Result<usize> {
    Ok(u16::from_le_bytes(take(r)?).into())
}
