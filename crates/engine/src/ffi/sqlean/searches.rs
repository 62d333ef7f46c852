//! The text functions that search for a text in another, or that put texts together.

use memchr::memmem::{find, find_iter, rfind};

use super::{
    Answer, Call, Failure, Function, NULL, Outcome, at_least_zero, character_count, corrected,
    failure, integer, joined, number, on_texts,
};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"text_index", 2, index),
    Function::deterministic(c"strpos", 2, index),
    Function::deterministic(c"text_last_index", 2, last_index),
    Function::deterministic(c"text_contains", 2, |call| {
        test(call, |text, part| find(text, part).is_some())
    }),
    Function::deterministic(c"text_has_prefix", 2, |call| {
        test(call, <[u8]>::starts_with)
    }),
    Function::deterministic(c"starts_with", 2, |call| test(call, <[u8]>::starts_with)),
    Function::deterministic(c"text_has_suffix", 2, |call| test(call, <[u8]>::ends_with)),
    Function::deterministic(c"text_count", 2, |call| {
        on_texts(call, |[text, part]| number(places(text, part).count()))
    }),
    Function::deterministic(c"text_split", 3, split),
    Function::deterministic(c"split_part", 3, split),
    Function::deterministic(c"text_replace", 3, replace),
    Function::deterministic(c"text_replace", 4, replace),
    Function::deterministic(c"text_repeat", 2, repeat),
    Function::deterministic(c"repeat", 2, repeat),
    Function::deterministic(c"text_concat", -1, |call| join(call, 0)),
    Function::deterministic(c"text_join", -1, |call| join(call, 1)),
];

/// Returns the offsets at which a text has a part, without overlaps. An empty part is nowhere.
fn places<'t>(text: &'t [u8], part: &'t [u8]) -> impl Iterator<Item = usize> + 't {
    find_iter(text, part).take_while(|_| !part.is_empty())
}

fn test(call: &Call<'_>, holds: fn(&[u8], &[u8]) -> bool) -> Answer {
    on_texts(call, |[text, part]| number(holds(text, part).into()))
}

/// Returns the number of the character at an offset, counted from 1, or 0 for none.
fn position(text: &[u8], offset: Option<usize>) -> Answer {
    number(offset.map_or(0, |it| character_count(&text[..it]) + 1))
}

fn index(call: &Call<'_>) -> Answer {
    on_texts(call, |[text, part]| position(text, find(text, part)))
}

fn last_index(call: &Call<'_>) -> Answer {
    on_texts(call, |[text, part]| match part {
        [] => number(character_count(text)),
        _ => position(text, rfind(text, part)),
    })
}

fn split(call: &Call<'_>) -> Answer {
    on_texts(call, |[text, separator]| {
        let index = match integer(call, 2, "part")? {
            0 => return Err(failure("part parameter should not be 0")),
            part @ 1.. => part - 1,
            part => part.saturating_add_unsigned(places(text, separator).count() as u64 + 1),
        };
        let (mut start, ends) = (0, places(text, separator).chain([text.len()]));
        let mut parts =
            ends.map(|end| &text[std::mem::replace(&mut start, end + separator.len())..end]);
        let part = usize::try_from(index).ok().and_then(|it| parts.nth(it));
        let part = part.filter(|it| !it.is_empty());
        let of_sqlean = part.filter(|_| separator.len() <= text.len());
        let case = "split_part of a text that is shorter than its separator: append the separator to the text";
        joined(call, corrected(part, of_sqlean, case)?)
    })
}

fn replace(call: &Call<'_>) -> Answer {
    on_texts(call, |[text, old, new]| {
        let most = if call.count() > 3 {
            at_least_zero(integer(call, 3, "count")?)
        } else {
            usize::MAX
        };
        let count = places(text, old).take(most).count();
        let mut replaced = call.buffer(text.len() - count * old.len() + count * new.len())?;
        let mut start = 0;
        for place in places(text, old).take(count) {
            replaced.extend_from_slice(&text[start..place]);
            replaced.extend_from_slice(new);
            start = place + old.len();
        }
        replaced.extend_from_slice(&text[start..]);
        Ok(Outcome::Text(replaced))
    })
}

fn repeat(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let count = at_least_zero(integer(call, 1, "count")?);
        if text.len().saturating_mul(count) > call.value_bytes_max() {
            return Err(Failure::TooLong);
        }
        call.reserve(text.len() * count)?;
        Ok(Outcome::Text(text.repeat(count)))
    })
}

/// Joins the arguments from `first` on, without the NULLs. An argument before those is the separator.
fn join(call: &Call<'_>, first: usize) -> Answer {
    if call.count() <= first {
        return Err(failure(format!(
            "expected at least {} parameter(s)",
            first + 1
        )));
    }
    let Some(separator) = (if first > 0 {
        call.text(0)?
    } else {
        Some(&[][..])
    }) else {
        return NULL;
    };
    let parts = (first..call.count()).filter_map(|it| call.text(it).transpose());
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    joined(
        call,
        parts.iter().flat_map(|part| [separator, part]).skip(1),
    )
}
