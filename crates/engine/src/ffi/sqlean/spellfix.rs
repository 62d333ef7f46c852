//! The measures of SQLite's extension spellfix1, which sort the letters into classes that sound alike.

use super::distances::admit;
use super::phonetics::word;
use super::{Answer, Call, Function, Outcome, characters, number, on_texts};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"edit_distance", 2, edit_distance),
    Function::deterministic(c"phonetic_hash", 1, phonetic_hash),
    Function::deterministic(c"script_code", 1, script_code),
];

const SILENT: u8 = b'.';
const VOWEL: u8 = b'A';
const DIGIT: u8 = b'9';
const SPACE: u8 = b' ';
const OTHER: u8 = b'?';
/// The classes of the letters from `a` to `z`. A class of consonants is named by one of them.
const CLASSES: &[u8; 26] = b"ABCDABC.ACCLMMABCRCDABBCAC";
/// Letters that are missing at the end of a pattern cost this much less.
const END_DISCOUNT: usize = 4;

/// Returns the class of a character, which is also its letter in a hash.
fn class(character: u8, is_first: bool) -> u8 {
    match character.to_ascii_lowercase() {
        b'y' if is_first => b'Y',
        b'\'' if !is_first => SILENT,
        letter @ b'a'..=b'z' => CLASSES[usize::from(letter - b'a')],
        b'0'..=b'9' => DIGIT,
        b'\t' | b'\x0c' | b'\r' | b' ' => SPACE,
        _ => OTHER,
    }
}

fn phonetic_hash(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let mut text = word(call, text)?.as_bytes();
        if let [b'g' | b'k', b'n', _, ..] = text {
            text = &text[1..];
        }
        // These are the classes of the last character that counted, and of the last one that was heard.
        let (mut hash, mut counted, mut heard) = (Vec::new(), None, None);
        for at in 0..text.len() {
            let now = class(text[at], counted.is_none());
            let is_mute = matches!(
                text[at..],
                [b'w', b'r', ..] | [b'd', b'j' | b'g', ..] | [b't', b'c', b'h', ..]
            );
            let is_skipped = now == SPACE || (now == OTHER && counted != Some(DIGIT));
            // A vowel beside an L or an R is not heard.
            if is_mute || is_skipped || (now == VOWEL && matches!(heard, Some(b'L' | b'R'))) {
                continue;
            }
            if matches!(now, b'L' | b'R') && heard == Some(VOWEL) {
                hash.pop();
            }
            counted = Some(now);
            if now != SILENT {
                heard = Some(now);
                hash.extend((hash.last() != Some(&now)).then_some(now));
            }
        }
        Ok(Outcome::Text(hash))
    })
}

/// Returns the cost of inserting or deleting a character between two others. A zero stands for none.
fn gap_cost(before: u8, character: u8, after: u8) -> usize {
    match class(character, before == 0) {
        SILENT => 1,
        _ if before == character => 10,
        VOWEL if before == b'r' || after == b'r' => 20,
        own if own != class(before, before == 0) => 100,
        VOWEL => 15,
        _ => 50,
    }
}

fn replacement_cost(before: u8, old: u8, new: u8) -> usize {
    let classes = [old, new].map(|it| class(it, before == 0));
    if old.eq_ignore_ascii_case(&new) {
        0
    } else if classes[0] == classes[1] {
        40
    } else if classes.iter().all(|it| matches!(it, b'B'..=b'Y')) {
        75
    } else {
        100
    }
}

/// Returns the cost of turning a pattern into a word. A `*` at the pattern's end stands for any rest.
fn edit_distance(call: &Call<'_>) -> Answer {
    on_texts(call, |[pattern, text]| {
        admit(call, pattern, text)?;
        let shared = pattern
            .iter()
            .zip(text)
            .take_while(|(one, other)| one == other)
            .count();
        let start = pattern[..shared].last().copied().unwrap_or(0);
        let (pattern, text) = (
            word(call, &pattern[shared..])?.as_bytes(),
            word(call, &text[shared..])?.as_bytes(),
        );
        let after = |all: &[u8], at: usize| all.get(at + 1).copied().unwrap_or(0);
        let gap = |all: &[u8], at: usize| {
            gap_cost(
                all[..at].last().copied().unwrap_or(start),
                all[at],
                after(all, at),
            )
        };
        if pattern.is_empty() {
            return number((0..text.len()).map(|at| gap(text, at) / END_DISCOUNT).sum());
        } else if text.is_empty() {
            return number((0..pattern.len()).map(|at| gap(pattern, at)).sum());
        } else if pattern == b"*" {
            return number(0);
        }
        // For each beginning of the text, this has the least cost so far and the last character on that way.
        let mut row = vec![(0, start)];
        (0..text.len()).for_each(|at| row.push((row[at].0 + gap(text, at), text[at])));
        let fixed = pattern.strip_suffix(b"*").unwrap_or(pattern);
        for (line, &old) in fixed.iter().enumerate() {
            let discount = if line + 1 == pattern.len() {
                END_DISCOUNT
            } else {
                1
            };
            let mut diagonal = row[0].0;
            row[0].0 += gap(pattern, line);
            for (at, &new) in text.iter().enumerate() {
                let (left, above, next) = (row[at], row[at + 1], after(text, at));
                let inserted = (left.0 + gap_cost(left.1, new, next) / discount, new);
                let deleted = (above.0 + gap_cost(above.1, old, next), old);
                let (cost, last) = if deleted.0 < inserted.0 {
                    deleted
                } else {
                    inserted
                };
                row[at + 1] = (
                    cost.min(diagonal + replacement_cost(left.1, old, new)),
                    last,
                );
                diagonal = above.0;
            }
        }
        let ends = if fixed == pattern {
            &row[text.len()..]
        } else {
            &row[1..]
        };
        number(ends.iter().map(|it| it.0).min().unwrap_or(0))
    })
}

/// Returns the number that ISO 15924 gives to the script of a text: 998 for several, and 999 for none that is known here.
fn script_code(call: &Call<'_>) -> Answer {
    const LATIN: usize = 215;
    on_texts(call, |[text]| {
        let script = |character: &[u8]| match *character {
            [ascii] => (ascii.is_ascii_alphabetic() || ascii == b'\'').then_some(LATIN),
            [high @ 0xc2..0xe0, low] => match u16::from(high & 0x1f) << 6 | u16::from(low & 0x3f) {
                ..0x2af => Some(LATIN),
                0x386..=0x3ce => Some(200),
                0x400..=0x4ff => Some(220),
                0x590..=0x5ff => Some(125),
                0x600..=0x6ff => Some(160),
                _ => None,
            },
            _ => None,
        };
        let mut scripts = characters(text).filter_map(script);
        number(match scripts.next() {
            Some(first) if scripts.all(|it| it == first) => first,
            Some(_) => 998,
            None if text.iter().any(u8::is_ascii_digit) => LATIN,
            None => 999,
        })
    })
}
