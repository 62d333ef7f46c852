//! Compares what a program did at a node with what it did on a file.

use std::collections::BTreeMap;
use std::path::Path;

/// The outcome of each test or step of a program, by its name.
pub(crate) type Outcomes = BTreeMap<String, String>;

/// A known difference from a file.
pub(crate) struct Difference {
    pub(crate) name: &'static str,
    /// A part of the outcome at a node.
    pub(crate) outcome: &'static str,
    pub(crate) cause: &'static str,
}

/// Takes the file `outcomes.json` that a program has written into this folder.
pub(crate) fn take_outcomes(folder: &Path) -> Option<Outcomes> {
    let path = folder.join("outcomes.json");
    let text = std::fs::read(&path).ok()?;
    std::fs::remove_file(path).expect("remove the outcomes");
    Some(serde_json::from_slice(&text).expect("an object of texts"))
}

/// Fails for a difference that is not listed, and for a listed one that is gone. Only an outcome's first line counts.
#[track_caller]
pub(crate) fn compare(file: &Outcomes, node: &Outcomes, listed: &[Difference]) {
    assert!(file.keys().eq(node.keys()), "the two runs have other steps");
    let differs = |name: &str| file[name].lines().next() != node[name].lines().next();
    let mut wrong = Vec::new();
    for name in file.keys().filter(|name| differs(name)) {
        let explains = |it: &Difference| it.name == name && node[name].contains(it.outcome);
        if !listed.iter().any(explains) {
            let (file, node) = (&file[name], &node[name]);
            wrong.push(format!("{name}\n  on a file: {file}\n  at a node: {node}"));
        }
    }
    for Difference { name, cause, .. } in listed.iter().filter(|it| !differs(it.name)) {
        wrong.push(format!("{name} is listed, but does not differ: {cause}"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
