//! Checks the files that the primary keeps beside a database, while no process has them open.

use std::path::Path;

use tidemark_consensus::inspect_file;
use tidemark_engine::Finding;

use crate::pipeline::Remembered;

/// Looks at the remembered requests in a database's directory.
pub fn inspect_requests(directory: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    inspect_file(&directory.join("requests"), &mut findings, |bytes| {
        Remembered::decode(bytes).ok_or("its parts do not fit")
    });
    findings
}
