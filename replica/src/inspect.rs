//! Checks the files that only a replica has, for `tidemark verify`.

use tidemark_engine::Finding;
use tidemark_host::DiskPath;

use crate::cell_stream::CELLS;
use crate::{demand, term_file};

/// Checks the data directory of a stopped replica.
pub fn inspect(directory: &DiskPath) -> Vec<Finding> {
    let mut findings = term_file::inspect(directory);
    for cell in directory.join(CELLS).list().unwrap_or_default() {
        findings.extend(term_file::inspect(&cell));
    }
    findings.extend(demand::files::inspect(directory));
    findings
}
