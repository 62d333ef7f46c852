//! The text functions that count characters: those that measure, cut, pad, trim or reverse a text, or replace single characters.

use std::iter::repeat_n;

use foldhash::HashMap;

use super::{
    Answer, CHARACTER_UNITS, Call, Failure, Function, NULL, Outcome, at_least_zero,
    character_count, characters, failure, integer, joined, number, on_texts, spend,
};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"text_length", 1, length),
    Function::deterministic(c"char_length", 1, length),
    Function::deterministic(c"character_length", 1, length),
    Function::deterministic(c"text_size", 1, |call| size(call, 1)),
    Function::deterministic(c"text_bitsize", 1, |call| size(call, 8)),
    Function::deterministic(c"bit_length", 1, |call| size(call, 8)),
    Function::deterministic(c"text_substring", 2, substring),
    Function::deterministic(c"text_substring", 3, substring),
    Function::deterministic(c"text_slice", 2, slice),
    Function::deterministic(c"text_slice", 3, slice),
    Function::deterministic(c"text_left", 2, left),
    Function::deterministic(c"left", 2, left),
    Function::deterministic(c"text_right", 2, right),
    Function::deterministic(c"right", 2, right),
    Function::deterministic(c"text_lpad", 2, |call| pad(call, true)),
    Function::deterministic(c"text_lpad", 3, |call| pad(call, true)),
    Function::deterministic(c"lpad", 2, |call| pad(call, true)),
    Function::deterministic(c"lpad", 3, |call| pad(call, true)),
    Function::deterministic(c"text_rpad", 2, |call| pad(call, false)),
    Function::deterministic(c"text_rpad", 3, |call| pad(call, false)),
    Function::deterministic(c"rpad", 2, |call| pad(call, false)),
    Function::deterministic(c"rpad", 3, |call| pad(call, false)),
    Function::deterministic(c"text_ltrim", 1, |call| trim(call, [true, false])),
    Function::deterministic(c"text_ltrim", 2, |call| trim(call, [true, false])),
    Function::deterministic(c"text_rtrim", 1, |call| trim(call, [false, true])),
    Function::deterministic(c"text_rtrim", 2, |call| trim(call, [false, true])),
    Function::deterministic(c"text_trim", 1, |call| trim(call, [true, true])),
    Function::deterministic(c"text_trim", 2, |call| trim(call, [true, true])),
    Function::deterministic(c"btrim", 1, |call| trim(call, [true, true])),
    Function::deterministic(c"btrim", 2, |call| trim(call, [true, true])),
    Function::deterministic(c"text_translate", 3, translate),
    Function::deterministic(c"translate", 3, translate),
    Function::deterministic(c"text_reverse", 1, reverse),
    Function::deterministic(c"reverse", 1, reverse),
];

/// The longest list of characters to trim or to replace.
const LIST_BYTES_MAX: usize = 100_000;
/// The memory of a character in a hash table that grows.
const ENTRY_BYTES: usize = 128;

fn length(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| number(character_count(text)))
}

fn size(call: &Call<'_>, units_per_byte: usize) -> Answer {
    (call.bytes(0)?).map_or(NULL, |it| number(it.len() * units_per_byte))
}

/// Returns the first characters of a text.
fn first(text: &[u8], count: usize) -> &[u8] {
    &text[..characters(text).take(count).map(<[u8]>::len).sum()]
}

/// Returns the characters from `start` up to `end`. Both count from 0, and may lie outside the text.
fn between(call: &Call<'_>, text: &[u8], start: i64, end: i64) -> Answer {
    let text = first(text, at_least_zero(end));
    joined(call, [&text[first(text, at_least_zero(start)).len()..]])
}

/// Returns an index that counts from the end if it is negative.
fn from_start(text: &[u8], index: i64) -> i64 {
    match index {
        ..0 => index.saturating_add_unsigned(character_count(text) as u64),
        _ => index,
    }
}

fn substring(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let start = integer(call, 1, "start")?.saturating_sub(1);
        let end = match (call.count() > 2)
            .then(|| integer(call, 2, "length"))
            .transpose()?
        {
            Some(..0) => return Err(failure("length parameter should be at least 0")),
            Some(length) => start.saturating_add(length),
            None => i64::MAX,
        };
        between(call, text, start, end)
    })
}

fn slice(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let index =
            |at, name| integer(call, at, name).map(|it| from_start(text, it - i64::from(it > 0)));
        let start = index(1, "start")?;
        between(
            call,
            text,
            start,
            if call.count() > 2 {
                index(2, "end")?
            } else {
                i64::MAX
            },
        )
    })
}

fn left(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        between(call, text, 0, from_start(text, integer(call, 1, "length")?))
    })
}

fn right(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        match integer(call, 1, "length")?.saturating_neg() {
            0 => joined(call, []),
            start => between(call, text, from_start(text, start), i64::MAX),
        }
    })
}

/// Returns the argument at `index`, or a space if there is none.
fn text_or_space<'c>(call: &'c Call<'_>, index: usize) -> Result<Option<&'c [u8]>, Failure> {
    match index < call.count() {
        true => call.text(index),
        false => Ok(Some(b" ")),
    }
}

fn pad(call: &Call<'_>, is_at_start: bool) -> Answer {
    on_texts(call, |[text]| {
        let (length, Some(fill)) = (
            at_least_zero(integer(call, 1, "length")?),
            text_or_space(call, 2)?,
        ) else {
            return NULL;
        };
        let (missing, per_fill) = (
            length.saturating_sub(character_count(text)),
            character_count(fill),
        );
        if missing == 0 || per_fill == 0 {
            return joined(call, [first(text, length)]);
        } else if (missing / per_fill).saturating_mul(fill.len()) > call.value_bytes_max() {
            return Err(Failure::TooLong);
        }
        let padding = repeat_n(fill, missing / per_fill).chain([first(fill, missing % per_fill)]);
        match is_at_start {
            true => joined(call, padding.chain([text])),
            false => joined(call, [text].into_iter().chain(padding)),
        }
    })
}

/// Maps each character of `old` to the one at its first place in `new`, or to nothing if that is shorter.
fn replacements<'t>(
    call: &Call<'_>,
    old: &'t [u8],
    new: &'t [u8],
) -> Result<HashMap<&'t [u8], &'t [u8]>, Failure> {
    if old.len() > LIST_BYTES_MAX {
        return Err(failure(format!(
            "a list of characters may have {LIST_BYTES_MAX} bytes, and this one has {}",
            old.len()
        )));
    }
    call.reserve(old.len() * ENTRY_BYTES)?;
    let (mut map, mut new) = (HashMap::default(), characters(new));
    for character in characters(old) {
        map.entry(character)
            .or_insert(new.next().unwrap_or_default());
    }
    Ok(map)
}

fn trim(call: &Call<'_>, [trims_start, trims_end]: [bool; 2]) -> Answer {
    on_texts(call, |[text]| {
        let Some(listed) = text_or_space(call, 1)? else {
            return NULL;
        };
        let listed = replacements(call, listed, &[])?;
        // After an interruption, `joined` fails.
        let is_listed = |it: &[u8]| listed.contains_key(it) && spend(CHARACTER_UNITS).is_ok();
        let start = characters(text).take_while(|it| trims_start && is_listed(it));
        let text = &text[start.map(<[u8]>::len).sum()..];
        let end = characters(text)
            .rev()
            .take_while(|it| trims_end && is_listed(it));
        joined(
            call,
            [&text[..text.len() - end.map(<[u8]>::len).sum::<usize>()]],
        )
    })
}

fn translate(call: &Call<'_>) -> Answer {
    on_texts(call, |[text, old, new]| {
        let map = replacements(call, old, new)?;
        joined(
            call,
            characters(text).map(|it| map.get(it).copied().unwrap_or(it)),
        )
    })
}

fn reverse(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let mut reversed = call.buffer(text.len())?;
        for character in characters(text).rev() {
            spend(CHARACTER_UNITS)?;
            reversed.extend_from_slice(character);
        }
        Ok(Outcome::Text(reversed))
    })
}
