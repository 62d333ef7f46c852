//! The wire format between two cells.

use bytes::BytesMut;
use tidemark_protocol::{Epoch, Position, Seq, StateChecksum, Term};
use tidemark_replication::stream::SourceMessage;

use super::*;
use crate::MovableCopies;
use crate::frame::{self, Kind};
use crate::incoming::ReceivedPages;

const STORED: &[u8] = include_bytes!("../../testdata/question-1.bin");
const AT: Position = Position {
    epoch: Epoch(1),
    seq: Seq(2),
    checksum: StateChecksum(3),
};

#[test]
fn stored_question_is_read_and_none_that_is_damaged_or_cut() {
    let ask = RequestKind::Pages {
        base: AT,
        wish: NextStep::Finish,
        corrects_results: false,
        catalogue: None,
    };
    let question = MoveRequest {
        to: CellId(4),
        attempt: LocalId::first(uuid(1)),
        ask,
        hashes: vec![5, 6],
    };
    assert_eq!(question.encode(), STORED);
    assert_eq!(MoveRequest::decode(STORED), Ok(question));
    for bit in 0..STORED.len() * 8 {
        let mut damaged = STORED.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(MoveRequest::decode(&damaged).is_err(), "bit {bit}");
        assert!(MoveRequest::decode(&STORED[..bit / 8]).is_err());
    }
}

#[test]
fn frames_are_the_same_in_pieces_of_any_size() {
    for mut random in (0..100).map(fastrand::Rng::with_seed) {
        let mut payload = || {
            (0..random.usize(..50))
                .map(|_| random.u8(..))
                .collect::<Vec<_>>()
        };
        let sent = [Kind::Message, Kind::Image, Kind::Requests]
            .map(|kind| (kind, bytes::Bytes::from(payload())));
        let bytes = sent
            .each_ref()
            .map(|(kind, payload)| frame::encode(*kind, payload))
            .concat();
        let (mut buffer, mut got) = (BytesMut::new(), Vec::new());
        for piece in bytes.chunks(random.usize(1..100)) {
            buffer.extend_from_slice(piece);
            got.extend(std::iter::from_fn(|| frame::decode(&mut buffer).unwrap()));
        }
        assert_eq!(got, sent);
    }
}

#[tokio::test]
async fn pages_that_do_not_give_the_checksum_make_no_record() {
    let (cluster, database) = (Cluster::passive(1), uuid(1));
    let copy = cluster.cells[0]
        .open(LocalId::first(database))
        .await
        .unwrap();
    let mut incoming =
        ReceivedPages::new(&copy, cluster.cells[0].directory(LocalId::first(database))).unwrap();
    let image = |page_count| {
        SourceMessage::ImageBegin {
            database: LocalId::first(database),
            term: Term(1),
            position: AT,
            page_count,
        }
        .encode()
    };
    assert_eq!(
        incoming.take(&image(1 << 20)).unwrap_err().kind,
        FailureKind::TooLarge
    );
    incoming.take(&image(2)).unwrap();
    let refused = incoming.finish(&bytes::Bytes::new(), 0).unwrap_err();
    assert!(refused.message.contains("pages are not those"), "{refused}");
}
