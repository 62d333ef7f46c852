//! Looks at all cells of a column, to choose its type and to refuse what it would store wrongly.

use std::net::Ipv4Addr;

use anyhow::bail;

use super::rows::Cell;
use super::value::{hex_digits, is_null_word, is_quoted_word};
use crate::excerpt;
use crate::number::{Number, is_digits, normalize_decimal, parse_infinity};
use crate::options::RowOptions;
use crate::table::{Affinity, Column};
use crate::zeros::Zeros;

/// Statistics on the cells of one column, for inferring its type.
#[derive(Clone, Debug, Default)]
pub(super) struct ColumnStats {
    empty: u64,
    filled: u64,
    integers: u64,
    reals: u64,
    /// Cells that would be bytes in a BLOB column.
    hex: u64,
    not_hex: Tally,
    words: Tally,
    /// Whether any cell in `words` is real text, not just a number with a currency sign or thousands separators.
    has_prose: bool,
    /// Numbers that would not print the same again, such as `007` and `+49`.
    codes: Tally,
    /// Cells such as `12E3` and `inf`, which count as numbers only if the column also has ordinary numbers.
    ambiguous: Tally,
    /// Numbers with a comma, which may be a decimal one.
    commas: Tally,
    /// Numbers that would lose digits as a 64-bit integer or a double.
    long: Tally,
    /// Numbers such as `1.234`, whose point may be a thousands separator.
    thousands: Tally,
    /// Numbers such as `1.5`, whose point must be a decimal point.
    points: Tally,
    /// Whether the file does not show if the point of `thousands` is a decimal one.
    has_doubtful_point: bool,
    zeros: Zeros,
    /// In a new column, numbers that may be versions.
    versions: Tally,
    /// In an existing column, the first cell that would change as a number, and how.
    loss: Option<String>,
    /// Words that other programs write for NULL.
    nulls: Tally,
    quoted_words: Tally,
    /// Cells such as `""`, which may be empty texts or missing numbers.
    quoted_blanks: Tally,
    pub(super) has_quoted_number: bool,
    pub(super) has_bare_number: bool,
}

/// The count of the cells of one kind, with an example.
#[derive(Clone, Debug, Default)]
struct Tally {
    count: u64,
    /// The first such cell and its line number, formatted for a message.
    first: Option<String>,
}

impl Tally {
    fn add(&mut self, text: &str, line: u64) {
        self.count += 1;
        self.first
            .get_or_insert_with(|| format!("\"{}\" on line {line}", excerpt(text)));
    }
}

impl ColumnStats {
    pub(super) fn observe(
        &mut self,
        cell: &Cell<'_>,
        line: u64,
        is_new: bool,
        options: &RowOptions,
    ) {
        let text = &*cell.text;
        if cell.is_quoted && cell.is_blank() {
            self.quoted_blanks.add(text, line);
        }
        if text.is_empty() {
            self.empty += 1;
            return;
        }
        self.filled += 1;
        match hex_digits(text) {
            Some(_) => self.hex += 1,
            None => self.not_hex.add(text, line),
        }
        let pointed = (!is_digits(text))
            .then(|| normalize_decimal(text))
            .flatten();
        let read = pointed.as_deref().filter(|_| options.decimal_comma);
        let Some(number) = Number::parse(read.unwrap_or(text)) else {
            if is_null_word(text) {
                self.nulls.add(text, line);
            }
            if is_quoted_word(cell) {
                self.quoted_words.add(text, line);
            }
            return match pointed {
                Some(_) if text.contains(',') => self.commas.add(text, line),
                _ if parse_infinity(text).is_some() => self.ambiguous.add(text, line),
                _ => {
                    self.has_prose = self.has_prose || pointed.is_none() && !is_amount(text);
                    self.words.add(text, line);
                }
            };
        };
        self.has_quoted_number |= cell.is_quoted;
        self.has_bare_number |= !cell.is_quoted;
        if text.contains('.') && !text.contains(',') {
            match pointed {
                Some(_) => self.thousands.add(text, line),
                None => self.points.add(text, line),
            }
        }
        if !options.round_numbers && read.is_none() {
            if is_new && self.versions.count == 0 && self.zeros.suggests_versions(number) {
                self.versions.add(text, line);
            } else if !is_new && self.loss.is_none() {
                let loss = self.zeros.loss(number);
                self.loss = loss.map(|loss| format!("\"{}\" on line {line} {loss}", excerpt(text)));
            }
        }
        let is_too_large = number.is_whole() && number.integer().is_none();
        if !options.round_numbers && (is_too_large || !number.fits_real()) {
            self.long.add(text, line);
        }
        let is_signed_amount = number.fraction.is_some() && read.is_some();
        if number.has_leading_zero() || text.starts_with('+') && !is_signed_amount || text == "-0" {
            self.codes.add(text, line);
        } else if is_ambiguous_number(number, text) {
            self.ambiguous.add(text, line);
        } else if number.is_whole() && !is_too_large {
            self.integers += 1;
        } else {
            self.reals += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filled == 0
    }

    /// Whether all cells are integers, as the row numbers of pandas and R are.
    pub(super) fn has_only_integers(&self) -> bool {
        self.integers == self.filled
    }

    /// Marks the columns in which `1.234` may mean 1234. Spreadsheets that write so separate cells
    /// by semicolons or tabs.
    pub(super) fn doubt_points(columns: &mut [Self]) {
        let numbers = || columns.iter().filter(|it| it.words.count == 0);
        let shows_point =
            numbers().any(|it| it.points.count > 0) && numbers().all(|it| it.commas.count == 0);
        for it in columns {
            it.has_doubtful_point = !shows_point && it.points.count == 0 && it.thousands.count > 0;
        }
    }

    /// Chooses the type of a new column. It is numeric only if every cell keeps its digits there.
    pub(super) fn affinity(&self, options: &RowOptions) -> Affinity {
        let is_grouped = options.decimal_comma
            && self.integers > 0
            && self.ambiguous.count < self.thousands.count;
        if self.is_empty()
            || self.words.count + self.codes.count + self.commas.count + self.versions.count > 0
            || self.unclear_points(options).is_some()
        {
            Affinity::Text
        } else if self.reals == 0 && (self.ambiguous.count == 0 || is_grouped) {
            Affinity::Integer
        } else if self.reals > 0 && self.long.count == 0 {
            Affinity::Real
        } else {
            Affinity::Text
        }
    }

    /// Explains why a new column is TEXT, if it looks numeric.
    pub(super) fn explain_text_type(&self, options: &RowOptions) -> Option<String> {
        if let Some(word) = &self.words.first {
            if !self.has_prose {
                return Some(format!(
                    "is text, because {word} is not written as in -1234.5"
                ));
            }
            let is_exception = 2 * self.words.count <= self.filled;
            return is_exception.then(|| {
                format!("is text, because {word} is no number (--null reads a word as empty)")
            });
        }
        if self.commas.count > 0 {
            return Some(
                "has numbers with a comma, kept as text: --decimal-comma reads 1,5 as 1.5, and 1,000 as 1"
                    .to_owned(),
            );
        }
        if let Some(long) = &self.long.first {
            return Some(format!(
                "is text, because {long} has more digits than SQLite's numbers (--round-numbers)"
            ));
        }
        if let Some(version) = &self.versions.first {
            return Some(format!(
                "is text, because {version} may be a version, where 1.10 is not 1.1 (--round-numbers)"
            ));
        }
        if let Some(unclear) = self.unclear_points(options) {
            return Some(format!("is text, because it {unclear}"));
        }
        let code = self
            .codes
            .first
            .as_ref()
            .or(self.ambiguous.first.as_ref())?;
        Some(format!("is text, to keep {code} as it is written"))
    }

    /// Fails if the column would store something else than a cell may mean.
    pub(super) fn check(&self, column: &Column, options: &RowOptions) -> anyhow::Result<()> {
        let name = &column.name;
        if column.affinity.is_numeric() {
            if let Some(unclear) = self.unclear_points(options) {
                bail!("column {name} {unclear}");
            } else if let Some(loss) = &self.loss {
                bail!("column {name}: {loss}");
            }
        } else if column.affinity == Affinity::Blob
            && self.hex > 0
            && let Some(text) = &self.not_hex.first
        {
            bail!(
                "column {name} is a BLOB with hexadecimal digits, but {text} is none: use JSON to mix bytes and texts"
            );
        }
        Ok(())
    }

    /// Returns notes on conversions that may surprise the user. Each is printed after the column's name.
    pub(super) fn remarks(&self, column: &Column, options: &RowOptions) -> Vec<String> {
        let mut remarks = Vec::new();
        let mut remark = |applies: bool, cells: &Tally, what: &str| {
            if applies && let Some(first) = &cells.first {
                remarks.push(format!("has {first}, {what}"));
            }
        };
        if column.affinity.is_numeric() {
            remark(
                options.null.as_deref() != Some(""),
                &self.quoted_blanks,
                if column.keeps_empty_texts {
                    "which stays text (--null '' reads it as a missing value)"
                } else {
                    "which is read as a missing value, not as an empty text"
                },
            );
        }
        remark(
            column.affinity == Affinity::Decimal,
            &self.words,
            "which is no number and stays text",
        );
        remark(
            column.affinity.is_strict() && column.keeps_quoted_words,
            &self.quoted_words,
            "which stays text, because it stands in quotes",
        );
        remark(
            !column.affinity.is_strict() && options.null.is_none(),
            &self.nulls,
            "which stays text (--null reads a word as empty)",
        );
        if self.integers + self.reals > 0 {
            if column.affinity == Affinity::Numbers {
                remarks.push(
                    "has no type and gets numbers; cells in quotes would be texts".to_owned(),
                );
            } else if column.affinity == Affinity::None {
                remarks.push("has no type, so its numbers are stored as texts".to_owned());
            }
        }
        if self.empty > 0 && column.has_default && !column.is_required && !options.use_defaults {
            remarks.push(
                "gets NULL for empty cells (--use-defaults gives them its default)".to_owned(),
            );
        }
        remarks
    }

    /// Says why it is unclear what the column's points mean, if it is.
    fn unclear_points(&self, options: &RowOptions) -> Option<String> {
        let thousands = self.thousands.first.as_ref()?;
        match &self.points.first {
            Some(point) if options.decimal_comma => Some(format!(
                "has a decimal point in {point}, and perhaps thousands in {thousands}: write them alike, or leave out \
                 --decimal-comma"
            )),
            Some(_) | None => self.has_doubtful_point.then(|| {
                format!(
                    "has {thousands}, which has thousands with --decimal-comma, and decimals with --decimal-point"
                )
            }),
        }
    }
}

/// Whether a numeric-looking cell may instead be a product code (`12E3`), an ordinal (`1.`) or an IP address.
fn is_ambiguous_number(number: Number<'_>, text: &str) -> bool {
    let is_scientific =
        |exponent: &str| number.fraction.is_some() || exponent.starts_with(['-', '+']);
    number.whole.is_empty()
        || number.fraction == Some("")
        || !number.exponent.is_none_or(is_scientific)
        || text.trim_ascii() != text
        || text.parse::<Ipv4Addr>().is_ok()
}

fn is_amount(text: &str) -> bool {
    let digits = text.trim_matches([' ', '\u{a0}', '$', '€', '£', '¥', '%', '(', ')', '-', '−']);
    digits.starts_with(|first: char| first.is_ascii_digit())
        && Number::parse(&digits.replace(',', "")).is_some()
}
