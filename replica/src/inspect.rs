//! Checks the files that only a replica has, for `tidemark verify`.

use std::path::Path;

use tidemark_engine::Finding;

use crate::cell_stream::CELLS;
use crate::{demand, term_file};

/// Looks at the directory of a replica that does not run.
pub fn inspect(directory: &Path) -> Vec<Finding> {
    let mut findings = term_file::inspect(directory);
    for cell in std::fs::read_dir(directory.join(CELLS))
        .into_iter()
        .flatten()
        .flatten()
    {
        findings.extend(term_file::inspect(&cell.path()));
    }
    findings.extend(demand::files::inspect(directory));
    findings
}
