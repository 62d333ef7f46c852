//! Recognises marks such as `-- require:`. They are SQL comments, so a typo would silently drop a check. Near misses are errors.

use tidemark_protocol::sql::{TokenKind, first_token};

use super::is_name;

/// These marks are ordinary comments in a source that was stored without a version, and unless they are in lower case.
pub(super) const OF_VERSION_2: [&str; 4] = ["conflict", "let", "public", "rule"];
const WITH_VALUE: [&str; 7] = [
    "conflict", "every", "let", "name", "require", "returns", "rule",
];

/// Parses a mark, which is a comment such as `-- name: x`, into key and value. `before` is the text before the comment.
pub(super) fn parse_mark<'t>(
    blank: &'t str,
    before: &str,
    is_between_statements: bool,
    is_version_2: bool,
) -> Result<Option<(String, &'t str)>, String> {
    let Some(comment) = blank
        .strip_prefix("--")
        .or_else(|| blank.strip_prefix("/*"))
    else {
        return Ok(None);
    };
    let comment = comment
        .trim_start_matches('-')
        .trim_end_matches("*/")
        .trim();
    let (key, value) = comment.split_once(':').unwrap_or((comment, ""));
    let key = key.trim().to_ascii_lowercase();
    // A mark must be on its own line. A comment after SQL only describes that SQL.
    let before = before.trim_end_matches([' ', '\t', '\u{feff}']);
    let is_own_line = blank.starts_with("--") && (before.is_empty() || before.ends_with('\n'));
    let is_mark = key == "shared"
        || comment.eq_ignore_ascii_case("public")
        || (comment.contains(':') && WITH_VALUE.contains(&&*key));
    let may_be_new = is_version_2 && comment.starts_with(&key);
    if is_mark && is_own_line && (may_be_new || !OF_VERSION_2.contains(&&*key)) {
        return Ok(Some((key, value.trim())));
    }
    match resembled_mark(comment, is_version_2) {
        Some(mark) if is_between_statements || key == "require" => Err(format!(
            "write this as `-- {mark}`, on a line of its own above its statement, or reword the comment"
        )),
        Some(_) | None => Ok(None),
    }
}

/// Returns each comment of a file that looks like a mark and is none: its line, and the mark. It is no error, because it may be prose.
pub fn near_marks(text: &str) -> Vec<(usize, &'static str)> {
    let (text, mut at, mut found) = (
        text.replace("\r\n", "\n").replace('\r', "\n"),
        0,
        Vec::new(),
    );
    while let Some((kind, bytes)) = first_token(&text.as_bytes()[at..]) {
        let (before, token) = (&text[..at], &text[at..at + bytes]);
        at += bytes;
        if kind != TokenKind::Blank || parse_mark(token, before, false, true) != Ok(None) {
            continue;
        }
        let comment = token.trim_matches(|it: char| it.is_whitespace() || "-/*".contains(it));
        let key = comment
            .split(':')
            .next()
            .unwrap_or_default()
            .trim()
            .to_ascii_lowercase();
        let resembles = |mark: &&str| {
            key.strip_suffix('s').unwrap_or(&key) == *mark
                || (mark.len() > 4 && strsim::osa_distance(&key, mark) <= 1)
        };
        let marks: &[&str] = match comment.contains(':') {
            true => &[
                "conflict", "every", "let", "public", "returns", "rule", "shared",
            ],
            false => &["public", "shared"],
        };
        let mark = marks.iter().copied().find(resembles);
        found.extend(mark.map(|mark| (1 + before.matches('\n').count(), mark)));
    }
    found
}

/// If a comment looks like a misspelt `require:` or `name:`, returns the correct form. Ignoring either would drop a guard.
fn resembled_mark(comment: &str, knows_rules: bool) -> Option<&'static str> {
    let comment = comment.split("--").next().unwrap_or_default();
    let comment = comment
        .trim_start_matches(['-', '@', '#', '*', ' '])
        .trim_end();
    // Keep a comma in the first word: it indicates prose, not a mark.
    let end = comment.find(|it: char| !it.is_alphanumeric() && it != ',');
    let (first, rest) = comment.split_at(end.unwrap_or(comment.len()));
    let (first, has_colon) = (
        first.to_ascii_lowercase(),
        rest.trim_start().starts_with(':'),
    );
    let rest = rest.trim_start_matches(|it: char| !it.is_alphanumeric());
    let resembles = |word: &str| {
        let is_inflected = first.strip_prefix(word).is_some_and(|end| !end.is_empty());
        first.len() <= word.len() + 1
            && first.starts_with(&word[..1])
            && strsim::osa_distance(&first, word) <= 1
            && (!is_inflected || has_colon || rest.contains(['_', '(']))
    };
    let signature = rest.split_once('(').filter(|it| it.1.ends_with(')'));
    // Catch forms like "requirement: not_a_member". A single word with `_` or `-` is an error name, not prose.
    let is_longer_form = (first.starts_with("requir")
        || strsim::osa_distance(&first, "requirement") <= 1)
        && !rest.contains(' ')
        && (rest.contains('_') || has_colon && rest.contains('-'));
    let is_call = knows_rules && signature.is_some_and(|it| is_name(it.0.trim_end()));
    if is_longer_form
        || resembles("require") && (has_colon || rest.split_whitespace().count() <= 2 || is_call)
    {
        Some("require: some_word")
    } else if resembles("name") && is_name(signature.map_or(rest, |it| it.0.trim_end())) {
        Some("name: some_name")
    } else {
        None
    }
}
