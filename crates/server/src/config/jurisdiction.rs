//! Where the copy of a jurisdiction's databases goes, as text: `NAME=URL`.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::Deserialize;
use tidemark_primary::Offsite;

/// A place for them: `eu=s3://eu-backups/tidemark`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct JurisdictionPlace {
    /// The jurisdiction.
    pub name: String,
    /// As `--archive` takes it.
    pub url: PathBuf,
}

/// The text is no such place.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{text}' is not a jurisdiction's place: want NAME=URL, such as eu=s3://BUCKET/PREFIX")]
pub struct JurisdictionPlaceError {
    text: String,
}

impl JurisdictionPlace {
    /// As the copy takes it.
    pub fn parts(&self) -> (&str, &Path) {
        (&self.name, &self.url)
    }
}

impl FromStr for JurisdictionPlace {
    type Err = JurisdictionPlaceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let split = text.split_once('=');
        let place = split.map(|(name, url)| Self {
            name: name.to_owned(),
            url: url.into(),
        });
        let place = place.filter(|place| !place.name.is_empty() && Offsite::is_url(&place.url));
        place.ok_or_else(|| JurisdictionPlaceError {
            text: text.to_owned(),
        })
    }
}

impl TryFrom<String> for JurisdictionPlace {
    type Error = JurisdictionPlaceError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}
