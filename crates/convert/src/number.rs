//! Numbers as files write them, and whether SQLite can store them with all their digits.

use anyhow::bail;
use tidemark_protocol::{ValueRef, dump};

use super::excerpt;
use super::table::Affinity;

/// A double preserves any decimal number with up to this many digits.
const DIGITS_SAFE: usize = 15;
/// SQLite parses up to this many decimals to the nearest double. With more, it is sometimes off by one ulp.
const DECIMALS_SAFE: usize = 3;

/// A decimal number, in the parts in which it is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Number<'t> {
    pub(super) text: &'t str,
    /// The digits before the point, without the sign.
    pub(super) whole: &'t str,
    pub(super) fraction: Option<&'t str>,
    /// The exponent, with its sign.
    pub(super) exponent: Option<&'t str>,
}

impl<'t> Number<'t> {
    /// Accepts the texts that SQLite turns into numbers.
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        let text = text.trim_ascii();
        if !matches!(text.as_bytes(), [b'0'..=b'9' | b'.' | b'-' | b'+', ..]) {
            return None;
        }
        let (digits, exponent) = split(strip_sign(text), &['e', 'E']);
        let (whole, fraction) = split(digits, &['.']);
        let parts = [whole, fraction.unwrap_or_default()];
        let is_number = parts != ["", ""]
            && parts.iter().all(|part| part.is_empty() || is_digits(part))
            && exponent.is_none_or(|exponent| is_digits(strip_sign(exponent)));
        is_number.then_some(Self {
            text,
            whole,
            fraction,
            exponent,
        })
    }

    /// Whether the number has neither a decimal point nor an exponent.
    pub(super) fn is_whole(self) -> bool {
        self.fraction.is_none() && self.exponent.is_none()
    }

    pub(super) fn has_leading_zero(self) -> bool {
        self.whole.len() > 1 && self.whole.starts_with('0')
    }

    /// Returns the value of `12` or `12.0`, if it fits into 64 bits.
    pub(super) fn integer(self) -> Option<i64> {
        let (whole, fraction) = split(self.text, &['.']);
        let is_integer = fraction.is_none_or(|digits| digits.bytes().all(|digit| digit == b'0'));
        whole.parse().ok().filter(|_| is_integer)
    }

    /// Returns the nearest double.
    pub(super) fn real(self) -> f64 {
        self.text
            .parse()
            .expect("Rust reads every number that SQLite reads")
    }

    /// Whether the nearest double prints as these digits again.
    pub(super) fn fits_real(self) -> bool {
        if self.is_short() {
            return true;
        }
        let (digits, real) = (self.digits(), self.real());
        let prints =
            |text: String| Number::parse(&text).is_some_and(|back| back.digits() == digits);
        // Also accept a double printed with more digits than needed, as many programs do. 1000 digits suffice for any double.
        let decimals = digits.len().clamp(1, 1000) - 1;
        match self.is_whole() {
            // An integer must stay the same exactly, not only print alike.
            true => format!("{:.0}", real.abs()) == self.whole.trim_start_matches('0'),
            false => prints(format!("{real:e}")) || prints(format!("{real:.decimals$e}")),
        }
    }

    /// Whether this is a double as sqlite3 prints it in JSON: with up to 20 digits, of which the last two may be wrong.
    pub(super) fn is_padded_real(self) -> bool {
        let twenty = |number: Number<'_>| format!("{:0<20}", number.digits()).parse::<u128>().ok();
        let printed = format!("{:.19e}", self.real());
        let both = twenty(self).zip(Number::parse(&printed).and_then(twenty));
        !self.is_whole()
            && both.is_some_and(|(own, exact)| own.abs_diff(exact) <= exact / 10_u128.pow(18))
    }

    /// Writes the number for a numeric column. Fails if that would change a digit, unless `may_round` is set.
    pub(super) fn write(
        self,
        affinity: Affinity,
        may_round: bool,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        if let Some(integer) = self.integer().filter(|_| affinity != Affinity::Real) {
            dump::write_value(out, ValueRef::Integer(integer));
            return Ok(());
        }
        let is_too_large = self.is_whole() && affinity != Affinity::Real;
        if !may_round && (is_too_large || !self.fits_real()) {
            bail!(
                "{} does not fit into 64 bits and would become {:?}: use a TEXT column, or --round-numbers",
                excerpt(self.text),
                self.real()
            );
        }
        self.write_real(out);
        Ok(())
    }

    /// Writes SQL that gives exactly the nearest double.
    fn write_real(self, out: &mut Vec<u8>) {
        let decimals = self.fraction.map_or(0, str::len);
        if !self.is_short() {
            dump::write_value_for(out, ValueRef::Real(self.real()), |_| None);
        } else if decimals <= DECIMALS_SAFE {
            out.extend_from_slice(self.text.as_bytes());
        } else {
            // Write `digits/1eN`: both operands are exact doubles, and division rounds correctly.
            out.extend(self.text.bytes().filter(|byte| *byte != b'.'));
            out.extend_from_slice(format!("/1e{decimals}").as_bytes());
        }
    }

    fn is_short(self) -> bool {
        self.exponent.is_none()
            && self.whole.len() + self.fraction.map_or(0, str::len) <= DIGITS_SAFE
    }

    /// Returns the digits without the zeros at both ends.
    fn digits(self) -> String {
        let digits = [self.whole, self.fraction.unwrap_or_default()].concat();
        digits.trim_matches('0').to_owned()
    }
}

/// Reads infinity as our export, Python, R and PostgreSQL write it.
pub(super) fn parse_infinity(text: &str) -> Option<f64> {
    let is_infinite = matches!(strip_sign(text), "inf" | "Inf" | "Infinity");
    is_infinite.then(|| text.parse().ok()).flatten()
}

/// Rewrites a number with a decimal comma, or with thousands separators (`1.234,5`, `1 234`), as SQLite reads it.
pub(super) fn normalize_decimal(text: &str) -> Option<String> {
    const GAPS: [char; 6] = ['.', ' ', '\u{a0}', '\u{202f}', '\'', '’'];
    if !matches!(
        text.trim_ascii().as_bytes(),
        [b'0'..=b'9' | b'-' | b'+', ..]
    ) {
        return None;
    }
    let (whole, fraction) = split(text.trim_ascii(), &[',']);
    let (first, others) = split(strip_sign(whole), &GAPS);
    let is_valid = others.map_or(fraction.is_some(), |others| {
        let mut groups = others.split(GAPS);
        first.len() <= 3
            && !first.starts_with('0')
            && groups.all(|group| group.len() == 3 && is_digits(group))
    });
    if !is_valid || !is_digits(first) || fraction == Some("") {
        return None;
    }
    let mut number = whole.replace(GAPS, "");
    if let Some(fraction) = fraction {
        number.extend([".", fraction]);
    }
    Number::parse(&number).is_some().then_some(number)
}

fn split<'t>(text: &'t str, signs: &[char]) -> (&'t str, Option<&'t str>) {
    text.split_once(signs)
        .map_or((text, None), |(before, after)| (before, Some(after)))
}

fn strip_sign(text: &str) -> &str {
    text.strip_prefix(['-', '+']).unwrap_or(text)
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}
