//! Golden blocks of each kind, in which a table is created and a row inserted and updated. They must stay readable.

use std::io::Cursor;

use tidemark_archive::block::{Block, BlockHeader};

/// The text of the row in each version of the table's page.
fn rows(bytes: &[u8]) -> Vec<(usize, Vec<u8>)> {
    let (header, packed) = bytes.split_first_chunk().unwrap();
    let read = BlockHeader::decode(header).unwrap();
    assert_eq!(&read.encode(), header);
    let mut block = Block::open(&read, Cursor::new(packed)).unwrap();
    let mut rows = Vec::new();
    while let Some((page, transaction, image)) = block.next_page().unwrap() {
        if page.0 == 2 {
            rows.push((transaction, image[image.len() - 5..].to_vec()));
        }
    }
    rows
}

#[test]
fn blocks_of_both_kinds_hold_the_same_pages() {
    let expected = [&[0; 5], b"first", b"later"].map(|row| row.to_vec());
    let expected: Vec<_> = expected.into_iter().enumerate().collect();
    assert_eq!(rows(include_bytes!("../../testdata/block-TMHB")), expected);
    assert_eq!(rows(include_bytes!("../../testdata/block-TMHC")), expected);
}
