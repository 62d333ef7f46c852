//! Parses `NAME=URL`, which names the store for the backup of a jurisdiction's databases.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::Deserialize;
use tidemark_history::backup::BackupStore;

/// The store of one jurisdiction, such as `eu=s3://eu-backups/tidemark`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct JurisdictionStore {
    /// The jurisdiction.
    pub name: String,
    /// The URL of the store, in the form that `--backup` takes.
    pub url: PathBuf,
}

/// The text is not of the form `NAME=URL`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a jurisdiction's place: want NAME=URL, such as eu=s3://BUCKET/PREFIX")]
pub struct JurisdictionStoreError(String);

impl JurisdictionStore {
    /// Returns the name and the URL.
    pub fn parts(&self) -> (&str, &Path) {
        (&self.name, &self.url)
    }
}

impl FromStr for JurisdictionStore {
    type Err = JurisdictionStoreError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let split = text.split_once('=');
        let store = split.map(|(name, url)| Self {
            name: name.to_owned(),
            url: url.into(),
        });
        let store = store.filter(|store| !store.name.is_empty() && BackupStore::is_url(&store.url));
        store.ok_or_else(|| JurisdictionStoreError(text.to_owned()))
    }
}

tidemark_protocol::string_conversions!(JurisdictionStore);
