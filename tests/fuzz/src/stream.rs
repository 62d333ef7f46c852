//! Messages of the replica stream, and the transaction records in them.

use bytes::Bytes;
use tidemark_net::Unpacker;
use tidemark_protocol::Transaction;
use tidemark_replication::stream::lease::{HolderMessage, LeaseMessage, Update};
use tidemark_replication::stream::{ReplicaMessage, SourceMessage, message_bytes};

use crate::memory::bounded;
use crate::sealed;

/// The kind of the message that carries a term and then a transaction.
const TRANSACTION: u8 = 66;
const TERM_BYTES: usize = 8;
/// The limit on the decompressed size.
const UNPACKED_BYTES_MAX: usize = 64 << 10;

/// Decodes the input as a message, as a message kind with its payload, and as a transaction record.
pub fn check(bytes: &[u8]) {
    let input = bytes.len();
    bounded(input, 16, || {
        message(&Bytes::copy_from_slice(bytes));
        if let [kind, payload @ ..] = bytes {
            message(&sealed::message(*kind, payload).into());
            if let Some((term, record)) = payload.split_at_checked(TERM_BYTES) {
                let payload = [term, &sealed::record(record)].concat();
                message(&sealed::message(TRANSACTION, &payload).into());
            }
        }
        record(&Bytes::copy_from_slice(bytes));
        record(&sealed::record(bytes).into());
    });
    unpack(bytes);
}

/// Checks that decompression respects its size limit. Short input may expand a lot, so `bounded` does not apply.
fn unpack(bytes: &[u8]) {
    let mut unpacker = Unpacker::new().expect("memory");
    if let Ok(message) = unpacker.unpack(bytes, UNPACKED_BYTES_MAX) {
        assert!(message.len() <= UNPACKED_BYTES_MAX);
    }
}

fn message(bytes: &Bytes) {
    let said = message_bytes(bytes);
    let follower = ReplicaMessage::decode(bytes);
    let source = SourceMessage::decode(bytes);
    if follower.is_ok() || source.is_ok() {
        assert_eq!(
            said,
            Ok(Some(bytes.len())),
            "its length is seen from its start"
        );
    }
    assert!(follower.is_err() || source.is_err(), "it goes one way");
    // Compare decoded messages, not bytes: a flag has several valid encodings.
    if let Ok(message) = follower {
        assert_eq!(ReplicaMessage::decode(&message.encode()), Ok(message));
    }
    if let Ok(message) = HolderMessage::decode(bytes) {
        assert_eq!(HolderMessage::decode(&message.encode()), Ok(message));
    }
    if let Ok(update) = Update::decode(bytes) {
        assert_eq!(Update::decode(&update.encode()), Ok(update));
    }
    if let Ok(message) = source {
        if let SourceMessage::Transaction { transaction, .. } = &message {
            read(transaction);
        }
        if let SourceMessage::Pages { pages, .. } = &message {
            assert!(pages.iter().is_sorted_by(|one, next| one.0 < next.0));
        }
        assert_eq!(SourceMessage::decode(&message.encode()), Ok(message));
    }
}

fn record(bytes: &Bytes) {
    if let Ok(transaction) = Transaction::decode(bytes.clone()) {
        assert_eq!(&transaction.encoded().copy(), bytes);
        read(&transaction);
    }
}

/// Checks that every part of a decoded transaction is readable and consistent.
fn read(transaction: &Transaction) {
    let header = transaction.header();
    assert!(header.base.age(&header.next).is_lt());
    assert!(transaction.pages().is_sorted_by(|one, next| one.0 < next.0));
    assert_eq!(transaction.pages().len(), transaction.page_count());
    let _ = transaction.answer();
}
