//! The table of intended differences, read from the manual.
//!
//! The cells of a row are: SQL, paths, what differs, why, what to do. The first cell has either pieces of SQL in
//! backticks, or the name of a [`Rule`]. The first word of the third cell says which kind of difference the row allows.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail};

use crate::paths::Path;
use crate::program::Statement;

const PAGE: &str = "docs/reference/libsql-differences.md";

/// The intended differences.
pub(crate) struct Table {
    entries: Vec<Entry>,
}

/// One SQL fragment or rule from a row of the table of differences.
pub(crate) struct Entry {
    subject: String,
    paths: Vec<Path>,
    /// The kind of difference that is allowed. `None` for a `Rule`.
    kind: Option<Kind>,
    shown: AtomicBool,
}

/// How a statement differs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The node refuses it.
    Refused,
    /// The node runs it, and libSQL fails.
    Works,
    /// Both run it, and the answers differ.
    Differs,
}

/// A difference that holds for all statements of a path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rule {
    Numbers,
    Changes,
    Codes,
    Undo,
    AlteredRows,
}

impl Rule {
    fn name(self) -> &'static str {
        match self {
            Self::Numbers => "numbers",
            Self::Changes => "the count of changed rows",
            Self::Codes => "the code of a general error",
            Self::Undo => "a failure outside of a transaction",
            Self::AlteredRows => "the rows after alter column",
        }
    }
}

impl Table {
    pub(crate) fn read() -> anyhow::Result<Self> {
        let file = format!("{}/../../{PAGE}", env!("CARGO_MANIFEST_DIR"));
        let page = std::fs::read_to_string(file).with_context(|| format!("read {PAGE}"))?;
        let mut entries = Vec::new();
        for line in page.lines().filter(|line| line.starts_with('|')).skip(2) {
            entries.extend(row(line).with_context(|| format!("read this row of {PAGE}: {line}"))?);
        }
        Ok(Self { entries })
    }

    /// Returns the entries for this path whose SQL is a part of one of the statements.
    pub(crate) fn about(&self, path: Path, statements: &[Statement]) -> Vec<&Entry> {
        let runs = statements.chunk_by(|a, b| a.sql == b.sql);
        // An entry for `PRAGMA x` holds for the table `pragma_x` too.
        let texts: Vec<_> = runs
            .map(|run| run[0].sql.to_lowercase())
            .flat_map(|text| [text.replace("pragma_", "pragma "), text])
            .collect();
        let entries = self.entries.iter();
        entries
            .filter(|entry| entry.kind.is_some() && entry.paths.contains(&path))
            .filter(|entry| texts.iter().any(|text| has_words(text, &entry.subject)))
            .collect()
    }

    /// Whether the table allows these statements to differ in this way. Call it only for a difference that was seen.
    pub(crate) fn excuses(&self, path: Path, statements: &[Statement], kind: Kind) -> bool {
        let mut entries = self.about(path, statements);
        entries.retain(|entry| entry.is(kind));
        for entry in &entries {
            entry.shown.store(true, Ordering::Relaxed);
        }
        !entries.is_empty()
    }

    /// Whether the table has this rule for the path. Call it only where the rule makes a difference.
    pub(crate) fn applies(&self, path: Path, rule: Rule) -> bool {
        let mut entries = self.entries.iter();
        let entry =
            entries.find(|entry| entry.subject == rule.name() && entry.paths.contains(&path));
        entry
            .inspect(|entry| entry.shown.store(true, Ordering::Relaxed))
            .is_some()
    }

    /// Returns a failure for each documented difference that no program has triggered.
    pub(crate) fn never_shown(&self) -> Vec<String> {
        let entries = self.entries.iter();
        entries
            .filter(|entry| !entry.shown.load(Ordering::Relaxed))
            .map(|Entry { subject, kind, .. }| {
                let kind = kind.map_or_else(String::new, |kind| format!(" as {kind:?}"));
                format!("FAILED: {PAGE} lists `{subject}`{kind}, but no program shows that")
            })
            .collect()
    }
}

impl Entry {
    pub(crate) fn is(&self, kind: Kind) -> bool {
        self.kind == Some(kind)
    }
}

fn row(line: &str) -> anyhow::Result<Vec<Entry>> {
    let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [sql, names, what, _why, _remedy] = cells[..] else {
        bail!("it has {} cells, expected 5", cells.len());
    };
    let mut paths = Vec::new();
    for name in names.split(", ") {
        paths.extend(match name {
            "all" => &Path::ALL[..],
            "D1" => &[Path::Query, Path::Raw, Path::Binding],
            "streams" => &[Path::Http, Path::Socket, Path::Transaction, Path::Shell],
            "shell" => &[Path::Shell],
            "import" => &[Path::Import],
            _ => bail!("{name} is no path, expected all, D1, streams, shell or import"),
        });
    }
    let entry = |subject: &str, kind| Entry {
        subject: subject.to_lowercase(),
        paths: paths.clone(),
        kind,
        shown: AtomicBool::new(false),
    };
    if !sql.contains('`') {
        return Ok(vec![entry(sql, None)]);
    }
    let kind = match what.split(|c: char| !c.is_alphabetic()).next() {
        Some("Refused") => Kind::Refused,
        Some("Works") => Kind::Works,
        Some("Differs") => Kind::Differs,
        _ => bail!("its third cell must begin with Refused, Works or Differs"),
    };
    let pieces = sql.split('`').skip(1).step_by(2);
    Ok(pieces.map(|piece| entry(piece, Some(kind))).collect())
}

/// Whether `words` stand in `text`, and not just as a part of a longer word.
pub(crate) fn has_words(text: &str, words: &str) -> bool {
    let is_letter = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(words).any(|(start, _)| {
        let runs_on =
            words.ends_with(is_letter) && text[start + words.len()..].starts_with(is_letter);
        !runs_on && !text[..start].ends_with(is_letter)
    })
}
