//! The decoders of all messages between cells, for the fuzz targets and the golden file.

use serde::{Deserialize, Serialize};
use tidemark_directory::Whereabouts;
use tidemark_protocol::ClusterId;

use crate::claims::Verdict;
use crate::drain::DrainProgress;
use crate::evidence::{Evidence, Inquiry};
use crate::home_requests::{Message, Reported};
use crate::join::{JoinCell, Joined};
use crate::operations::{CellSummary, Operation};
use crate::steps::{Description, Step};

/// The messages of version 1. Each line is `{"KIND": MESSAGE}`.
pub const MESSAGES: &str = include_str!("../testdata/v1/messages.jsonl");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Join(JoinCell),
    Joined(Joined),
    Home(Message),
    Verdict(Verdict),
    Reported(Reported),
    Whereabouts(Whereabouts),
    Operation(Operation),
    Summary(CellSummary),
    Progress(DrainProgress),
    Description(Description),
    Step(ClusterId, Step),
    Inquiry(Inquiry),
    Evidence(Evidence),
}

fn reencode(line: &[u8]) -> Option<String> {
    let line: Line = serde_json::from_slice(line).ok()?;
    Some(serde_json::to_string(&line).expect("plain fields"))
}

/// Panics if a line decodes but does not survive a round trip.
pub fn messages(lines: &[u8]) {
    for line in lines.split(|byte| *byte == b'\n').filter_map(reencode) {
        assert_eq!(reencode(line.as_bytes()), Some(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_form_and_may_have_fields_of_later_versions() {
        for line in MESSAGES.lines() {
            let later = line.replace(r#""cell":"#, r#""later":[1],"cell":"#);
            for read in [line, &later] {
                assert_eq!(reencode(read.as_bytes()).as_deref(), Some(line));
            }
        }
    }

    #[test]
    fn a_flipped_bit_in_any_byte_is_refused_or_gives_another_message() {
        for line in MESSAGES.lines() {
            for bit in 0..8 * line.len() {
                let mut bytes = line.as_bytes().to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                messages(&bytes);
            }
        }
    }
}
