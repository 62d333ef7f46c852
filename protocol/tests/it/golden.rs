//! Bytes that were written once must be read, and written again, for ever.
//!
//! To add a file for a new format, run once with `TIDEMARK_WRITE_TESTDATA=1`. An existing file is never rewritten: to change a
//! format, add a version and keep the old files.

use tidemark_protocol::{Bookmark, Transaction};

use crate::values;

#[test]
fn bookmark_is_written_and_read_as_ever() {
    let want = values::bookmark();
    let stored = values::golden("v1/bookmark.txt", want.to_string().as_bytes());
    let read: Bookmark = std::str::from_utf8(&stored).unwrap().parse().unwrap();
    assert_eq!(read, want);
    assert_eq!(
        read.verify_local(&values::key(), values::database()),
        Ok(values::position())
    );
}

#[test]
fn transaction_is_written_and_read_as_ever() {
    let want = values::transaction();
    let stored = values::golden("v1/transaction.bin", &want.encoded().copy());
    let read = Transaction::decode(stored).unwrap();
    assert_eq!(read, want);
    assert_eq!(*read.header(), values::header());
    let pages: Vec<_> = read
        .pages()
        .map(|(number, image)| (number.0, *image))
        .collect();
    assert_eq!(pages, [(3, values::page(3)), (7, values::page(7))]);
    assert_eq!(read.answer(), br#"[{"results":[]}]"#.as_slice());
}
