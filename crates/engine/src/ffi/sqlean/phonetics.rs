//! Codes that words share if they sound alike: the refined Soundex, and David Hood's Caverphone 2.0.

use super::{Answer, Call, Failure, Function, Outcome, corrected, failure, on_texts};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::deterministic(c"rsoundex", 1, refined_soundex),
    Function::deterministic(c"caverphone", 1, caverphone),
];

/// The longest text that gets a code. These are made for names.
const WORD_BYTES_MAX: usize = 100_000;
/// The digits of the letters from `a` to `z`.
const SOUNDEX_DIGITS: &[u8; 26] = b"01360240043788015936020505";
/// The replacements of Caverphone, in their order. `^` and `$` tie one to the beginning and the end, and `+` means a run of a letter.
const CAVERPHONE_RULES: &str = "e$> ^cough>cou2f ^rough>rou2f ^tough>tou2f ^enough>enou2f ^trough>trou2f ^gn>2n mb$>m2 \
    cq>2q ci>si ce>se cy>sy tch>2ch c>k q>k x>k v>f dg>2g tio>sio tia>sia d>t ph>fh b>p sh>s2 z>s \
    ^a>A ^e>A ^i>A ^o>A ^u>A a>3 e>3 i>3 o>3 u>3 j>y ^y3>Y3 ^y>A y>3 3gh3>3kh3 gh>22 g>k s+>S t+>T p+>P k+>K f+>F m+>M n+>N \
    w3>W3 wh3>Wh3 w$>3 w>2 ^h>A h>2 r3>R3 r$>3 r>2 l3>L3 l$>3 l>2 2> 3$>A 3>";

/// Returns a text that has only ASCII and is short, and reserves the memory for a few copies.
pub(super) fn word<'t>(call: &Call<'_>, text: &'t [u8]) -> Result<&'t str, Failure> {
    if text.len() > WORD_BYTES_MAX {
        return Err(failure(format!(
            "a text of {} bytes is too long for a phonetic code: it may have {WORD_BYTES_MAX}",
            text.len()
        )));
    }
    call.reserve(4 * text.len())?;
    let word = str::from_utf8(text).ok().filter(|it| it.is_ascii());
    word.ok_or_else(|| {
        failure(
            "argument should be ASCII string: replace its other letters first, as with translate()",
        )
    })
}

fn refined_soundex(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        let digit = |letter: u8| {
            SOUNDEX_DIGITS.get(usize::from(letter.to_ascii_lowercase().wrapping_sub(b'a')))
        };
        let mut code = Vec::from_iter(
            word(call, text)?
                .bytes()
                .map(|it| digit(it).copied().unwrap_or(b'0')),
        );
        code.dedup();
        code.splice(..0, text.first().map(u8::to_ascii_uppercase));
        Ok(Outcome::Text(code))
    })
}

fn caverphone(call: &Call<'_>) -> Answer {
    on_texts(call, |[text]| {
        if text.is_empty() {
            return Ok(Outcome::Text(Vec::new()));
        }
        let letters = |word: &str| word.replace(|it: char| !it.is_ascii_lowercase(), "");
        let word = word(call, text)?;
        let case = "caverphone of a text with capitals: write caverphone(lower(x))";
        let mut code = corrected(letters(&word.to_ascii_lowercase()), letters(word), case)?;
        for (old, new) in CAVERPHONE_RULES
            .split(' ')
            .filter_map(|it| it.split_once('>'))
        {
            if let Some(start) = old.strip_prefix('^') {
                code = code
                    .strip_prefix(start)
                    .map(|rest| new.to_owned() + rest)
                    .unwrap_or(code);
            } else if let Some(end) = old.strip_suffix('$') {
                code = code
                    .strip_suffix(end)
                    .map(|rest| rest.to_owned() + new)
                    .unwrap_or(code);
            } else if let Some(letter) = old.strip_suffix('+') {
                let mut previous = ' ';
                code.retain(|it| {
                    std::mem::replace(&mut previous, it) != it || !letter.contains(it)
                });
                code = code.replace(letter, new);
            } else if code.contains(old) {
                code = code.replace(old, new);
            }
        }
        Ok(Outcome::Text(format!("{code:1<10.10}").into_bytes()))
    })
}
