//! Recognises the text tables that sqlite3 and other shells print, and refuses those that cannot be parsed reliably.
//!
//! A table delimited by `|` is accepted, as long as each line is one row and no cell contains `|`.

use anyhow::bail;

/// The number of lines sampled to detect a table with aligned columns.
const SAMPLE_LINES: usize = 100;
/// How many characters of a line are searched for a gap between columns.
const WIDTH_MAX: usize = 1000;
const ADVICE: &str = "write the rows with `sqlite3 -csv -header`, or `--mode csv` of our shell";

/// Fails if the text is a formatted table that would be misread. Returns a note if that is possible, but unlikely.
pub(super) fn check(text: &str) -> anyhow::Result<Option<String>> {
    let lines: Vec<_> = non_empty_lines(text)
        .map(|(_, line)| line)
        .take(SAMPLE_LINES)
        .collect();
    let Some(first) = lines.first() else {
        return Ok(None);
    };
    let mode = if first.starts_with(['┌', '╭']) && first.contains('─') {
        "box"
    } else if has_table_border(text) {
        return check_bordered_table(text);
    } else if first.contains(['\x1e', '\x1f']) && text.trim_ascii_end().ends_with('\x1e') {
        "ascii"
    } else if is_mode_quote(&lines) {
        "quote"
    } else if is_mode_line(&lines) {
        "line"
    } else if is_mode_column(&lines) {
        "column"
    } else {
        return Ok(None);
    };
    bail!(
        "the file looks like the output of sqlite3's `.mode {mode}`, which an import does not read: {ADVICE}. If it is CSV, \
         name its --delimiter"
    )
}

/// Whether the text starts like the output of sqlite3's `.mode table` or `.mode markdown`, which do not quote cells.
pub(super) fn has_table_border(text: &str) -> bool {
    let mut lines = non_empty_lines(text).map(|(_, line)| line);
    let (first, second) = (lines.next().unwrap_or(""), lines.next().unwrap_or(""));
    first.starts_with('+') && is_separator(first) && second.starts_with('|')
        || first.starts_with('|') && is_separator(second)
}

fn check_bordered_table(text: &str) -> anyhow::Result<Option<String>> {
    let rows =
        || non_empty_lines(text).filter(|(_, line)| line.starts_with('|') && !is_border(line));
    let mut rules = non_empty_lines(text).filter(|(_, line)| is_border(line));
    let is_table = text.trim_start().starts_with('+');
    let mode = if is_table { "table" } else { "markdown" };
    let bars = |line: &str| line.matches('|').count();
    let header = rows().next().map_or(0, |(_, line)| bars(line));
    let doubt = if let Some((number, _)) = rows().find(|(_, line)| bars(line) > header) {
        format!("a cell on line {number} has a bar")
    } else if is_table
        && non_empty_lines(text)
            .last()
            .is_some_and(|(_, line)| line.starts_with('|'))
    {
        "it has no bottom border, so it seems to be cut off".to_owned()
    } else if is_table && rules.nth(3).is_some() {
        // sqlite3 prints a separator line below each row once any row has several lines.
        let mut pairs = rows().zip(rows().skip(1));
        match pairs.find(|((one, _), (next, _))| one + 1 == *next) {
            Some(((number, _), _)) => format!("the row on line {number} has several lines"),
            None => return Ok(None),
        }
    } else if let Some(number) = find_continuation_line(text, is_table) {
        let has_id = |line: &str| {
            let first = line.split('|').nth(1);
            first.is_some_and(|cell| cell.trim().parse::<i64>().is_ok())
        };
        // If every line begins with an integer, each is probably its own row, so only warn.
        if rows()
            .filter(|(_, line)| !is_separator(line))
            .skip(1)
            .all(|(_, line)| has_id(line))
        {
            return Ok(Some(format!(
                "line {number} has empty cells, and is read as a row of its own. If it continues a text of the line above, \
                 {ADVICE}"
            )));
        }
        format!("line {number} may continue a cell of the line above")
    } else {
        return Ok(None);
    };
    bail!(
        "the file looks like the output of sqlite3's `.mode {mode}`, and {doubt}: {ADVICE}. `--delimiter bar` reads each \
         line as a row"
    )
}

/// Finds a line that may continue a multi-line cell of the row above: it has empty cells where that row has values. Such a line
/// cannot be distinguished from a separate row with NULLs.
fn find_continuation_line(text: &str, is_table: bool) -> Option<usize> {
    let mut lines = non_empty_lines(text).skip(usize::from(is_table));
    let ((_, header), (_, rule)) = (lines.next()?, lines.next()?);
    // Only sqlite3 spreads a row over several lines, and this separator line is not in its format.
    if rule.contains([' ', ':']) || header.chars().count() != rule.len() {
        return None;
    }
    let has_values = |line: &str| -> Vec<bool> {
        let cells = line.trim_matches('|').split('|');
        cells.map(|cell| !cell.trim().is_empty()).collect()
    };
    let rows = lines.filter(|(_, line)| line.starts_with('|'));
    let mut rows = rows.map(|(number, line)| (number, has_values(line)));
    let (_, mut above) = rows.next()?;
    let mut found = None;
    for (number, row) in rows {
        let is_part = row.iter().zip(&above).all(|(has, above)| *above || !has);
        // This line must be a second row. `.mode table` would separate rows with lines if any were multi-line, so none is.
        if is_table && !is_part {
            return None;
        }
        // A continuation line is mostly empty, because few cells of a row have line breaks.
        let values = row.iter().filter(|has| **has).count();
        if is_part && row != above && (2 * values <= row.len() || row.first() == Some(&false)) {
            found.get_or_insert(number);
        }
        above = row;
    }
    found
}

/// Whether all cells are literals of SQL, and some are between apostrophes.
fn is_mode_quote(lines: &[&str]) -> bool {
    let sample = lines.join("\n");
    // Collapse each quoted string to a single apostrophe.
    let outline = Vec::from_iter(sample.split('\'').step_by(2)).join("'");
    let is_literal = |cell: &str| {
        let text = cell.trim_start_matches("unistr(").trim_end_matches(')');
        matches!(text.trim_end_matches('\''), "" | "X" | "x" | "NULL")
            || cell.parse::<f64>().is_ok()
    };
    outline.contains('\'') && outline.split([',', '\n']).all(is_literal)
}

/// Whether lines have the form `name = value`, with the `=` signs aligned.
fn is_mode_line(lines: &[&str]) -> bool {
    let sign = |line: &str| {
        let (name, _) = line.split_once(" = ")?;
        (!has_delimiter(name)).then(|| name.chars().count())
    };
    let first = sign(lines[0]);
    first.is_some() && (lines.len() == 1 || lines[1..].iter().any(|line| sign(line) == first))
}

/// Whether the header is underlined, or else all lines have a gap at the same place.
fn is_mode_column(lines: &[&str]) -> bool {
    let [first, second, ..] = lines else {
        return false;
    };
    if second.starts_with('-')
        && second.len() > 1
        && second.bytes().all(|byte| b"- ".contains(&byte))
    {
        return second.contains("-  -") || first.chars().count() == second.len();
    }
    let has_gap = |line: &str, at: usize| line.chars().skip(at).take(2).eq([' '; 2]);
    let width = first.trim_end().chars().count().min(WIDTH_MAX);
    !has_delimiter(first) && (1..width).any(|at| lines.iter().all(|line| has_gap(line, at)))
}

fn has_delimiter(text: &str) -> bool {
    text.contains([',', ';', '\t', '|', '"'])
}

fn is_separator(line: &str) -> bool {
    line.contains("---") && line.bytes().all(|byte| b"-+|: ".contains(&byte))
}

fn is_border(line: &str) -> bool {
    line.starts_with('+') && is_separator(line)
}

/// Returns the lines that are not empty, with their numbers.
fn non_empty_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty())
}
