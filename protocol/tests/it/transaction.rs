//! Records lie on disks and cross networks. A damaged one must be recognised before a page of it
//! reaches a database, and a valid one must mean the same everywhere.

use std::io;

use bytes::Bytes;
use proptest::prelude::*;
use tidemark_protocol::transaction::{
    ANSWER_BYTES_MAX, Backing, RecordAssembler, TransactionError,
};
use tidemark_protocol::{PageNo, Transaction, TransactionBuilder, TransactionHeader};

use crate::values::{
    any_transaction, bit_flips, header, later, page, position, transaction, truncations,
};

/// The example's bytes with `new` at `offset`, and the CRC made right again.
fn edited(offset: usize, new: &[u8]) -> Bytes {
    let mut bytes = transaction().encoded().on_heap().to_vec();
    bytes[offset..offset + new.len()].copy_from_slice(new);
    let crc = crc32fast::hash(&bytes[16..]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    Bytes::from(bytes)
}

fn refused(bytes: Bytes) -> TransactionError {
    Transaction::decode(bytes).expect_err("a bad record was read")
}

#[test]
fn every_truncation_is_refused() {
    truncations(&transaction().encoded().copy(), |length, bytes| {
        let error = refused(bytes);
        assert!(matches!(error, TransactionError::Length { got, .. } if got == length));
    });
}

#[test]
fn every_turned_bit_is_noticed() {
    // All of the header and the answer, and bits of every byte of the pages in turn.
    let bytes = transaction().encoded().copy();
    bit_flips(&bytes.slice(..112), 1, |bit, damaged| {
        let whole = [&damaged[..], &bytes[112..]].concat();
        assert!(
            Transaction::decode(Bytes::from(whole)).is_err(),
            "bit {bit}"
        );
    });
    bit_flips(&bytes, 7, |bit, damaged| {
        assert!(Transaction::decode(damaged).is_err(), "bit {bit}");
    });
}

#[test]
fn each_kind_of_bad_record_has_its_own_error() {
    assert_eq!(
        refused(edited(0, b"TMTY")),
        TransactionError::Magic { got: *b"TMTY" }
    );
    assert_eq!(
        refused(edited(4, &[2, 0])),
        TransactionError::Version { got: 2 }
    );
    assert_eq!(
        refused(edited(6, &[1, 0])),
        TransactionError::Flags { got: 1 }
    );
    let length = transaction().encoded().len();
    assert_eq!(
        refused(edited(8, &1_u32.to_le_bytes())),
        TransactionError::Length {
            got: length,
            expected: 1
        }
    );
    let (base, next) = (header().base, header().next);
    // Set `next` to `base`, so that the position does not advance.
    let same = [&2_u32.to_le_bytes()[..], &base.seq.0.to_le_bytes()].concat();
    let error = refused(edited(52, &same));
    assert!(
        matches!(error, TransactionError::Order { base: b, .. } if b == base),
        "{error}"
    );
    assert_ne!(base, next);
    // Page 3 becomes page 0, page 7 becomes page 3, page 7 becomes page 8 of 7.
    let (first, second) = (112, 112 + 4100);
    for (offset, page, previous) in [(first, 0_u32, 0), (second, 3, 3), (second, 8, 3)] {
        assert_eq!(
            refused(edited(offset, &page.to_le_bytes())),
            TransactionError::Page {
                page,
                previous,
                pages_after: 7
            }
        );
    }
    // More pages than there are bytes for.
    assert!(matches!(
        refused(edited(100, &u32::MAX.to_le_bytes())),
        TransactionError::Length { .. }
    ));
}

/// A stand-in for a record's file backing, with a capacity of `room` bytes.
#[derive(Debug, Default)]
struct FakeBacking {
    bytes: Vec<u8>,
    room: usize,
}

impl FakeBacking {
    fn with_room(room: usize) -> Box<Self> {
        let bytes = Vec::new();
        Box::new(Self { bytes, room })
    }
}

impl Backing for FakeBacking {
    fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        None
    }

    fn overwrite(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.bytes[offset..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes.len() + bytes.len() > self.room {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn truncate(&mut self, length: usize) {
        self.bytes.truncate(length);
    }

    fn another(&self) -> io::Result<Box<dyn Backing>> {
        Ok(Self::with_room(self.room))
    }

    fn freeze(self: Box<Self>) -> Bytes {
        self.bytes.into()
    }
}

#[test]
fn a_record_is_the_same_wherever_it_is_kept() {
    let build = |backing: Option<Box<FakeBacking>>| {
        let mut builder = TransactionBuilder::new();
        builder.push(PageNo(5), &page(1));
        if let Some(backing) = backing {
            builder.keep_in(backing).unwrap();
        }
        for (number, seed) in [(2, 2), (5, 3), (7, 4)] {
            builder.push(PageNo(number), &page(seed));
        }
        builder.retain(|index| index != 3).unwrap();
        builder.finish(header(), b"[1]").unwrap()
    };
    let (inside, outside) = (build(None), build(Some(FakeBacking::with_room(1 << 20))));
    assert_eq!(inside, outside);
    assert_eq!(inside.memory_bytes(), inside.encoded().len());
    assert_eq!(outside.memory_bytes(), 0);
}

#[test]
fn a_record_without_room_is_refused_and_keeps_what_it_has() {
    let mut builder = TransactionBuilder::new();
    builder.push(PageNo(2), &page(1));
    assert!(builder.keep_in(FakeBacking::with_room(100)).is_err());
    assert!(builder.is_in_memory());
    builder.keep_in(FakeBacking::with_room(3 * 4100)).unwrap();
    builder.push(PageNo(1), &page(2));
    let full = builder.try_push(PageNo(3), &page(3)).unwrap_err();
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    assert_eq!(builder.image_count(), 2);
    let built = builder.finish(header(), b"").unwrap();
    assert_eq!(built.page_count(), 2);
}

/// In pieces of all lengths, and with each byte changed in turn.
#[test]
fn a_record_that_arrives_in_pieces_is_checked_like_a_whole_one() {
    let whole = transaction();
    let arrive = |bytes: &[u8], piece: usize| {
        let mut arriving = RecordAssembler::new(FakeBacking::with_room(1 << 20));
        for piece in bytes.chunks(piece) {
            arriving.push(piece).unwrap();
        }
        arriving.finish()
    };
    for piece in [1, 7, 15, 16, 17, 111, 113, 4099, 4101, 1 << 20] {
        assert_eq!(arrive(&whole.encoded().copy(), piece).as_ref(), Ok(&whole));
        let cut = &whole.encoded().copy()[..whole.encoded().len() - 1];
        assert!(arrive(cut, piece).is_err());
    }
    for at in (0..200).chain([whole.encoded().len() - 1]) {
        let mut bytes = whole.encoded().on_heap().to_vec();
        bytes[at] ^= 1;
        let expected = Transaction::decode(bytes.clone().into()).unwrap_err();
        assert_eq!(arrive(&bytes, 1000), Err(expected), "byte {at}");
    }
}

#[test]
fn builder_keeps_the_last_image_of_each_page_in_order() {
    let mut builder = TransactionBuilder::new();
    for (number, seed) in [(5, 1), (2, 2), (5, 3), (9, 4), (2, 5)] {
        builder.push(PageNo(number), &page(seed));
    }
    builder.truncate(4); // page 2's second image is undone
    // Page 9 is cut off by the end of the database.
    let built = builder.finish(header(), b"").unwrap();
    let pages: Vec<_> = built
        .pages()
        .map(|(number, image)| (number.0, *image))
        .collect();
    assert_eq!(pages, [(2, page(2)), (5, page(3))]);
}

#[test]
fn builder_refuses_a_transaction_that_does_not_go_forward() {
    let back = TransactionHeader {
        base: later(position()),
        next: position(),
        ..header()
    };
    let error = TransactionBuilder::new().finish(back, b"").unwrap_err();
    assert!(matches!(error, TransactionError::Order { .. }), "{error}");
}

#[test]
fn answer_over_the_bound_is_not_recorded() {
    let long = vec![b'x'; ANSWER_BYTES_MAX + 1];
    let without = TransactionBuilder::new().finish(header(), &long).unwrap();
    assert!(without.answer().is_empty());
    let with = TransactionBuilder::new()
        .finish(header(), &long[1..])
        .unwrap();
    assert_eq!(with.answer().len(), ANSWER_BYTES_MAX);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn decoding_gives_back_what_was_encoded(built in any_transaction()) {
        let read = Transaction::decode(built.encoded().copy()).unwrap();
        prop_assert_eq!(read.header(), built.header());
        prop_assert_eq!(read.answer(), built.answer());
        prop_assert!(read.pages().eq(built.pages()));
        prop_assert_eq!(&read, &built);
    }

    #[test]
    fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = Transaction::decode(Bytes::from(bytes));
    }

    #[test]
    fn any_edit_behind_a_right_crc_is_read_or_refused(
        offset in 0..108_usize,
        new in any::<u32>(),
    ) {
        if let Ok(read) = Transaction::decode(edited(offset, &new.to_le_bytes())) {
            prop_assert_eq!(read.pages().count(), read.page_count());
        }
    }
}
