//! Finds the zeros that a column would lose as numbers, and that may mean something.
//!
//! The last zero of a price means nothing. That of the version `1.10` does, and the sign of it is
//! a neighbour with fewer decimals, since a program that writes `9.90` never writes `9.9`.

use std::collections::HashMap;

use crate::number::{Number, is_digits};

/// A number with more decimals is a measurement, and no version.
const DECIMALS_MAX: usize = 4;

/// Compares the numbers of one column.
#[derive(Clone, Debug, Default)]
pub(super) struct Zeros {
    /// For each group of neighbours: the fewest decimals, and the most that end in a zero.
    decimals: HashMap<u64, (usize, usize)>,
}

impl Zeros {
    /// Whether this number and an earlier one may be versions, as `3.9` and `3.10`.
    pub(super) fn suggests_versions(&mut self, number: Number<'_>) -> bool {
        self.differs_in_group(number, f64::trunc)
    }

    /// Returns what is lost if this text is stored as a number, as the end of a sentence.
    pub(super) fn loss(&mut self, number: Number<'_>) -> Option<&'static str> {
        if number.has_leading_zero() || number.is_whole() && number.text.starts_with('+') {
            return Some(
                "would lose its leading zero or plus: use a TEXT column, or --round-numbers",
            );
        }
        let is_bare = |exponent: &str| number.fraction.is_none() && is_digits(exponent);
        let is_unusual = number.text.contains('E') || number.whole.len() > 1;
        if is_unusual && number.exponent.is_some_and(is_bare) {
            return Some(
                "may be a code, and no power of ten: use a TEXT column, or --round-numbers",
            );
        }
        self.differs_in_group(number, |real| real).then_some(
            "would equal an earlier number that it differs from, as 1.10 and 1.1 do: use a TEXT column, or --round-numbers",
        )
    }

    fn differs_in_group(&mut self, number: Number<'_>, group: fn(f64) -> f64) -> bool {
        let fraction = number.fraction.unwrap_or_default();
        // `5` and `5.00` are the same, even as versions.
        let is_whole = fraction.bytes().all(|digit| digit == b'0');
        if is_whole || fraction.len() > DECIMALS_MAX || number.exponent.is_some() {
            return false;
        }
        let entry = self.decimals.entry(group(number.real()).to_bits());
        let (fewest, padded) = entry.or_insert((fraction.len(), 0));
        *fewest = fraction.len().min(*fewest);
        if fraction.ends_with('0') {
            *padded = fraction.len().max(*padded);
        }
        fewest < padded
    }
}
