//! Patterns of database names, and the databases that match one.
//!
//! A *scratch branch* is a copy that a tool makes for its own work. Its name has a mark, as in
//! `shop-agent--tags`. No star stands for the word of that mark, so a pattern that was meant for
//! customers leaves the branch out, and `shop-agent-*` has it.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::d1::NAME_BYTES_MAX;
use crate::id::DatabaseId;
use crate::placement::CellId;

/// The most databases in one answer about a pattern.
pub const MATCHES_MAX: usize = 5000;
/// The mark in the name of a coding agent's branch.
pub const AGENT_MARK: &str = "agent--";
/// The mark in the name of a branch on which migrations are tried.
pub const TRIAL_MARK: &str = "try--";

/// A name in which `*` stands for any text. Without a star it matches only that name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamePattern {
    /// The parts between the stars. There is at least one.
    parts: Vec<String>,
}

/// A text is not a pattern of names.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a pattern has 1 to {NAME_BYTES_MAX} ASCII letters, digits, '-', '_' and '*', which stands for any text"
)]
pub struct PatternError;

/// A database whose name matches a pattern.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MatchedDatabase {
    /// The database's UUID.
    pub uuid: DatabaseId,
    /// The database's name.
    pub name: String,
    /// The database's cell, as last recorded by the home cell.
    pub cell: CellId,
    /// The home cell has no confirmation yet that the database was created. It may not respond yet, or never exist.
    pub is_being_created: bool,
}

/// Whether this is the name of a scratch branch.
pub fn is_scratch(name: &str) -> bool {
    scratch_word(name).is_some()
}

/// Finds the word of the first mark, which begins the name or follows a dash.
fn scratch_word(name: &str) -> Option<Range<usize>> {
    name.match_indices("--").find_map(|(end, dashes)| {
        let start = name[..end].rfind('-').map_or(0, |dash| dash + 1);
        let mark = &name[start..end + dashes.len()];
        [AGENT_MARK, TRIAL_MARK]
            .contains(&mark)
            .then_some(start..end)
    })
}

impl NamePattern {
    /// Builds a pattern without validating it. With a character that is invalid in names, it matches no database.
    pub fn unchecked(text: &str) -> Self {
        let parts = text.split('*').map(str::to_owned).collect();
        Self { parts }
    }

    /// Returns the texts between the stars.
    pub fn parts(&self) -> &[String] {
        &self.parts
    }

    /// Whether the pattern includes the database of this name.
    pub fn matches(&self, name: &str) -> bool {
        let Some(word) = scratch_word(name) else {
            return self.fits(name);
        };
        let text = self.to_string();
        text.match_indices(&name[word.clone()]).any(|(at, found)| {
            Self::unchecked(&text[..at]).fits(&name[..word.start])
                && Self::unchecked(&text[at + found.len()..]).fits(&name[word.end..])
        })
    }

    /// Like [`Self::matches`], but a star stands for a mark too. It is for patterns that exclude.
    pub fn fits(&self, name: &str) -> bool {
        let [first, between @ .., last] = &self.parts[..] else {
            return self.parts[0] == name;
        };
        let rest = name.strip_prefix(first.as_str());
        let Some(mut rest) = rest.and_then(|rest| rest.strip_suffix(last.as_str())) else {
            return false;
        };
        // The first match leaves the most room for the later parts.
        for part in between {
            let Some(at) = rest.find(part.as_str()) else {
                return false;
            };
            rest = &rest[at + part.len()..];
        }
        true
    }

    /// Whether this matches every name that `other` can match, apart from scratch branches whose
    /// mark `other` does not spell out in full.
    pub fn covers(&self, other: &Self) -> bool {
        // Treat `other` as a literal name. Each `*` in it can then be matched only by a `*` in this pattern.
        self.matches(&other.to_string())
    }
}

impl FromStr for NamePattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_*".contains(&byte);
        match (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed) {
            true => Ok(Self::unchecked(text)),
            false => Err(PatternError),
        }
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.parts.join("*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All texts of these characters, up to this length.
    fn texts(characters: &str, length: usize) -> Vec<String> {
        let mut all = vec![String::new()];
        for _ in 0..length {
            let longer =
                |text: &String| Vec::from_iter(characters.chars().map(|it| format!("{text}{it}")));
            all = all.iter().flat_map(longer).chain([String::new()]).collect();
        }
        all
    }

    #[test]
    fn a_pattern_covers_another_exactly_if_it_matches_all_its_names() {
        // No pattern has the letter c.
        let (patterns, names) = (texts("ab*", 3), texts("abc", 5));
        let patterns = Vec::from_iter(patterns.iter().map(|it| NamePattern::unchecked(it)));
        for wide in &patterns {
            for narrow in &patterns {
                let mut matched = names.iter().filter(|name| narrow.matches(name));
                let has_all = matched.all(|name| wide.matches(name));
                assert_eq!(wide.covers(narrow), has_all, "{wide} {narrow}");
            }
        }
    }

    #[test]
    fn a_scratch_branch_matches_only_a_pattern_that_has_its_word_in_its_place() {
        for (name, matching, others) in [
            (
                "t-2-agent--prod",
                "t-2-agent-* t-*-agent--* *agent* t-2-agent--prod",
                "* t-* *-prod *--* *-try-*",
            ),
            ("t-2-try--0a", "t-2-try-* *-try--*", "* t-* try-* *-agent-*"),
            ("try--t-2-0a", "try-* try--t-*", "* t* *-t-*"),
            ("my-agent-1-agent--a", "my-agent-*-agent-*", "my-agent-*"),
            ("t-agent--a-try--0a", "t-agent-*", "t-* *-try-*"),
            // These are customers.
            ("t-agent-smith", "* t-*", ""),
            ("t-industry--1", "* t-*", ""),
            ("t---agent", "* t-*", ""),
        ] {
            assert_eq!(is_scratch(name), !others.is_empty(), "{name}");
            for (patterns, expected) in [(matching, true), (others, false)] {
                for pattern in patterns.split_whitespace().map(NamePattern::unchecked) {
                    assert_eq!(pattern.matches(name), expected, "{pattern} {name}");
                }
            }
        }
    }

    #[test]
    fn only_the_characters_of_names_and_stars_are_a_pattern() {
        for text in ["shop", "*", "Tenant_1-*-eu"] {
            let pattern = text.parse::<NamePattern>();
            assert_eq!(pattern.map(|it| it.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "a?", "[ab]", "a b", "/*", "é", &"a".repeat(129)] {
            assert_eq!(text.parse::<NamePattern>(), Err(PatternError), "{text}");
        }
    }
}
