//! The options for importing rows of CSV or JSON. Those that are not given are detected.

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use tidemark_protocol::convert::EmptyRows;

#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct RowOptions {
    /// What stands between cells: comma, semicolon, tab, bar, space, or one character [default: what fits the header]
    #[arg(long, value_parser = delimiter, help_heading = HEADING)]
    pub(super) delimiter: Option<u8>,

    /// Numbers are written as in 1,5
    #[arg(long, help_heading = HEADING)]
    pub(super) decimal_comma: bool,

    /// Numbers are written as in 1.5, so 1.234 has no thousands
    #[arg(long, conflicts_with = "decimal_comma", help_heading = HEADING)]
    pub(super) decimal_point: bool,

    /// Line that has the names of the columns [default: the first below any title]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..), help_heading = HEADING)]
    pub(super) header_line: Option<u64>,

    /// There is no such line: cells go to the columns of the table in their order
    #[arg(long, help_heading = HEADING)]
    pub(super) no_header: bool,

    /// Leave out the rows below this line
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..), help_heading = HEADING)]
    pub(super) last_line: Option<u64>,

    /// Quotation marks enclose cells [default: yes, but detected between tabs]
    #[arg(long, conflicts_with = "no_quotes", help_heading = HEADING)]
    pub(super) quotes: bool,

    /// Quotation marks are ordinary characters
    #[arg(long, help_heading = HEADING)]
    pub(super) no_quotes: bool,

    /// Rows may lack their last cells, which are then empty
    #[arg(long, help_heading = HEADING)]
    pub(super) short_rows: bool,

    /// What to do with rows of empty cells [default: skip, unless the file looks like an export of the table]
    #[arg(long, value_name = "WHAT", help_heading = HEADING)]
    #[arg(value_parser = PossibleValuesParser::new(["keep", "skip"]).map(|word| empty_rows(&word)))]
    pub(super) empty_rows: Option<EmptyRows>,

    /// A word that stands for an empty cell, such as NA
    #[arg(long, value_name = "WORD", help_heading = HEADING)]
    pub(super) null: Option<String>,

    /// Empty cells get the column's default also where it allows NULL
    #[arg(long, help_heading = HEADING)]
    pub(super) use_defaults: bool,

    /// Let numbers of CSV or JSON lose digits that SQLite does not keep, and zeros as in 007 or 1.10
    #[arg(long)]
    pub(super) round_numbers: bool,
}

const HEADING: &str = "CSV";

pub(super) fn delimiter(word: &str) -> Result<u8, String> {
    match word.as_bytes() {
        b"comma" => Ok(b','),
        b"semicolon" => Ok(b';'),
        b"tab" | b"\\t" => Ok(b'\t'),
        b"bar" | b"pipe" => Ok(b'|'),
        b"space" => Ok(b' '),
        [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("a delimiter is comma, semicolon, tab, bar, space, or one ASCII sign".to_owned()),
    }
}

fn empty_rows(word: &str) -> EmptyRows {
    match word {
        "keep" => EmptyRows::Keep,
        _ => EmptyRows::Skip,
    }
}
