//! One message of each kind. Every build must read and write it as its file in `testdata/` has it.

use bytes::Bytes;
use tidemark_protocol::node::ReplicaStatus;
use tidemark_protocol::node::Revocations;
use tidemark_protocol::{NodeId, PageNo, Region, Term};
use tidemark_replication::stream::lease::{HolderMessage, LeaseMessage, Minimum, Update};
use tidemark_replication::stream::{
    Pages, PagesBuilder, ReplicaMessage, Restricted, SourceMessage,
};

use crate::values::{database, golden, page, position, transaction};

pub(crate) fn pages() -> Pages {
    let mut pages = PagesBuilder::default();
    pages.push(PageNo(1), &page(1));
    pages.push(PageNo(4), &page(4));
    pages.take()
}

pub(crate) fn child(node: u64, url: Option<String>, round_trip_us: Option<u64>) -> ReplicaStatus {
    ReplicaStatus {
        node: NodeId(node),
        region: "WEUR".parse().unwrap(),
        databases: 3,
        behind: 2,
        confirm_lag_ms: 1,
        url,
        round_trip_us,
    }
}

/// Every message of a follower, by the name of its file.
pub(crate) fn replica_messages() -> Vec<(&'static str, ReplicaMessage)> {
    let database = database();
    let region: Region = "WEUR".parse().unwrap();
    vec![
        (
            "hello",
            ReplicaMessage::Hello {
                node: NodeId(0xa1),
                term: Term(5),
                region,
            },
        ),
        (
            "follow",
            ReplicaMessage::Follow {
                database,
                position: Some(position()),
            },
        ),
        (
            "follow-nothing",
            ReplicaMessage::Follow {
                database,
                position: None,
            },
        ),
        ("unfollow", ReplicaMessage::Unfollow { database }),
        (
            "hashes",
            ReplicaMessage::Hashes {
                database,
                first: PageNo(9),
                last: true,
                hashes: vec![1, u64::MAX],
            },
        ),
        (
            "applied",
            ReplicaMessage::Applied {
                confirmations: vec![(database, position())],
            },
        ),
        ("echo", ReplicaMessage::Echo { stamp: 77 }),
        ("ask", ReplicaMessage::Ask { stamp: 77 }),
        (
            "children",
            ReplicaMessage::Children {
                children: vec![
                    child(7, Some("https://lisbon.example".to_owned()), Some(9000)),
                    child(8, None, None),
                ],
            },
        ),
    ]
}

/// Every message of a source, by the name of its file.
pub(crate) fn source_messages() -> Vec<(&'static str, SourceMessage)> {
    let database = database();
    let term = Term(5);
    let region: Region = "ENAM".parse().unwrap();
    vec![
        (
            "welcome",
            SourceMessage::Welcome {
                node: NodeId(0xb2),
                term,
                region,
                heartbeat_ms: 250,
            },
        ),
        (
            "transaction",
            SourceMessage::Transaction {
                term,
                transaction: transaction(),
            },
        ),
        ("need-hashes", SourceMessage::NeedHashes { database }),
        (
            "image-begin",
            SourceMessage::ImageBegin {
                database,
                term,
                position: position(),
                page_count: 9,
            },
        ),
        (
            "pages",
            SourceMessage::Pages {
                database,
                pages: pages(),
            },
        ),
        ("image-end", SourceMessage::ImageEnd { database }),
        ("dropped", SourceMessage::Dropped { database }),
        ("not-yet", SourceMessage::NotYet { database }),
        (
            "revoked",
            SourceMessage::Revoked {
                tokens: Revocations::new([("a".into(), None), ("b".into(), Some(7))].into()),
            },
        ),
        (
            "restricted",
            SourceMessage::Restricted {
                database,
                restricted: Restricted {
                    catalogue: position(),
                    restrictions: serde_json::from_str(r#"{"access":"none"}"#).unwrap(),
                },
            },
        ),
        ("heartbeat", SourceMessage::Heartbeat { stamp: 77, term }),
        ("current", SourceMessage::Current { stamp: 77, term }),
        (
            "voters",
            SourceMessage::Voters {
                voters: vec![
                    (NodeId(1), "http://10.0.1.5:8787".to_owned()),
                    (NodeId(16), String::new()),
                ],
            },
        ),
        (
            "packed",
            SourceMessage::Packed {
                message_bytes: 4177,
                packed: Bytes::from_static(&[0x28, 0xb5, 0x2f, 0xfd, 0x00, 0x50]),
            },
        ),
    ]
}

#[test]
fn follower_messages_are_written_and_read_as_ever() {
    for (name, want) in replica_messages() {
        let stored = golden(&format!("v1/follower-{name}.bin"), &want.encode());
        assert_eq!(ReplicaMessage::decode(&stored).unwrap(), want, "{name}");
    }
}

#[test]
fn source_messages_are_written_and_read_as_ever() {
    for (name, want) in source_messages() {
        let stored = golden(&format!("v1/source-{name}.bin"), &want.encode());
        assert_eq!(SourceMessage::decode(&stored).unwrap(), want, "{name}");
    }
}

#[test]
fn lease_messages_are_written_and_read_as_ever() {
    let (database, ticket, number) = (database(), u64::MAX, 3);
    let hello = |heeds_refusals| HolderMessage::Hello {
        node: NodeId(9),
        region: "WEUR".parse().unwrap(),
        heeds_refusals,
    };
    for (name, want) in [
        ("hello", hello(false)),
        ("hello-heeding-refusals", hello(true)),
        ("renew", HolderMessage::Renew),
        ("ping", HolderMessage::Ping),
        ("register", HolderMessage::Register { database, ticket }),
        ("release", HolderMessage::Release { database }),
        ("confirm", HolderMessage::Confirm { number }),
    ] {
        let stored = golden(&format!("v1/lease-{name}.bin"), &want.encode());
        assert_eq!(HolderMessage::decode(&stored).unwrap(), want, "{name}");
    }
    for (name, position) in [
        ("update", Some(position())),
        ("revocation", None),
        ("refusal", None),
    ] {
        let want = Update {
            number,
            minimums: [(database, Minimum { ticket, position })].into(),
            is_reply: true,
            is_refused: name == "refusal",
        };
        let stored = golden(&format!("v1/lease-{name}.bin"), &want.encode());
        assert_eq!(Update::decode(&stored).unwrap(), want, "{name}");
    }
}
