//! Entry points to this crate's private decoders, for fuzz targets alone.
//!
//! Each function takes any bytes, and decodes or refuses them. It panics unless what it decoded survives a round trip.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use bytes::Bytes;
use codeq::{Decode, Encode};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse};
use tidemark_protocol::transaction::TransactionBuilder;
use tidemark_protocol::{
    Epoch, Incarnation, LocalId, NodeId, PAGE_SIZE, PageNo, Position, Seq, StateChecksum,
    Transaction, TransactionHeader,
};

use crate::codec::{LogIdentity, StoredLogId, StoredPayload, StoredVote};
use crate::delta::{Decoder, Delta, Encoder};
use crate::entry::Proposal;
use crate::entry::chunk::{Chunk, split};
use crate::log::{LogState, Record, Salt};
use crate::rpc::message::{AppendResponse, Candidacy, Request, Response};
use crate::state_machine::applied::Applied;
use crate::state_machine::snapshot_receiver::InstallStatus;
use crate::types::{
    CellEntry, CellPayload, CellSnapshot, CellVote, CommittedLeaderId, LogId, Membership,
    SnapshotContent, SnapshotMeta, StoredMembership,
};
use crate::{Command, Manifest, Member};

/// Decodes a request of a voter.
pub fn request(bytes: &[u8]) {
    if let Ok(request) = Request::decode(bytes) {
        let written = request.encode().expect("what was read can be written");
        let again = Request::decode(&written).expect("what was written can be read");
        assert_eq!(again.encode().expect("it was written before"), written);
    }
}

/// Decodes a response of a voter.
pub fn answer(bytes: &[u8]) {
    if let Ok(answer) = Response::decode(bytes) {
        let written = answer.encode().expect("what was read can be written");
        let again = Response::decode(&written).expect("what was written can be read");
        assert_eq!(again, answer);
    }
}

/// Decodes the payload of an entry, as files and messages hold it.
pub fn entry(bytes: &[u8]) {
    record::<StoredPayload>(bytes);
}

/// Decodes a delta, with a decoder that has already applied the sample transaction's delta.
pub fn delta(bytes: &[u8]) {
    let Ok(Some(delta)) = Delta::get(&mut &bytes[..]) else {
        return;
    };
    let (mut encoder, mut decoder) = (Encoder::within(usize::MAX), Decoder::default());
    decoder
        .skip(&sample_delta(&mut encoder))
        .expect("the first delta");
    if let Ok(payload) = decoder.decode(&delta)
        && let Some(again) = Encoder::within(usize::MAX).encode(&payload)
    {
        assert_eq!(decoder.decode(&again).expect("it can be read"), payload);
    }
}

fn sample_delta(encoder: &mut Encoder) -> Delta {
    let payload = EntryPayload::Normal(Command::Transaction(transaction()).into());
    encoder
        .encode(&StoredPayload(payload))
        .expect("it has a page")
}

/// Decodes a vote in the log.
pub fn vote(bytes: &[u8]) {
    record::<StoredVote>(bytes);
}

/// Decodes the identity of a log.
pub fn identity(bytes: &[u8]) {
    record::<LogIdentity>(bytes);
}

/// Decodes a record of a segment: as it is, and with a salt and the right CRC after it.
pub fn log_record(bytes: &[u8]) {
    let salt = Salt(7);
    let seal = [salt.0, salt.crc(bytes)].map(u32::to_be_bytes);
    for bytes in [bytes, &[bytes, seal.as_flattened()].concat()] {
        let Ok((record, _)) = Record::decode(bytes, &mut None) else {
            continue;
        };
        let mut written = Vec::new();
        record
            .encode(salt, &mut written)
            .expect("what was read can be written");
        assert_eq!(
            record.bytes().expect("it was written"),
            written.len() as u64
        );
        let again = Record::decode(&written, &mut Some(salt)).expect("it can be read");
        assert_eq!(again, (record, written.len()));
    }
}

/// Decodes the file `applied`.
pub fn applied(bytes: &[u8]) {
    if let Ok(applied) = Applied::decode(bytes) {
        let written = encode_applied(&applied);
        let again = Applied::decode(&written).expect("what was written can be read");
        assert_eq!(again, applied);
    }
}

/// Decodes a manifest.
pub fn manifest(bytes: &[u8]) {
    if let Ok(manifest) = Manifest::decode(bytes) {
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
    }
}

/// Returns two encoded sample manifests: an empty one, and one with a database.
pub fn manifests() -> Vec<Vec<u8>> {
    let position = |seq| Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(!seq),
    };
    // Only one database: several would be encoded in any order.
    let positions = [(LocalId::from_bytes([7; 16]), position(9))];
    let manifest = Manifest {
        index: Some(crate::LogIndex(12)),
        positions: positions.into_iter().collect(),
    };
    vec![Manifest::default().encode(), manifest.encode()]
}

fn record<T: Encode + Decode + PartialEq + Debug>(bytes: &[u8]) {
    let Ok(record) = T::decode(bytes) else {
        return;
    };
    let mut written = Vec::new();
    let length = record
        .encode(&mut written)
        .expect("what was read can be written");
    assert_eq!(length, written.len(), "it says how much it wrote");
    assert_eq!(T::decode(&written[..]).expect("it can be read"), record);
}

/// Returns samples from the encoders, each with the name of its decoder.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let mut samples = Vec::new();
    for request in requests() {
        samples.push(("request", request.encode().expect("a request").to_vec()));
    }
    for answer in answers() {
        samples.push(("answer", answer.encode().expect("an answer").to_vec()));
    }
    for payload in payloads() {
        samples.push(("entry", written(&StoredPayload(payload))));
    }
    samples.push(("vote", written(&StoredVote(CellVote::new_committed(2, 3)))));
    samples.push((
        "identity",
        written(&LogIdentity {
            node: NodeId(5),
            has_deltas: false,
        }),
    ));
    let applied = Applied {
        last: Some(at(3, 99)),
        membership: membership(),
        manifest: Bytes::from_static(b"manifest"),
    };
    samples.push(("applied", encode_applied(&applied)));
    let id = StoredLogId { term: 3, index: 99 };
    let state = LogState {
        last: Some(id),
        identity: Some(LogIdentity {
            node: NodeId(5),
            has_deltas: false,
        }),
        ..LogState::default()
    };
    let blank = StoredPayload(EntryPayload::Blank);
    for record in [Record::State(state), Record::Entry(id, blank)] {
        let mut bytes = Vec::new();
        record.encode(Salt(1), &mut bytes).expect("a record");
        samples.push(("record", bytes));
    }
    let mut encoder = Encoder::within(usize::MAX);
    for _ in 0..2 {
        let mut bytes = Vec::new();
        sample_delta(&mut encoder).put(&mut bytes).expect("a delta");
        samples.push(("delta", bytes));
    }
    samples
}

fn written(record: &impl Encode) -> Vec<u8> {
    let mut written = Vec::new();
    record.encode(&mut written).expect("into memory");
    written
}

fn at(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

fn membership() -> StoredMembership {
    let member = |id: u64| Member {
        address: format!("http://node-{id}:7443"),
        incarnation: Incarnation(u128::from(id)),
    };
    let members: BTreeMap<_, _> = (1..4).map(|id| (id, member(id))).collect();
    let configs = vec![BTreeSet::from([1]), BTreeSet::from([1, 2, 3])];
    let membership = Membership::new(configs, members).expect("it has all its voters");
    StoredMembership::new(Some(at(1, 0)), membership)
}

fn transaction() -> Transaction {
    let position = |seq| Position {
        epoch: Epoch::FIRST,
        seq: Seq(seq),
        checksum: StateChecksum(seq),
    };
    let header = TransactionHeader {
        database: LocalId::from_bytes([7; 16]),
        base: position(3),
        next: position(4),
        request: None,
        proposed_at_ms: 5,
        pages_after: 2,
    };
    let mut builder = TransactionBuilder::new();
    builder.push(PageNo(2), &[7; PAGE_SIZE]);
    builder.finish(header, b"[]").expect("a record")
}

fn payloads() -> Vec<CellPayload> {
    let mut payloads = vec![
        EntryPayload::Blank,
        EntryPayload::Membership(membership().membership().clone()),
        EntryPayload::Normal(Command::Transaction(transaction()).into()),
    ];
    // A single chunk decodes whatever its data is.
    let chunks = split(Command::Transaction(transaction()), 4000, 9);
    payloads.extend(chunks.into_iter().map(EntryPayload::Normal));
    let interleave = Chunk::cut(
        &Command::Transaction(transaction()),
        9,
        0,
        Bytes::from_static(b"piece").into(),
    );
    payloads.push(EntryPayload::Normal(Proposal::Interleaved(interleave)));
    payloads
}

fn requests() -> Vec<Request> {
    let vote = CellVote::new_committed(3, 1);
    let entries = (8..).zip(payloads()).map(|(index, payload)| CellEntry {
        log_id: at(3, index),
        payload,
    });
    let asked = Candidacy {
        vote: CellVote::new(4, 2),
        last_log_id: Some(at(3, 9)),
        is_transfer: true,
    };
    let meta = SnapshotMeta {
        last_log_id: Some(at(3, 99)),
        last_membership: membership(),
    };
    let snapshot = SnapshotContent {
        manifest: Bytes::from_static(b"manifest"),
        source: "http://one".to_owned(),
    };
    vec![
        Request::Append(AppendEntriesRequest {
            vote,
            prev_log_id: Some(at(3, 7)),
            entries: entries.collect(),
            leader_commit: None,
        }),
        Request::Vote(asked.clone()),
        Request::PreVote(asked),
        Request::Snapshot {
            vote,
            snapshot: CellSnapshot { meta, snapshot },
        },
        Request::Transfer(TransferLeaderRequest::new(vote, 2, None)),
        Request::Capabilities,
    ]
}

fn answers() -> Vec<Response> {
    let vote = CellVote::new(4, 2);
    vec![
        Response::Append(AppendResponse::Success),
        Response::Append(AppendResponse::PartialSuccess(Some(at(3, 7)))),
        Response::Append(AppendResponse::CommitMayWait(Some(at(3, 7)))),
        Response::Append(AppendResponse::Conflict),
        Response::Append(AppendResponse::HigherVote(vote)),
        Response::Vote(VoteResponse {
            vote,
            vote_granted: true,
            last_log_id: None,
        }),
        Response::Snapshot(InstallStatus::Installed { vote }),
        Response::Snapshot(InstallStatus::Installing),
        Response::Transfer { accepted: true },
        Response::Capabilities { kind: 18 },
    ]
}

fn encode_applied(applied: &Applied) -> Vec<u8> {
    let head = applied.encode_head().expect("it was read, or is a sample");
    [&head[..], &applied.manifest].concat()
}
