//! Reports the results of SQLite's integrity check in the same words for every command.

use std::io;

use tidemark_engine::CORRUPTION_ADVICE;
use tidemark_protocol::node::Integrity;

use crate::Output;
use crate::new_cell::short_list;

/// The databases that a command has not found to be sound, by name.
#[derive(Debug, Default)]
pub struct IntegrityReport {
    corrupt: Vec<String>,
    incomplete: Vec<String>,
}

impl IntegrityReport {
    /// Prints the result for one database unless it is sound, and remembers it.
    pub fn add(&mut self, name: &str, integrity: &Integrity, out: Output) -> io::Result<()> {
        match integrity {
            Integrity::Sound => {}
            Integrity::Corrupt { problems } => {
                self.corrupt.push(name.to_owned());
                for problem in problems {
                    writeln!(out, "{name}: CORRUPT: {problem}")?;
                }
            }
            Integrity::Incomplete { reason } => {
                self.incomplete.push(name.to_owned());
                writeln!(
                    out,
                    "{name}: NOT CHECKED: the integrity check is incomplete: {reason}"
                )?;
            }
        }
        Ok(())
    }

    pub(crate) fn has_corrupt(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// Says which databases are corrupt or unchecked, and what to do. Returns `None` if all are sound.
    pub fn summary(&self) -> Option<String> {
        let mut parts = Vec::new();
        if self.has_corrupt() {
            let names = short_list(&self.corrupt);
            parts.push(format!(
                "SQLite finds corruption in {names}. {CORRUPTION_ADVICE}"
            ));
        }
        if !self.incomplete.is_empty() {
            let names = short_list(&self.incomplete);
            parts.push(format!(
                "the integrity check of {names} is incomplete, so corruption there would have gone unnoticed. Remove the cause and \
                 try again, or leave that check out with --checksums-only"
            ));
        }
        (!parts.is_empty()).then(|| parts.join(". Also, "))
    }
}
