//! The functions that Turso loads from SQLean 0.24.1, unless SQLite has one of that name. `docs/reference/functions.md` lists them.
//!
//! Indexes and generated columns store the results of the deterministic ones, so a result changes only through [`corrected`].
//!
//! Each call reserves its memory before it allocates. Its time is linear in the bytes of its arguments and its result, or it refuses
//! long ones. Reading an argument and reserving memory count as work, so both check the deadline.

mod distances;
mod encodings;
mod phonetics;
mod positions;
mod searches;
mod spellfix;
mod statistics;

use std::collections::BTreeSet;
use std::sync::LazyLock;

use tidemark_protocol::Value;

use super::function_call::{Call, Class, Failure, Function, Outcome, ResultUse, spend};

pub(super) static SETS: [&[Function]; 7] = [
    distances::FUNCTIONS,
    encodings::FUNCTIONS,
    phonetics::FUNCTIONS,
    positions::FUNCTIONS,
    searches::FUNCTIONS,
    spellfix::FUNCTIONS,
    statistics::FUNCTIONS,
];

type Answer = Result<Outcome, Failure>;

/// The work of looking up or copying one character.
const CHARACTER_UNITS: usize = 8;

const NULL: Answer = Ok(Outcome::Value(Value::Null));

/// Whether this name, in lower case, is that of one of these functions.
pub(crate) fn is_sqlean_function(name: &str) -> bool {
    static NAMES: LazyLock<BTreeSet<&[u8]>> = LazyLock::new(|| {
        SETS.into_iter()
            .flatten()
            .map(|it| it.name.to_bytes())
            .collect()
    });
    NAMES.contains(name.as_bytes())
}

/// Runs `work` on the first `N` arguments as texts, which end at their first zero byte. A NULL among them gives NULL.
fn on_texts<'c, const N: usize>(
    call: &'c Call<'_>,
    work: impl FnOnce([&'c [u8]; N]) -> Answer,
) -> Answer {
    let mut texts = [&[][..]; N];
    for (index, text) in texts.iter_mut().enumerate() {
        let Some(found) = call.text(index)? else {
            return NULL;
        };
        *text = found;
    }
    work(texts)
}

/// Returns the `right` result. If that is not SQLean's, an existing row keeps SQLean's, and a new row
/// is refused. `case` names the calls for which they differ.
fn corrected<T: PartialEq>(right: T, of_sqlean: T, case: &str) -> Result<T, Failure> {
    match ResultUse::of_running_call() {
        ResultUse::NewRow if right != of_sqlean => Err(failure(format!(
            "an index, a generated column or a CHECK cannot compute {case}"
        ))),
        ResultUse::Plain | ResultUse::NewRow => Ok(right),
        ResultUse::ExistingRow => Ok(of_sqlean),
    }
}

/// Returns the characters of a text. Each is a byte with the continuation bytes after it, so no text is refused or altered.
fn characters(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
    text.chunk_by(|_, next| is_continuation(*next))
}

fn character_count(text: &[u8]) -> usize {
    text.split_first().map_or(0, |(_, rest)| {
        1 + rest.iter().filter(|it| !is_continuation(**it)).count()
    })
}

fn is_continuation(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

/// Returns an argument that must be a whole number. It may be a real, because D1's API binds all numbers so.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn integer(call: &Call<'_>, index: usize, name: &str) -> Result<i64, Failure> {
    match call.class(index) {
        Class::Integer(integer) => Ok(integer),
        Class::Real if call.real(index).fract() == 0.0 => Ok(call.real(index) as i64),
        Class::Null | Class::Real | Class::Text | Class::Blob => {
            Err(failure(format!("{name} parameter should be integer")))
        }
    }
}

/// Returns a number as a count, which is 0 for a negative one.
fn at_least_zero(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

fn number(count: usize) -> Answer {
    Ok(Outcome::Value(Value::Integer(
        i64::try_from(count).unwrap_or(i64::MAX),
    )))
}

/// Returns the text that these pieces make up.
fn joined<'p>(
    call: &Call<'_>,
    pieces: impl IntoIterator<Item = &'p [u8], IntoIter: Clone>,
) -> Answer {
    let pieces = pieces.into_iter();
    let lengths = pieces
        .clone()
        .map(|it| spend(CHARACTER_UNITS).map(|()| it.len()));
    let mut text = call.buffer(lengths.sum::<Result<usize, Failure>>()?)?;
    for piece in pieces {
        spend(CHARACTER_UNITS)?;
        text.extend_from_slice(piece);
    }
    Ok(Outcome::Text(text))
}

fn failure(message: impl Into<String>) -> Failure {
    Failure::Message(message.into())
}
