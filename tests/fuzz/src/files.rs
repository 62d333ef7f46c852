//! Files that a voter reads at its start, and images of databases that voters send each other.

use tidemark_archive::Ends;
use tidemark_archive::block::BlockIndex;
use tidemark_consensus::fuzzing as consensus;
use tidemark_moves::MoveRequest;
use tidemark_primary::fuzzing;
use tidemark_protocol::checked_json;

use crate::memory::bounded;
use crate::sealed;

/// Where the CRC of the file `applied` lies.
const APPLIED_CRC_AT: usize = 8;
/// The input kinds, selected by the first byte.
pub(crate) const CHAIN: u8 = 0;
pub(crate) const REQUESTS: u8 = 1;
pub(crate) const APPLIED: u8 = 2;
pub(crate) const IMAGE: u8 = 3;
pub(crate) const MESSAGES: u8 = 4;

/// The first byte selects the decoder for the remaining bytes.
pub fn check(bytes: &[u8]) {
    let [which, bytes @ ..] = bytes else {
        return;
    };
    bounded(bytes.len(), 64, || block_index(bytes));
    bounded(bytes.len(), 64, || question(bytes));
    bounded(bytes.len(), 64, || ends(bytes));
    bounded(bytes.len(), 64, || clock(bytes));
    bounded(bytes.len(), 64, || {
        tidemark_replica::is_stored_file(&sealed::trailing_crc(
            &[b"TMCPY\0\0\x01", bytes, &[0; 4]].concat(),
        ));
    });
    bounded(bytes.len(), 64, || match which % 5 {
        CHAIN => {
            consensus::manifest(bytes);
            consensus::manifest(&sealed::trailing_crc(bytes));
            // A branch's link to its parent's history also ends with a CRC.
            fuzzing::link(&sealed::trailing_crc(bytes));
        }
        REQUESTS => {
            fuzzing::requests(bytes);
            fuzzing::requests(&sealed::trailing_crc(bytes));
        }
        APPLIED => {
            consensus::applied(bytes);
            consensus::applied(&sealed::leading_crc(APPLIED_CRC_AT, bytes));
        }
        IMAGE => image(bytes),
        _ => image(&messages(bytes)),
    });
}

/// Any input also serves as the JSON in a voter's file `clock`.
fn clock(json: &[u8]) {
    const MAGIC: &[u8; 8] = b"TMCLK\0\0\x01";
    let file = sealed::trailing_crc(&[MAGIC, json, &[0; 4]].concat());
    if let Some(state) = checked_json::decode::<tidemark_host::ClockState>(MAGIC, &file) {
        let file = checked_json::encode(MAGIC, &state);
        assert_eq!(checked_json::decode(MAGIC, &file), Some(state));
    }
}

/// Decodes the input as the body of an archive block's index.
fn block_index(body: &[u8]) {
    let length = u32::try_from(body.len()).expect("inputs are short");
    let prefix = [0x184D_2A50, length].map(u32::to_le_bytes);
    let bytes = [prefix.as_flattened(), &sealed::trailing_crc(body)].concat();
    let read = |bytes: &[u8]| BlockIndex::read(bytes).expect("it has its prefix");
    if let Some(index) = read(&bytes) {
        assert_eq!(read(&index.encode()), Some(index));
    }
}

/// Decodes the input as a move request between cells, and as the JSON in such a request's first frame.
fn question(bytes: &[u8]) {
    let frame = |kind: u8, payload: &[u8]| {
        let length = u32::try_from(payload.len()).expect("inputs are short");
        let header = [&[1, kind], &length.to_le_bytes()[..]].concat();
        let crc = crc32fast::hash(&[&header, payload].concat());
        [&header, &crc.to_le_bytes()[..], payload].concat()
    };
    for body in [bytes, &[frame(1, bytes), frame(2, &[])].concat()] {
        if let Ok(question) = MoveRequest::decode(body) {
            assert_eq!(MoveRequest::decode(&question.encode()), Ok(question));
        }
    }
}

/// Checks that an image decodes identically however its bytes are chunked.
fn image(body: &[u8]) {
    let whole = fuzzing::image(body, body.len());
    for chunk in [7, 4096] {
        assert_eq!(fuzzing::image(body, chunk), whole, "in pieces of {chunk}");
    }
}

/// Builds a body of valid messages. For each, the input has a kind, a two-byte length and a payload.
fn messages(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    while let [kind, low, high, after @ ..] = rest {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(after.len());
        let (payload, after) = after.split_at(length);
        if *kind == 0 {
            // Kind 0 appends raw bytes: the table at the end of an image, or garbage.
            body.extend_from_slice(payload);
        } else {
            body.extend(sealed::message(*kind, payload));
        }
        rest = after;
    }
    body
}

/// Decodes the bytes as a record of the file `ends`, with a valid magic number and CRC added.
fn ends(bytes: &[u8]) {
    let record = sealed::trailing_crc(&[b"TMHN\x01\0", bytes, &[0; 4]].concat());
    let (mut read, mut again) = (Ends::default(), Ends::default());
    if read.read(&record).is_ok() {
        assert_eq!(again.read(&read.encode()), Ok(()));
        assert_eq!(again, read);
    }
}
