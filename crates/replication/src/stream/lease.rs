//! The messages of a read lease. They have the stream's envelope, a payload of JSON, and a connection of their own.
//!
//! `docs/internals/decisions/0015-read-leases.md` has the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{LocalId, NodeId, Position, Region};

use super::{StreamError, parse_envelope, seal, start};

/// How long a holder uses a lease, from its request.
pub const USED_FOR_MS: u64 = 3000;
/// How long a leader honours a lease, from its grant. The difference allows for clocks that run at different rates.
pub const HONOURED_FOR: Duration = Duration::from_secs(4);
/// Either side closes the connection if the other has not responded for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The most databases that one holder may register.
pub const DATABASES_MAX: usize = 65_536;
/// The size of a connection's read buffer. It is small, because the WebSocket library clears it before each read.
pub const READ_BUFFER_BYTES: usize = 4096;

/// A message from a holder to the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HolderMessage {
    /// The first message.
    Hello {
        node: NodeId,
        region: Region,
        /// Whether the holder heeds [`Update::is_refused`]. 0.4.0 does not.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        heeds_refusals: bool,
    },
    /// Asks for a lease.
    Renew,
    /// Asks for a reply without a lease.
    Ping,
    /// Registers a database under a ticket.
    Register { database: LocalId, ticket: u64 },
    /// The holder no longer reads this database under its lease.
    Release { database: LocalId },
    /// The holder's reads obey all updates up to this one.
    Confirm { number: u64 },
}

/// The leader's only message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Update {
    /// Counts the updates of the connection, from 1.
    pub number: u64,
    pub minimums: BTreeMap<LocalId, Minimum>,
    /// Whether this replies to the holder's `Renew` or `Ping`, of which only one is under way.
    pub is_reply: bool,
    /// Whether this reply to a `Renew` grants no lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

/// The oldest state of a database that a holder's reads may see.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Minimum {
    pub ticket: u64,
    /// `None` refuses or revokes the registration.
    pub position: Option<Position>,
}

/// The encoding of both directions.
pub trait LeaseMessage: Serialize + DeserializeOwned {
    /// The kind in the envelope.
    const KIND: u8;

    fn encode(&self) -> Bytes {
        let mut to = start();
        super::put_json(&mut to, self);
        seal(to, Self::KIND)
    }

    fn decode(bytes: &Bytes) -> Result<Self, StreamError> {
        let (got, mut payload) = parse_envelope(bytes)?;
        if got != Self::KIND {
            return Err(StreamError::Kind { got });
        }
        super::get_json(&mut payload)
    }
}

impl LeaseMessage for HolderMessage {
    const KIND: u8 = 32;
}

impl LeaseMessage for Update {
    const KIND: u8 = 96;
}
