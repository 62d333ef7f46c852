//! How a replica asks whether a restored cell builds on the states of its copies.
//!
//! It opens a WebSocket at the stream's URL with [`DESCENT_SUFFIX`]. Each binary message is a JSON array of [`Descent`]s, and its
//! answer is an array with a [`Lineage`] for each.

use serde::{Deserialize, Serialize};

use super::Lineage;
use crate::id::DatabaseId;
use crate::position::{Position, Seq};

/// What follows the path of the stream.
pub const DESCENT_SUFFIX: &str = "/descent";
/// The most questions in one message.
pub const DESCENTS_MAX: usize = 64;
/// The largest message, in both directions.
pub const DESCENT_BYTES_MAX: usize = 64 << 10;

/// The question whether a database went through `state` on its way to `end`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Descent {
    /// The database.
    pub database: DatabaseId,
    /// A state of an epoch that has ended.
    pub state: Position,
    /// The later state of that epoch that a restore brought back.
    pub end: Position,
}

impl Descent {
    /// Returns the question, if `state` is before `end`. Every line begins with the empty database, so that needs none.
    pub(crate) fn between(database: DatabaseId, state: Position, end: Position) -> Option<Self> {
        (state.seq != Seq::ZERO && !state.reached(&end)).then_some(Self {
            database,
            state,
            end,
        })
    }

    /// Returns the message with these questions.
    pub fn encode(questions: &[Self]) -> Vec<u8> {
        serde_json::to_vec(questions).expect("numbers and UUIDs")
    }

    /// Reads a message with questions. Returns `None` if it is malformed or has too many.
    pub fn decode(message: &[u8]) -> Option<Vec<Self>> {
        let questions: Vec<Self> = serde_json::from_slice(message).ok()?;
        (questions.len() <= DESCENTS_MAX).then_some(questions)
    }

    /// Returns the message with these answers.
    pub fn encode_answers(answers: &[Lineage]) -> Vec<u8> {
        serde_json::to_vec(answers).expect("words")
    }

    /// Reads a message with answers.
    pub fn decode_answers(message: &[u8]) -> Option<Vec<Lineage>> {
        serde_json::from_slice(message).ok()
    }
}
