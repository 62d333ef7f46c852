//! The requests and responses between voters, and their encoding.
//!
//! Each message has a CRC, so a damaged one is refused before any of it is used. Lengths are checked before anything is
//! allocated. The transport makes sure that a message comes from a voter of this cell. The byte tables are in
//! `docs/internals/formats/peers.md`.

use std::io::{self, Read, Write};

use bytes::Bytes;
use codeq::{Decode, Encode};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use crate::codec::{
    ADDRESS_BYTES_MAX, StoredLogId, StoredPayload, StoredVote, damaged, get_flag, get_log_id,
    get_membership, put_log_id, put_membership, take,
};
use crate::delta::{Decoder, Delta, Encoder};
use crate::state_machine::applied::MANIFEST_BYTES_MAX;
use crate::state_machine::snapshot_receiver::InstallStatus;
use crate::types::{
    Cell, CellEntry, CellSnapshot, CellVote, LogId, SnapshotContent, SnapshotMeta, StoredMembership,
};

/// Version of everything in this file. Version 1 had no CRC.
const VERSION: u8 = 2;
/// Version, kind, CRC.
const HEAD_BYTES: usize = 2 + CRC_BYTES;
const CRC_BYTES: usize = 4;

const KIND_APPEND: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_PRE_VOTE: u8 = 3;
const KIND_SNAPSHOT: u8 = 4;
const KIND_TRANSFER: u8 = 5;
const KIND_CAPABILITIES: u8 = 6;

const APPENDED: u8 = 0;
const APPENDED_PART: u8 = 1;
const CONFLICT: u8 = 2;
const HIGHER_VOTE: u8 = 3;
const COMMIT_MAY_WAIT: u8 = 4;

const INSTALLED: u8 = 0;
const INSTALLING: u8 = 1;
const NOT_INSTALLED: u8 = 2;

/// The most entries accepted in one message. More than a leader sends.
const ENTRIES_MAX: u32 = 64 << 10;
/// The most bytes that the deltas of one message may decode to. More than a leader sends.
const DECODED_BYTES_MAX: usize = 64 << 20;

/// A message failed its CRC check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("message has CRC {got:08x}, its bytes have {expected:08x}")]
pub(crate) struct DamagedMessage {
    /// The CRC in the message.
    pub(crate) got: u32,
    /// The CRC computed from the message's bytes.
    pub(crate) expected: u32,
}

/// A request from one voter to another.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// The leader sends entries, or a heartbeat.
    Append(AppendEntriesRequest<Cell>),
    /// A candidate asks for a vote.
    Vote(Candidacy),
    /// A voter asks whether it would get the vote, before it starts an election.
    PreVote(Candidacy),
    /// The leader sends a snapshot to a follower that lacks purged entries. It repeats the request to poll the progress.
    Snapshot {
        vote: CellVote,
        /// The manifest, and where to fetch the databases.
        snapshot: CellSnapshot,
    },
    /// The leader names its successor, which starts an election once it has the leader's last entry.
    Transfer(TransferLeaderRequest<Cell>),
    /// The leader asks which kinds of entry a member can read. Early versions do not respond.
    Capabilities,
}

/// The response to a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Response {
    /// To [`Request::Append`].
    Append(AppendResponse),
    /// To [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteResponse<Cell>),
    /// To [`Request::Snapshot`].
    Snapshot(InstallStatus),
    /// To [`Request::Transfer`].
    Transfer {
        /// False if the voter knows of a newer leader, or lacks entries.
        accepted: bool,
    },
    /// To [`Request::Capabilities`].
    Capabilities {
        /// The highest entry kind that the member supports.
        kind: u8,
    },
}

/// A request for a vote.
#[derive(Clone, Debug)]
pub(crate) struct Candidacy {
    pub(crate) vote: CellVote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether the previous term's leader triggered this election by a leadership transfer.
    pub(crate) is_transfer: bool,
}

impl From<VoteRequest<Cell>> for Candidacy {
    fn from(request: VoteRequest<Cell>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl Candidacy {
    /// Converts to openraft's vote request. `held` is the receiving voter's current vote.
    ///
    /// A voter rejects candidates during its leader's lease, unless that leader is transferring its leadership. A transfer is from
    /// that leader if the candidate's term directly follows the term of `held`.
    pub(crate) fn into_request(self, held: CellVote) -> VoteRequest<Cell> {
        let is_next_term = held.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let is_from_held = self.is_transfer && held.is_committed() && is_next_term;
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: is_from_held.then_some(held),
        }
    }
}

/// A follower's response to an append.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AppendResponse {
    /// The follower has all entries of the request on disk. Versions up to 0.3.0 send this for heartbeats.
    Success,
    /// The follower has the entries up to this one on disk.
    PartialSuccess(Option<LogId>),
    /// Like [`Self::PartialSuccess`], and the next commit index [may wait](super::late_commit) for an append.
    CommitMayWait(Option<LogId>),
    /// The follower lacks the entry that precedes the request's entries.
    Conflict,
    HigherVote(CellVote),
}

impl From<AppendResult<Cell>> for AppendResponse {
    fn from(result: AppendResult<Cell>) -> Self {
        match result {
            Ok(upto) => Self::PartialSuccess(upto),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl Request {
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        self.encode_with(None)
    }

    /// Encodes the next request of a connection, with deltas if the connection has an encoder.
    pub(crate) fn encode_with(&self, mut encoder: Option<&mut Encoder>) -> io::Result<Bytes> {
        let mut w = Vec::new();
        match self {
            Self::Append(append) => {
                let AppendEntriesRequest {
                    vote,
                    prev_log_id,
                    entries,
                    leader_commit,
                } = append;
                w.write_all(&head(KIND_APPEND))?;
                put_vote(&mut w, vote)?;
                put_log_id(&mut w, prev_log_id.as_ref())?;
                put_log_id(&mut w, leader_commit.as_ref())?;
                let count = u32::try_from(entries.len()).map_err(damaged)?;
                w.write_all(&count.to_le_bytes())?;
                for CellEntry { log_id, payload } in entries {
                    StoredLogId::from(log_id).encode(&mut w)?;
                    let payload = StoredPayload(payload.clone());
                    match encoder.as_mut().and_then(|it| it.encode(&payload)) {
                        Some(delta) => delta.put(&mut w)?,
                        None => payload.encode(&mut w)?,
                    };
                }
            }
            Self::Vote(vote) => put_vote_request(&mut w, KIND_VOTE, vote)?,
            Self::PreVote(vote) => put_vote_request(&mut w, KIND_PRE_VOTE, vote)?,
            Self::Snapshot { vote, snapshot } => {
                let SnapshotMeta {
                    last_log_id,
                    last_membership,
                } = &snapshot.meta;
                let SnapshotContent { manifest, source } = &snapshot.snapshot;
                w.write_all(&head(KIND_SNAPSHOT))?;
                put_vote(&mut w, vote)?;
                put_log_id(&mut w, last_log_id.as_ref())?;
                put_log_id(&mut w, last_membership.log_id().as_ref())?;
                put_membership(&mut w, last_membership.membership())?;
                put_bytes(&mut w, source.as_bytes(), ADDRESS_BYTES_MAX)?;
                put_bytes(&mut w, manifest, MANIFEST_BYTES_MAX)?;
            }
            Self::Transfer(transfer) => {
                w.write_all(&head(KIND_TRANSFER))?;
                put_vote(&mut w, transfer.from_leader())?;
                w.write_all(&transfer.to_node_id().to_le_bytes())?;
                put_log_id(&mut w, transfer.last_log_id())?;
            }
            Self::Capabilities => w.write_all(&head(KIND_CAPABILITIES))?,
        }
        Ok(with_crc(w))
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        Self::decode_with(bytes, &mut Decoder::default())
    }

    /// Decodes the next request of a connection. After an error the connection must end.
    pub(crate) fn decode_with(bytes: &[u8], decoder: &mut Decoder) -> io::Result<Self> {
        let (kind, mut r) = check_header(bytes)?;
        let request = match kind {
            KIND_APPEND => {
                let vote = get_vote(&mut r)?;
                let prev_log_id = get_log_id(&mut r)?;
                let leader_commit = get_log_id(&mut r)?;
                let count = u32::from_le_bytes(take(&mut r)?);
                if count > ENTRIES_MAX {
                    return Err(damaged(format!("{count} entries, at most {ENTRIES_MAX}")));
                }
                let (mut entries, mut room) = (Vec::new(), DECODED_BYTES_MAX);
                for _ in 0..count {
                    let log_id = StoredLogId::decode(&mut r)?.into();
                    let StoredPayload(payload) = match Delta::get(&mut r)? {
                        Some(delta) => {
                            let left = room.checked_sub(delta.record_bytes());
                            room = left.ok_or_else(|| damaged("too many pages in one message"))?;
                            decoder.decode(&delta)?
                        }
                        None => StoredPayload::decode(&mut r)?,
                    };
                    entries.push(CellEntry { log_id, payload });
                }
                Self::Append(AppendEntriesRequest {
                    vote,
                    prev_log_id,
                    entries,
                    leader_commit,
                })
            }
            KIND_VOTE => Self::Vote(get_vote_request(&mut r)?),
            KIND_PRE_VOTE => Self::PreVote(get_vote_request(&mut r)?),
            KIND_SNAPSHOT => {
                let vote = get_vote(&mut r)?;
                let last_log_id = get_log_id(&mut r)?;
                let membership_at = get_log_id(&mut r)?;
                let membership = get_membership(&mut r)?;
                let source = get_bytes(&mut r, ADDRESS_BYTES_MAX)?.to_vec();
                let source = String::from_utf8(source).map_err(damaged)?;
                let manifest = Bytes::copy_from_slice(get_bytes(&mut r, MANIFEST_BYTES_MAX)?);
                let snapshot = CellSnapshot {
                    meta: SnapshotMeta {
                        last_log_id,
                        last_membership: StoredMembership::new(membership_at, membership),
                    },
                    snapshot: SnapshotContent { manifest, source },
                };
                Self::Snapshot { vote, snapshot }
            }
            KIND_TRANSFER => {
                let from = get_vote(&mut r)?;
                let to = u64::from_le_bytes(take(&mut r)?);
                let last_log_id = get_log_id(&mut r)?;
                Self::Transfer(TransferLeaderRequest::new(from, to, last_log_id))
            }
            KIND_CAPABILITIES => Self::Capabilities,
            got => return Err(damaged(format!("request of kind {got} is not known"))),
        };
        check_no_trailing_bytes(r)?;
        Ok(request)
    }
}

impl Response {
    pub(crate) fn encode(&self) -> io::Result<Bytes> {
        let mut w = Vec::new();
        match self {
            Self::Append(append) => {
                w.write_all(&head(KIND_APPEND))?;
                match append {
                    AppendResponse::Success => w.write_all(&[APPENDED])?,
                    AppendResponse::PartialSuccess(upto) => {
                        w.write_all(&[APPENDED_PART])?;
                        put_log_id(&mut w, upto.as_ref())?;
                    }
                    AppendResponse::CommitMayWait(upto) => {
                        w.write_all(&[COMMIT_MAY_WAIT])?;
                        put_log_id(&mut w, upto.as_ref())?;
                    }
                    AppendResponse::Conflict => w.write_all(&[CONFLICT])?,
                    AppendResponse::HigherVote(vote) => {
                        w.write_all(&[HIGHER_VOTE])?;
                        put_vote(&mut w, vote)?;
                    }
                }
            }
            Self::Vote(VoteResponse {
                vote,
                vote_granted,
                last_log_id,
            }) => {
                w.write_all(&head(KIND_VOTE))?;
                put_vote(&mut w, vote)?;
                w.write_all(&[u8::from(*vote_granted)])?;
                put_log_id(&mut w, last_log_id.as_ref())?;
            }
            Self::Snapshot(receipt) => {
                w.write_all(&head(KIND_SNAPSHOT))?;
                match receipt {
                    InstallStatus::Installed { vote } => {
                        w.write_all(&[INSTALLED])?;
                        put_vote(&mut w, vote)?;
                    }
                    InstallStatus::Installing => w.write_all(&[INSTALLING])?,
                    InstallStatus::Failed => w.write_all(&[NOT_INSTALLED])?,
                }
            }
            Self::Transfer { accepted } => {
                w.write_all(&head(KIND_TRANSFER))?;
                w.write_all(&[u8::from(*accepted)])?;
            }
            Self::Capabilities { kind } => {
                w.write_all(&head(KIND_CAPABILITIES))?;
                w.write_all(&[*kind])?;
            }
        }
        Ok(with_crc(w))
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (kind, mut r) = check_header(bytes)?;
        let answer = match kind {
            KIND_APPEND => Self::Append(match take::<1>(&mut r)? {
                [APPENDED] => AppendResponse::Success,
                [APPENDED_PART] => AppendResponse::PartialSuccess(get_log_id(&mut r)?),
                [COMMIT_MAY_WAIT] => AppendResponse::CommitMayWait(get_log_id(&mut r)?),
                [CONFLICT] => AppendResponse::Conflict,
                [HIGHER_VOTE] => AppendResponse::HigherVote(get_vote(&mut r)?),
                [got] => return Err(damaged(format!("append answered with {got}"))),
            }),
            KIND_VOTE => Self::Vote(VoteResponse {
                vote: get_vote(&mut r)?,
                vote_granted: get_flag(&mut r)?,
                last_log_id: get_log_id(&mut r)?,
            }),
            KIND_SNAPSHOT => Self::Snapshot(match take::<1>(&mut r)? {
                [INSTALLED] => InstallStatus::Installed {
                    vote: get_vote(&mut r)?,
                },
                [INSTALLING] => InstallStatus::Installing,
                [NOT_INSTALLED] => InstallStatus::Failed,
                [got] => return Err(damaged(format!("snapshot answered with {got}"))),
            }),
            KIND_TRANSFER => Self::Transfer {
                accepted: get_flag(&mut r)?,
            },
            KIND_CAPABILITIES => {
                let [kind] = take(&mut r)?;
                Self::Capabilities { kind }
            }
            got => return Err(damaged(format!("answer of kind {got} is not known"))),
        };
        check_no_trailing_bytes(r)?;
        Ok(answer)
    }
}

fn put_vote_request(w: &mut impl Write, kind: u8, request: &Candidacy) -> io::Result<()> {
    let Candidacy {
        vote,
        last_log_id,
        is_transfer,
    } = request;
    w.write_all(&head(kind))?;
    put_vote(w, vote)?;
    put_log_id(w, last_log_id.as_ref())?;
    w.write_all(&[u8::from(*is_transfer)])
}

fn get_vote_request(r: &mut impl Read) -> io::Result<Candidacy> {
    let vote = get_vote(r)?;
    let last_log_id = get_log_id(r)?;
    Ok(Candidacy {
        vote,
        last_log_id,
        is_transfer: get_flag(r)?,
    })
}

fn put_vote(w: &mut impl Write, vote: &CellVote) -> io::Result<()> {
    StoredVote(*vote).encode(w).map(drop)
}

fn get_vote(r: &mut impl Read) -> io::Result<CellVote> {
    StoredVote::decode(r).map(|StoredVote(vote)| vote)
}

fn put_bytes(w: &mut impl Write, bytes: &[u8], max: usize) -> io::Result<()> {
    let length = u32::try_from(bytes.len())
        .ok()
        .filter(|_| bytes.len() <= max);
    let length = length.ok_or_else(|| {
        let got = bytes.len();
        damaged(format!("{got} bytes to send, at most {max}"))
    })?;
    w.write_all(&length.to_le_bytes())?;
    w.write_all(bytes)
}

fn get_bytes<'a>(r: &mut &'a [u8], max: usize) -> io::Result<&'a [u8]> {
    let length = u32::from_le_bytes(take(r)?) as usize;
    if length > max {
        return Err(damaged(format!("{length} bytes sent, at most {max}")));
    }
    let (bytes, rest) = r
        .split_at_checked(length)
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    *r = rest;
    Ok(bytes)
}

/// Returns the header of a message, with a placeholder for its CRC.
fn head(kind: u8) -> [u8; HEAD_BYTES] {
    [VERSION, kind, 0, 0, 0, 0]
}

/// Writes the CRC into a finished message.
fn with_crc(mut message: Vec<u8>) -> Bytes {
    let crc = crc(&message);
    message[2..HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
    message.into()
}

/// Checks the version and the CRC of a message, and returns its kind and content.
fn check_header(message: &[u8]) -> io::Result<(u8, &[u8])> {
    let mut r = message;
    let [version, kind] = take(&mut r)?;
    if version != VERSION {
        return Err(damaged(format!(
            "message has version {version}, this build reads {VERSION}"
        )));
    }
    let got = u32::from_le_bytes(take(&mut r)?);
    let expected = crc(message);
    if got != expected {
        return Err(damaged(DamagedMessage { got, expected }));
    }
    Ok((kind, r))
}

/// Computes the CRC of a message, leaving out the CRC's own bytes.
fn crc(message: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&message[..2]);
    hasher.update(&message[HEAD_BYTES..]);
    hasher.finalize()
}

fn check_no_trailing_bytes(rest: &[u8]) -> io::Result<()> {
    if rest.is_empty() {
        return Ok(());
    }
    Err(damaged(format!(
        "{} bytes after the end of a message",
        rest.len()
    )))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::EntryPayload;
    use tidemark_protocol::Incarnation;

    use super::*;
    use crate::types::{CommittedLeaderId, Membership};
    use crate::{Command, Member};

    fn at(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    fn snapshot() -> Request {
        let member = Member {
            address: "http://one".to_owned(),
            incarnation: Incarnation(0x1e),
        };
        let membership = Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, member)]));
        let meta = SnapshotMeta {
            last_log_id: Some(at(3, 99)),
            last_membership: StoredMembership::new(Some(at(1, 0)), membership.expect("valid")),
        };
        let content = SnapshotContent {
            manifest: Bytes::from_static(b"chain"),
            source: "http://two".to_owned(),
        };
        Request::Snapshot {
            vote: CellVote::new_committed(4, 2),
            snapshot: CellSnapshot {
                meta,
                snapshot: content,
            },
        }
    }

    fn flipped(bytes: &[u8], at: usize, bit: u32) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 1 << bit;
        bytes
    }

    /// Whether the error is about a damaged message, and names both CRCs.
    fn names_both(refused: &io::Error) -> bool {
        let inner = refused.get_ref();
        let damage = inner.and_then(|inner| inner.downcast_ref::<DamagedMessage>());
        damage.is_some_and(|DamagedMessage { got, expected }| {
            let text = refused.to_string();
            got != expected
                && text.contains(&format!("{got:08x}"))
                && text.contains(&format!("{expected:08x}"))
        })
    }

    #[test]
    fn golden_bytes_of_a_snapshot() {
        let bytes = snapshot().encode().expect("encodes");
        let mut expected = vec![2, 4, 0x98, 0x4c, 0xe6, 0x84];
        expected.extend([4, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]);
        expected.extend([1, 3, 0, 0, 0, 0, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend([1, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0]); // one set of one voter
        expected.extend([1, 0, 1, 0, 0, 0, 0, 0, 0, 0]); // one node
        expected.extend([0x1e, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend(*b"\x0a\0http://one");
        expected.extend(*b"\x0a\0\0\0http://two");
        expected.extend(*b"\x05\0\0\0chain");
        assert_eq!(bytes, expected);
        let installed = Response::Snapshot(InstallStatus::Installed {
            vote: CellVote::new(5, 3),
        });
        let bytes = installed.encode().expect("encodes");
        assert_eq!(
            bytes,
            [
                2, 4, 0xaa, 0x30, 0x50, 0xe1, 0, 5, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0
            ][..]
        );
    }

    #[test]
    fn requests_survive_a_round_trip_and_no_cut_or_flipped_bit() {
        let command = Command::Transaction(crate::testing::transaction(5, 1));
        let append = AppendEntriesRequest {
            vote: CellVote::new_committed(3, 1),
            prev_log_id: Some(at(2, 9)),
            entries: vec![
                CellEntry {
                    log_id: at(3, 10),
                    payload: EntryPayload::Blank,
                },
                CellEntry {
                    log_id: at(3, 11),
                    payload: EntryPayload::Normal(command.into()),
                },
            ],
            leader_commit: None,
        };
        let vote = Candidacy {
            vote: CellVote::new(4, 2),
            last_log_id: Some(at(3, 11)),
            is_transfer: true,
        };
        let requests = [
            Request::Append(append),
            Request::Vote(vote.clone()),
            Request::PreVote(vote),
            snapshot(),
            Request::Capabilities,
        ];
        for request in requests {
            let bytes = request.encode().expect("encodes");
            let decoded = Request::decode(&bytes).expect("decodes");
            assert_eq!(format!("{decoded:?}"), format!("{request:?}"));
            for cut in 0..bytes.len() {
                assert!(Request::decode(&bytes[..cut]).is_err(), "cut at {cut}");
                for bit in 0..8 {
                    let damaged = flipped(&bytes, cut, bit);
                    let refused = Request::decode(&damaged).expect_err("damaged");
                    assert!(cut == 0 || names_both(&refused), "byte {cut}: {refused}");
                }
            }
            let longer = [&bytes[..], &[0]].concat();
            assert!(Request::decode(&longer).is_err());
        }
    }

    #[test]
    fn answers_survive_a_round_trip_and_no_cut_or_flipped_bit() {
        let vote = CellVote::new(4, 2);
        let answers = [
            Response::Append(AppendResponse::Success),
            Response::Append(AppendResponse::PartialSuccess(Some(at(1, 2)))),
            Response::Append(AppendResponse::PartialSuccess(None)),
            Response::Append(AppendResponse::CommitMayWait(Some(at(1, 2)))),
            Response::Append(AppendResponse::Conflict),
            Response::Append(AppendResponse::HigherVote(vote)),
            Response::Capabilities { kind: 18 },
            Response::Vote(VoteResponse {
                vote,
                vote_granted: true,
                last_log_id: Some(at(3, 4)),
            }),
            Response::Snapshot(InstallStatus::Installed { vote }),
            Response::Snapshot(InstallStatus::Installing),
            Response::Snapshot(InstallStatus::Failed),
        ];
        for answer in answers {
            let bytes = answer.encode().expect("encodes");
            assert_eq!(Response::decode(&bytes).expect("decodes"), answer);
            for cut in 0..bytes.len() {
                assert!(Response::decode(&bytes[..cut]).is_err(), "cut at {cut}");
                for bit in 0..8 {
                    let damaged = flipped(&bytes, cut, bit);
                    let refused = Response::decode(&damaged).expect_err("damaged");
                    assert!(cut == 0 || names_both(&refused), "byte {cut}: {refused}");
                }
            }
        }
    }
}
