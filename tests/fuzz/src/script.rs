//! Fuzzes client SQL, as requests and as scripts. A copy that applies the transaction must reach the same state, and importing an
//! export must give the same export again.

use tidemark_protocol::{Rules, Transaction};

use crate::engine::{directory, execute, exported, open};

/// The SQL is truncated to this length. Longer input is slow and finds nothing new.
const BYTES_MAX: usize = 4096;

/// The first byte selects the `Rules`. The rest is SQL texts, separated by zero bytes.
pub fn check(bytes: &[u8]) {
    let [rules, sql @ ..] = bytes else {
        return;
    };
    let Ok(sql) = str::from_utf8(&sql[..sql.len().min(BYTES_MAX)]) else {
        return;
    };
    let rules = match rules % 2 {
        0 => Rules::Request,
        _ => Rules::Script,
    };
    let texts: Vec<&str> = sql.split('\0').collect();
    let place = directory();
    let mut first = open(&place.path().join("first")).expect("an empty database opens");
    let Ok(Some(transaction)) = execute(&mut first.owner, rules, &texts) else {
        assert_eq!(
            first.owner.tip(),
            first.owner.position(),
            "nothing happened"
        );
        return;
    };
    let next = transaction.header().next;
    let again = Transaction::decode(transaction.encoded().copy());
    assert_eq!(again.as_ref(), Ok(&transaction));
    first.owner.apply_pending(next.seq).expect("the newest one");
    assert_eq!(first.database.position(), Some(next));

    let mut copy = open(&place.path().join("copy")).expect("an empty database opens");
    let arrived = copy.owner.apply(&[transaction]).expect("it follows");
    assert_eq!(arrived, next);
    let text = exported(&first.database);
    assert_eq!(exported(&copy.database), text, "the copy has the same");

    // The round trip may fail legitimately: SQL can leave rows that violate constraints, and the export may exceed the limits.
    let Some(text) = text else {
        return;
    };
    let mut read = open(&place.path().join("read")).expect("an empty database opens");
    if let Ok(Some(transaction)) = execute(&mut read.owner, Rules::Script, &[&text]) {
        let seq = transaction.header().next.seq;
        read.owner.apply_pending(seq).expect("the newest one");
        if let Some(again) = exported(&read.database) {
            assert_eq!(again, text);
        }
    }
}
