//! Finds a command's environment variables in its help text.

use std::collections::BTreeSet;
use std::process::Command;

use crate::node_program;

/// What every variable of ours begins with.
pub(crate) const PREFIX: &str = "TIDEMARK_";

/// The variables of `tidemark COMMAND`.
pub(crate) fn of(command: &str) -> BTreeSet<String> {
    // The short help of a node leaves out its variables.
    let is_node = matches!(command, "primary" | "replica");
    let flag = if is_node { "--help-all" } else { "--help" };
    let help = Command::new(node_program()).args([command, flag]).output();
    let help = help.expect("the program runs").stdout;
    let known = words(&String::from_utf8_lossy(&help));
    assert!(
        known.contains("TIDEMARK_LISTEN"),
        "{command} knows {known:?}"
    );
    known
}

/// Every variable of ours that a text names.
pub(crate) fn words(text: &str) -> BTreeSet<String> {
    let part = |c: char| !(c.is_ascii_uppercase() || c == '_');
    let words = text.split(part).filter(|word| word.starts_with(PREFIX));
    words.map(str::to_owned).collect()
}
