//! Checks that the settings and metrics named in the files of `deploy/` exist.

mod certificates;
mod credentials;
mod exposition;
mod files;
mod observed;
pub(crate) mod queries;
mod settings;
mod units;

use std::path::PathBuf;

/// A file of `deploy/`.
pub(crate) fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy")
        .join(name)
}

/// The text of a file of `deploy/`.
pub(crate) fn text(name: &str) -> String {
    let path = path(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The documents of a YAML file.
pub(crate) fn yaml(name: &str) -> Vec<serde_json::Value> {
    let documents = serde_saphyr::from_multiple(&text(name));
    documents.unwrap_or_else(|error| panic!("{name}: {error}"))
}
