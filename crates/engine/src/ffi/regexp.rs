//! The operator `REGEXP` and the functions `regexp_*`, as sqld offers them.
//!
//! As in sqld, numbers and blobs are read as text, a text ends at its first zero byte, and one that is not UTF-8 matches nothing.
//! Unlike in sqld, a search that reaches its limit is an error and not a mismatch.

use std::sync::Arc;

use tidemark_host::budget::Budget;
use tidemark_protocol::Value;

use super::function_call::{
    CHECK_UNITS, Call, Class, Failure, Function, Outcome, ResultUse, spend,
};
use crate::sql::regexp::haystack::Haystack;
use crate::sql::regexp::pattern::{Pattern, Patterns};
use crate::sql::regexp::replacement::Replacement;

pub(super) static FUNCTIONS: [Function; 6] = [
    // `text REGEXP pattern` passes the pattern first.
    Function::deterministic(c"regexp", 2, |call| like(call, 1, 0)),
    Function::deterministic(c"regexp_like", 2, |call| like(call, 0, 1)),
    Function::deterministic(c"regexp_substr", 2, |call| capture(call, Class::Integer(0))),
    Function::deterministic(c"regexp_capture", 2, |call| {
        capture(call, Class::Integer(0))
    }),
    Function::deterministic(c"regexp_capture", 3, |call| capture(call, call.class(2))),
    Function::deterministic(c"regexp_replace", 3, replace),
];

const NULL: Outcome = Outcome::Value(Value::Null);

/// Returns 1 if the pattern occurs in the text, and otherwise 0, also for NULL.
fn like(call: &Call<'_>, text_index: usize, pattern_index: usize) -> Result<Outcome, Failure> {
    let mut is_match = false;
    if let Some(text) = call.text(text_index)? {
        let pattern = compile_pattern(call, pattern_index, text)?;
        if let Ok(text) = str::from_utf8(text) {
            is_match = pattern.is_match(text)?;
        }
    }
    Ok(Outcome::Value(Value::Integer(is_match.into())))
}

/// Returns a group of the first match. Group 0 is the whole match.
fn capture(call: &Call<'_>, group: Class) -> Result<Outcome, Failure> {
    let Some(text) = call.text(0)? else {
        return Ok(NULL);
    };
    let pattern = compile_pattern(call, 1, text)?;
    let Class::Integer(group) = group else {
        let message = "group number should be integer";
        return Err(Failure::Message(message.to_owned()));
    };
    let (Ok(text), Ok(group)) = (str::from_utf8(text), usize::try_from(group)) else {
        return Ok(NULL);
    };
    let haystack = Haystack(text);
    let Some(groups) = pattern.groups(&haystack, 0)? else {
        return Ok(NULL);
    };
    // As in sqld, an unmatched group gives an empty string if a later group matched, and NULL otherwise.
    if groups.iter().skip(group).all(|found| found.is_none()) {
        return Ok(NULL);
    }
    let found = groups.get(group).map_or("", |found| found.as_str());
    Ok(Outcome::Value(Value::Text(found.to_owned())))
}

/// Replaces every match. Where sqld gives up and returns the text, only an existing row does so here.
fn replace(call: &Call<'_>) -> Result<Outcome, Failure> {
    const UNCHANGED: Outcome = Outcome::Argument(0);
    let result_use = ResultUse::of_running_call();
    let give_up = |reason: &str| match result_use {
        ResultUse::ExistingRow => Ok(UNCHANGED),
        ResultUse::Plain | ResultUse::NewRow => {
            Err(Failure::Message(format!("regexp_replace failed: {reason}")))
        }
    };
    let Some(text) = call.text(0)? else {
        return Ok(NULL);
    };
    let pattern = compile_pattern(call, 1, text)?;
    let (Ok(text), Some(Ok(replacement))) =
        (str::from_utf8(text), call.text(2)?.map(str::from_utf8))
    else {
        return give_up("the replacement is NULL, or an argument is not UTF-8");
    };
    let replacement = Replacement::new(replacement, &pattern, call.value_bytes_max());
    let (haystack, mut output) = (Haystack(text), String::new());
    // The end of the last match, and where the next search begins.
    let (mut copied, mut from) = (None, 0);
    while from <= text.len()
        && let Some(groups) = pattern.groups(&haystack, from)?
        && let Some(found) = groups.get(0)
    {
        // A search may have read far beyond its match.
        spend(CHECK_UNITS)?;
        let Some(between) = text.get(copied.unwrap_or(0)..found.start()) else {
            return give_up(r"\K in a lookbehind makes two matches overlap");
        };
        output.push_str(between);
        if let Some(reason) =
            replacement.append(&groups, result_use != ResultUse::Plain, &mut output)?
        {
            return give_up(reason);
        }
        copied = Some(found.end());
        from = found.end();
        if found.range().is_empty() {
            from += text[from..].chars().next().map_or(1, char::len_utf8);
        }
    }
    Ok(copied.map_or(UNCHANGED, |copied| {
        Outcome::Value(Value::Text(output + &text[copied..]))
    }))
}

/// The pattern in the argument `index`, compiled for a search in `text`.
fn compile_pattern(call: &Call<'_>, index: usize, text: &[u8]) -> Result<Arc<Pattern>, Failure> {
    // Neither compiling nor a search without backtracking can be interrupted.
    call.leave_awaited_thread()?;
    spend(CHECK_UNITS)?;
    let pattern = find_or_compile(call, index, text.ends_with(b"\n"))?;
    if ResultUse::of_running_call() != ResultUse::ExistingRow {
        pattern.admit(text.len())?;
    }
    Ok(pattern)
}

fn find_or_compile(
    call: &Call<'_>,
    index: usize,
    ends_in_newline: bool,
) -> Result<Arc<Pattern>, Failure> {
    let kept = call.cached::<Arc<Pattern>>(index);
    if let Some(kept) = kept.filter(|kept| kept.is_valid_for(ends_in_newline)) {
        return Ok(kept);
    }
    let failure = |message: &str| Failure::Message(message.to_owned());
    let source = call.text(index)?;
    let source = source.ok_or_else(|| failure("missing regexp pattern"))?;
    let source = str::from_utf8(source);
    let source = source.map_err(|_| failure("invalid regexp pattern: it is not UTF-8"))?;
    let pattern = match call.attached::<(Patterns, Arc<Budget>)>() {
        Some((patterns, budget)) => patterns.get(budget, source, ends_in_newline)?,
        None => Arc::new(Pattern::compile(None, source, ends_in_newline)?),
    };
    call.cache(index, Arc::clone(&pattern));
    Ok(pattern)
}
