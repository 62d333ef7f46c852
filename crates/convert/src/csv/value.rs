//! Writes a cell as the SQL value that its column needs.

use anyhow::bail;
use tidemark_protocol::{ValueRef, dump};

use super::rows::Cell;
use crate::excerpt;
use crate::number::{Number, normalize_decimal, parse_infinity};
use crate::options::RowOptions;
use crate::script::text as quote;
use crate::table::{Affinity, Column};

/// Whether the column is left out of the row's INSERT, so that it gets its default.
pub(super) fn takes_default(cell: &Cell<'_>, column: &Column, options: &RowOptions) -> bool {
    column.has_default && (column.is_required || options.use_defaults) && is_missing(cell, column)
}

/// Whether the cell is a missing value. A quoted `""` is one only in a numeric column without `keeps_empty_texts`.
fn is_missing(cell: &Cell<'_>, column: &Column) -> bool {
    match column.affinity.is_numeric() {
        true if cell.is_blank() => !(cell.is_quoted && column.keeps_empty_texts),
        true if column.keeps_quoted_words && is_quoted_word(cell) => false,
        true => column.affinity.is_strict() && is_null_word(&cell.text),
        false => cell.text.is_empty() && !cell.is_quoted,
    }
}

/// Whether a cell's quotes mark it as text. They do not for `1,5`, which needs quotes because of its comma.
pub(super) fn is_quoted_word(cell: &Cell<'_>) -> bool {
    let has_digit = || cell.text.contains(|one: char| one.is_ascii_digit());
    let may_be_number = cell.text.contains(',') && has_digit();
    cell.is_quoted && !cell.is_blank() && !may_be_number
}

/// Whether this is how PostgreSQL, MySQL or R writes NULL.
pub(super) fn is_null_word(text: &str) -> bool {
    matches!(text, "\\N" | "NULL" | "NA")
}

pub(super) fn write(
    cell: &Cell<'_>,
    column: &Column,
    options: &RowOptions,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    let (text, affinity) = (&*cell.text, column.affinity);
    if is_missing(cell, column) && (affinity.is_numeric() || !column.is_required) {
        out.extend_from_slice(b"NULL");
    } else if column.keeps_quoted_words && is_quoted_word(cell) {
        quote(out, text);
    } else if affinity.is_numeric() && !cell.is_blank() {
        write_numeric(text, affinity, options, out)?;
    } else if affinity == Affinity::Numbers
        && let Some(number) = exported_number(cell)
    {
        dump::write_value_for(out, number, |_| None);
    } else if affinity == Affinity::Blob
        && let Some(digits) = hex_digits(text)
    {
        out.extend_from_slice(format!("X'{digits}'").as_bytes());
    } else {
        quote(out, text);
    }
    Ok(())
}

fn write_numeric(
    text: &str,
    affinity: Affinity,
    options: &RowOptions,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    let pointed = options
        .decimal_comma
        .then(|| normalize_decimal(text))
        .flatten();
    if let Some(number) = Number::parse(pointed.as_deref().unwrap_or(text).trim()) {
        return number.write(affinity, options.round_numbers, out);
    }
    let is_strict = affinity.is_strict();
    let is_for_numbers = is_strict || affinity == Affinity::Decimal;
    if is_for_numbers && let Some(real) = parse_infinity(text) {
        dump::write_value(out, ValueRef::Real(real));
        return Ok(());
    }
    if is_for_numbers && text.contains(',') && normalize_decimal(text).is_some() {
        bail!(
            "\"{}\" is no number: is it a decimal comma? (--decimal-comma)",
            excerpt(text)
        );
    }
    // PostgreSQL writes booleans as `t` and `f`.
    match (affinity, &*text.to_ascii_lowercase()) {
        (Affinity::Boolean, "true" | "t") | (Affinity::Integer, "true") => out.push(b'1'),
        (Affinity::Boolean, "false" | "f") | (Affinity::Integer, "false") => out.push(b'0'),
        _ if !is_strict => quote(out, text),
        _ if text.contains(|one: char| one.is_ascii_digit()) => {
            bail!(
                "\"{}\" is no number: write it as in -1234.5, without units or thousands",
                excerpt(text)
            )
        }
        _ => bail!(
            "\"{}\" is no number (--null reads a word as empty)",
            excerpt(text)
        ),
    }
    Ok(())
}

/// Returns the hex digits of a blob as our export, PostgreSQL, MySQL or SQLite's `quote` writes it.
pub(super) fn hex_digits(text: &str) -> Option<&str> {
    let digits = match text.split_at_checked(2) {
        Some(("\\x" | "0x", digits)) => digits,
        Some(("X'" | "x'", rest)) => rest.strip_suffix('\'')?,
        _ => text,
    };
    (digits.len() % 2 == 0 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(digits)
}

/// Returns the number for which our export writes exactly this cell.
pub(super) fn exported_number(cell: &Cell<'_>) -> Option<ValueRef<'static>> {
    let text = (!cell.is_quoted).then_some(&*cell.text)?;
    if let Ok(integer) = text.parse::<i64>() {
        return (integer.to_string() == text).then_some(ValueRef::Integer(integer));
    }
    let real = text.parse::<f64>().ok().filter(|real| !real.is_nan())?;
    (format!("{real:?}") == text).then_some(ValueRef::Real(real))
}
