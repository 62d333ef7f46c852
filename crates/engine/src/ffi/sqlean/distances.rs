//! Measures how much two texts differ, in characters.

use tidemark_protocol::Value;

use super::{
    Answer, Call, Failure, Function, Outcome, character_count, characters, corrected, failure,
    number, on_texts, spend,
};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"dlevenshtein", 2, |call| {
        edits(call, strsim::damerau_levenshtein)
    }),
    Function::deterministic(c"levenshtein", 2, |call| edits(call, strsim::levenshtein)),
    Function::deterministic(c"osa_distance", 2, |call| edits(call, strsim::osa_distance)),
    Function::deterministic(c"hamming", 2, hamming),
    Function::deterministic(c"jaro_winkler", 2, jaro_winkler),
];

/// The most pairs of bytes that one call compares. That takes about a tenth of a second.
const PAIRS_MAX: usize = 16_000_000;
/// The longest text, for which the rows of a comparison still take little memory.
const TEXT_BYTES_MAX: usize = 100_000;
/// The memory for each byte of the texts.
const ROW_BYTES: usize = 64;
/// The most characters of a common prefix that raise a similarity, and the share of what is missing that each adds.
const PREFIX: (usize, f64) = (3, 0.1);

/// Reserves the memory for comparing each character of one text with each of the other. Refuses texts for which that takes long.
pub(super) fn admit(call: &Call<'_>, one: &[u8], other: &[u8]) -> Result<(), Failure> {
    let (one, other) = (one.len(), other.len());
    if one.max(other) > TEXT_BYTES_MAX || one * other > PAIRS_MAX {
        return Err(failure(format!(
            "texts of {one} and {other} bytes are too long for a distance: each may have {TEXT_BYTES_MAX}, and their product may be {PAIRS_MAX}; compare parts of them"
        )));
    }
    spend(one * other)?;
    call.reserve((one + other) * ROW_BYTES)
}

fn edits(call: &Call<'_>, count: fn(&str, &str) -> usize) -> Answer {
    on_texts(call, |[one, other]| {
        admit(call, one, other)?;
        number(count(
            &String::from_utf8_lossy(one),
            &String::from_utf8_lossy(other),
        ))
    })
}

fn hamming(call: &Call<'_>) -> Answer {
    on_texts(call, |[one, other]| {
        match character_count(one) == character_count(other) {
            true => number(
                characters(one)
                    .zip(characters(other))
                    .filter(|(one, other)| one != other)
                    .count(),
            ),
            false => Ok(Outcome::Value(Value::Integer(-1))),
        }
    })
}

/// Unlike `strsim`'s, SQLean's similarity counts half transpositions, and rewards a prefix however unlike the texts are.
fn jaro_winkler(call: &Call<'_>) -> Answer {
    on_texts(call, |[one, other]| {
        admit(call, one, other)?;
        let [one, other] =
            [one, other].map(|it| Vec::from_iter(String::from_utf8_lossy(it).chars()));
        let reach = (one.len().max(other.len()) / 2).saturating_sub(1);
        let mut similarity = if one == other {
            1.0
        } else {
            jaro(&one, &other, reach)
        };
        // In SQLean, characters match at any distance if the first text is the longer one.
        if one.len() > other.len() {
            let case = "jaro_winkler of these texts: put the shorter one first";
            similarity = corrected(similarity, jaro(&one, &other, one.len()), case)?;
        }
        let prefix = one
            .iter()
            .zip(&other)
            .take(PREFIX.0)
            .take_while(|(one, other)| one == other)
            .count();
        let raised = similarity + prefix as f64 * PREFIX.1 * (1.0 - similarity);
        Ok(Outcome::Value(Value::Real(raised)))
    })
}

fn jaro(one: &[char], other: &[char], reach: usize) -> f64 {
    let (mut matched, mut is_taken) = (Vec::new(), vec![false; other.len()]);
    for (at, character) in one.iter().enumerate() {
        let mut near = at.saturating_sub(reach)..other.len().min(at + reach + 1);
        if let Some(found) = near.find(|it| !is_taken[*it] && other[*it] == *character) {
            is_taken[found] = true;
            matched.push(character);
        }
    }
    if matched.is_empty() {
        return 0.0;
    }
    let taken = other.iter().zip(is_taken).filter(|it| it.1).map(|it| it.0);
    let transpositions = taken
        .zip(&matched)
        .filter(|(other, one)| other != *one)
        .count() as f64
        / 2.0;
    let matches = matched.len() as f64;
    (matches / one.len() as f64
        + matches / other.len() as f64
        + (matches - transpositions) / matches)
        / 3.0
}
