//! The id under which a write is retried, and the digest that tells a retry from another request.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::io::{self, BufWriter, Write};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A request's idempotency key. It is the same on every retry, so that a retried write takes effect
/// once.
///
/// Within a node it also has a *digest* of what the request asks for. That is no part of its text,
/// and only [`RequestId::is_reused_by`] compares it.
#[derive(Clone, Copy, Serialize, Deserialize, derive_more::Display, derive_more::Debug)]
#[serde(transparent)]
#[display("{uuid}")]
#[debug("{uuid}")]
pub struct RequestId {
    uuid: Uuid,
    #[serde(skip)]
    digest: u32,
}

impl RequestId {
    /// Wraps a UUID.
    pub const fn new(uuid: Uuid) -> Self {
        Self { uuid, digest: 0 }
    }

    /// The sixteen bytes of the UUID, as written in records.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.uuid.into_bytes()
    }

    /// Reads back [`RequestId::to_bytes`].
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::new(Uuid::from_bytes(bytes))
    }

    /// Returns the digest, or 0 if it is unknown.
    pub const fn digest(self) -> u32 {
        self.digest
    }

    /// Returns the same id with this digest.
    #[must_use]
    pub const fn with_digest(self, digest: u32) -> Self {
        Self { digest, ..self }
    }

    /// Returns the same id with the digest of `content`. A retry may reach a node of a later
    /// release, so the JSON of `content` must never change.
    #[must_use]
    pub fn for_content(self, content: &impl Serialize) -> Self {
        let mut crc = Crc::default();
        let mut buffer = BufWriter::with_capacity(512, &mut crc);
        serde_json::to_writer(&mut buffer, content).expect("plain data");
        drop(buffer);
        self.with_digest(crc.0.finalize().max(1))
    }

    /// Whether `later`, which has the same UUID, is known to ask for something else.
    pub const fn is_reused_by(self, later: Self) -> bool {
        self.digest != later.digest && self.digest != 0 && later.digest != 0
    }
}

#[derive(Default)]
struct Crc(crc32fast::Hasher);

impl Write for Crc {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl FromStr for RequestId {
    type Err = uuid::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Uuid::try_parse(text).map(Self::new)
    }
}

impl PartialEq for RequestId {
    fn eq(&self, other: &Self) -> bool {
        self.uuid == other.uuid
    }
}

impl Eq for RequestId {}

impl Ord for RequestId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.uuid.cmp(&other.uuid)
    }
}

impl PartialOrd for RequestId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for RequestId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.uuid.hash(state);
    }
}
