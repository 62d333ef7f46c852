//! Fuzzes Raft messages and log records.

use tidemark_consensus::fuzzing;

use crate::Check;
use crate::memory::bounded;

/// The decoders, selected by the input's first byte.
pub(crate) const DECODERS: [(&str, Check); 7] = [
    ("request", fuzzing::request),
    ("answer", fuzzing::answer),
    ("entry", fuzzing::entry),
    ("vote", fuzzing::vote),
    ("identity", fuzzing::identity),
    ("record", fuzzing::log_record),
    ("delta", fuzzing::delta),
];

/// The first byte selects the decoder for the remaining bytes.
pub fn check(bytes: &[u8]) {
    let [which, bytes @ ..] = bytes else {
        return;
    };
    let (name, decode) = DECODERS[usize::from(*which) % DECODERS.len()];
    // A short delta may stand for a record of a megabyte, which the round trip holds several times.
    let stands_for = if name == "delta" { (6 << 20) / 64 } else { 0 };
    // The decoder preallocates a megabyte for a log entry that declares a large length.
    bounded(bytes.len() + stands_for, 64, || decode(bytes));
}
