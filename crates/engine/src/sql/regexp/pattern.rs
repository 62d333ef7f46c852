//! A compiled regular expression, its bounds, and the cache of recent ones.

use std::collections::VecDeque;
use std::error::Error as _;
use std::sync::Arc;

use fancy_regex::{Captures, CompileError, Error, Expr, Regex, RegexBuilder};
use parking_lot::Mutex;
use tidemark_host::budget::{Budget, Holder, Reservation};

use super::haystack::Haystack;
use super::syntax;
use crate::ffi::{Failure, refuse};

/// The longest pattern. It is SQLite's limit for `LIKE`.
const BYTES_MAX: usize = 50_000;
/// How often one search may backtrack. PCRE2 has the same default.
const BACKTRACKS_MAX: usize = 10_000_000;
/// The largest [`size`] of a pattern. It admits `\w{1,1024}`.
const SIZE_MAX: usize = 64 << 20;
/// The largest [`size`] of a small pattern.
const SMALL_SIZE_MAX: usize = 1 << 20;
/// The largest product of a text's bytes and a pattern's parts. One pass of a search cannot be
/// interrupted, and at worst looks at each part for each byte.
const PASS_MAX: usize = 1 << 30;
/// How many patterns the cache holds.
const CACHED_MAX: usize = 64;
/// Characters of a pattern that an error shows.
const EXCERPT_CHARS_MAX: usize = 60;

/// A node-wide LRU cache of compiled regular expressions, shared by its clones. SQLite keeps a compiled pattern only until the
/// statement ends, so without this cache each `INSERT` would recompile the patterns in its table's `CHECK` constraints.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Patterns")]
pub struct Patterns(Arc<Mutex<VecDeque<Arc<Pattern>>>>);

pub(crate) struct Pattern {
    source: String,
    regex: Regex,
    /// Its characters, classes and groups, each as often as a count repeats it.
    parts: usize,
    /// The pattern's memory, reserved for as long as the cache or a statement holds it.
    _memory: Option<Reservation>,
    /// Whether the pattern was compiled for texts that end in a newline. `None` if it works for all texts.
    for_final_newline: Option<bool>,
}

impl Patterns {
    /// Returns the pattern from the cache, or compiles it and keeps it within the budget.
    pub(crate) fn get(
        &self,
        budget: &Budget,
        source: &str,
        ends_in_newline: bool,
    ) -> Result<Arc<Pattern>, Failure> {
        let is_it = |it: &Arc<Pattern>| it.source == source && it.is_valid_for(ends_in_newline);
        {
            let mut cache = self.0.lock();
            if let Some(at) = cache.iter().position(is_it) {
                cache.make_contiguous()[..=at].rotate_right(1);
                return Ok(Arc::clone(&cache[0]));
            }
        }
        let compile = || Pattern::compile(Some(budget), source, ends_in_newline);
        let pattern = Arc::new(match compile() {
            Err(Failure::NoMemory) => {
                self.0.lock().clear();
                compile()?
            }
            compiled => compiled?,
        });
        let mut cache = self.0.lock();
        let memory = &budget.pattern_bytes;
        cache.push_front(Arc::clone(&pattern));
        cache.truncate(CACHED_MAX);
        while memory.used() > memory.size() && cache.pop_back().is_some() {}
        Ok(pattern)
    }
}

impl Pattern {
    pub(crate) fn compile(
        budget: Option<&Budget>,
        source: &str,
        ends_in_newline: bool,
    ) -> Result<Self, Failure> {
        if source.len() > BYTES_MAX {
            let reason = format!("it has {} bytes, the limit is {BYTES_MAX}", source.len());
            return Err(invalid(source, &reason));
        }
        let failed = |error| invalid(source, &reason(&error));
        let rewritten = syntax::rewrite(source, ends_in_newline);
        let tree = Expr::parse_tree(&rewritten.text).map_err(failed)?.expr;
        let size = unrolled(&tree, size).max(1);
        if size > SIZE_MAX {
            let reason = "it is too large; use smaller counts in {…}, or [0-9A-Za-z_] for \\w";
            return Err(invalid(source, reason));
        }
        let memory = budget.map(|it| reserve(it, size)).transpose()?;
        let mut builder = RegexBuilder::new(&rewritten.text);
        builder
            .backtrack_limit(BACKTRACKS_MAX)
            .delegate_size_limit(SIZE_MAX)
            // Without `seek`, every offset at which no match begins counts as a backtrack.
            .seek(true);
        if tree.has_descendant_or_self(|part| matches!(part, Expr::SubroutineCall(_))) {
            // Subroutine calls are inlined, so limit the instruction count, assuming at most `size` bytes per instruction.
            builder.max_prog_size((SIZE_MAX / size).min(BYTES_MAX));
        }
        Ok(Self {
            source: source.to_owned(),
            regex: builder.build().map_err(failed)?,
            parts: unrolled(&tree, |_| 1),
            _memory: memory,
            for_final_newline: rewritten.has_end.then_some(ends_in_newline),
        })
    }

    /// Whether this compiled form is valid for a text with (or without) a final newline.
    pub(crate) fn is_valid_for(&self, ends_in_newline: bool) -> bool {
        self.for_final_newline != Some(!ends_in_newline)
    }

    /// Refuses a text in which a search could outlast its deadline by minutes.
    pub(crate) fn admit(&self, bytes: usize) -> Result<(), Failure> {
        let bytes_max = PASS_MAX / self.parts;
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(Failure::Message(format!(
            "regexp pattern '{}' may search at most {bytes_max} bytes, and this text has {bytes}; use a shorter pattern, or smaller counts in {{…}}",
            excerpt(&self.source)
        )))
    }

    pub(crate) fn has_group_named(&self, name: &str) -> bool {
        self.regex.capture_names().any(|it| it == Some(name))
    }

    pub(crate) fn is_match(&self, text: &str) -> Result<bool, Failure> {
        self.regex
            .is_match(&Haystack(text))
            .map_err(|_| self.backtrack_error(text))
    }

    /// The groups of the first match at the byte `from` or later.
    pub(crate) fn groups<'t>(
        &self,
        text: &'t Haystack<'t>,
        from: usize,
    ) -> Result<Option<Captures<'t, Haystack<'t>>>, Failure> {
        let found = self.regex.captures_from_pos(text, from);
        found.map_err(|_| self.backtrack_error(text.0))
    }

    fn backtrack_error(&self, text: &str) -> Failure {
        Failure::Message(format!(
            "regexp pattern '{}' backtracks too much in a text of {} bytes; avoid nested repetitions, or anchor it with ^",
            excerpt(&self.source),
            text.len()
        ))
    }
}

/// Charges a compiled pattern to the memory budget. All patterns together may use half as much as the statement memory limit. That
/// cap is an eighth higher for a small pattern, so that one client's large patterns do not make other statements fail.
fn reserve(budget: &Budget, size: usize) -> Result<Reservation, Failure> {
    let mut all_max = budget.statement_bytes.size() / 2;
    if size <= SMALL_SIZE_MAX {
        all_max += all_max / 8;
    }
    let reserved = budget.pattern_bytes.reserve_anyway(Holder::NODE, size);
    if budget.pattern_bytes.used() > all_max.max(size) {
        refuse();
        return Err(Failure::NoMemory);
    }
    Ok(reserved)
}

/// Estimates the bytes of a part once it is compiled, without those of its own parts. The library bounds each part of a pattern, but not their sum.
fn size(expr: &Expr) -> usize {
    /// A class such as `\w`, with hundreds of ranges of Unicode.
    const WIDE_CLASS: usize = 56 << 10;
    /// `\d`, which has the digits of all scripts.
    const DIGITS: usize = 6 << 10;
    const CLASS: usize = 1 << 10;
    const CHARACTER: usize = 64;
    if let Expr::Delegate { inner: class, .. } = expr {
        let has = |escapes: &[&str]| escapes.iter().any(|escape| class.contains(escape));
        return if has(&[r"\w", r"\W", r"\p", r"\P"]) {
            WIDE_CLASS
        } else if has(&[r"\d", r"\D"]) {
            DIGITS
        } else {
            CLASS + class.len() * CHARACTER / 2
        };
    }
    let is_any = matches!(expr, Expr::Any { .. });
    if is_any { CLASS } else { CHARACTER }
}

/// Sums a measure over all parts of an expression, with its repetitions written out.
fn unrolled(expr: &Expr, measure: fn(&Expr) -> usize) -> usize {
    let copies = if let Expr::Repeat { lo, hi, .. } = *expr {
        // A bounded repetition is unrolled. An unbounded one is unrolled only up to its minimum, and then loops.
        if hi == usize::MAX { lo } else { hi }.max(1)
    } else {
        1
    };
    let parts = expr.children_iter().map(|it| unrolled(it, measure));
    parts
        .fold(measure(expr), usize::saturating_add)
        .saturating_mul(copies)
}

/// What is wrong with a pattern, without the library's positions, which are those of the rewritten text.
fn reason(error: &Error) -> String {
    if let Error::ParseError(_, error) = error {
        return error.to_string();
    }
    if let Error::CompileError(error) = error
        && let CompileError::InnerError(inner) = &**error
        && let Some(cause) = inner.source()
    {
        let cause = cause.to_string();
        let last = cause.lines().next_back().unwrap_or_default();
        return last.trim_start_matches("error: ").to_owned();
    }
    error.to_string()
}

fn invalid(source: &str, reason: &str) -> Failure {
    let source = excerpt(source);
    Failure::Message(format!("invalid regexp pattern '{source}': {reason}"))
}

fn excerpt(source: &str) -> String {
    match source.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &source[..end]),
        None => source.to_owned(),
    }
}
