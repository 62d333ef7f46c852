//! The scratch folder of a recovery, and its notes to the operator.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use anyhow::Context as _;
use tidemark_host::{DiskPath, TempDir};

use crate::Output;

/// A folder that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Workspace {
    folder: TempDir,
    names: Cell<u64>,
    noted: RefCell<HashSet<String>>,
    pub(super) output: Output,
}

impl Workspace {
    /// Makes the folder in `directory`.
    pub(crate) fn within(directory: &DiskPath, output: Output) -> anyhow::Result<Self> {
        let folder = TempDir::with_prefix_in(".recovery-", directory);
        let folder = folder.with_context(|| format!("write to '{}'", directory.display()))?;
        Ok(Self {
            folder,
            names: Cell::default(),
            noted: RefCell::default(),
            output,
        })
    }

    pub(super) fn folder(&self) -> &DiskPath {
        self.folder.path()
    }

    /// A path in the folder that was not used before.
    pub(crate) fn new_path(&self) -> DiskPath {
        let number = self.names.replace(self.names.get() + 1);
        self.folder().join(number.to_string())
    }

    /// Prints a note for the operator, once.
    pub(super) fn note(&self, text: impl std::fmt::Display) {
        if self.noted.borrow_mut().insert(text.to_string()) {
            self.output.note(format_args!("note: {text}"));
        }
    }
}
