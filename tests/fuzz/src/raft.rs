//! What voters say to each other and keep in their logs.

use tidemark_consensus::fuzzing;

use crate::Check;
use crate::memory::bounded;

/// What the first byte of an input chooses from.
pub(crate) const DECODERS: [(&str, Check); 7] = [
    ("request", fuzzing::request),
    ("answer", fuzzing::answer),
    ("entry", fuzzing::entry),
    ("vote", fuzzing::vote),
    ("identity", fuzzing::identity),
    ("record", fuzzing::log_record),
    ("delta", fuzzing::delta),
];

/// The first byte says what the others are.
pub fn check(bytes: &[u8]) {
    let [which, bytes @ ..] = bytes else {
        return;
    };
    let (name, decode) = DECODERS[usize::from(*which) % DECODERS.len()];
    // A short delta may stand for a record of a megabyte, which the round trip holds several times.
    let stands_for = if name == "delta" { (6 << 20) / 64 } else { 0 };
    // An entry of the log that says it is long gets a megabyte before it comes.
    bounded(bytes.len() + stands_for, 64, || decode(bytes));
}
