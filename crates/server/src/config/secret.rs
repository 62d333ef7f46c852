//! Secrets: values that never show up in a log or an error, given directly or in a file.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::Deserialize;
use tidemark_host::{credential_text, redact};

/// Shortest secret accepted, in characters: a shorter one can be guessed.
pub(crate) const SECRET_LENGTH_MIN: usize = 8;

/// A text that must not be shown.
#[derive(Clone, PartialEq, Eq, Deserialize, derive_more::Debug)]
#[serde(try_from = "String")]
#[debug("Secret(..)")]
pub struct Secret(String);

/// The reason why a secret is invalid. The message never contains the secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SecretError {
    #[error("a secret of {got} characters is too short, expected at least {min}", min = SECRET_LENGTH_MIN)]
    Short { got: usize },
    #[error("a secret holds a character at offset {offset} that an HTTP header cannot carry")]
    Character { offset: usize },
}

/// A file of secrets cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error("cannot read the secrets in {}", redact::path(path))]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("line {line} of '{path}': {reason}")]
    Line {
        path: PathBuf,
        line: usize,
        reason: SecretError,
    },
    #[error("'{path}' holds no secret")]
    Empty { path: PathBuf },
}

impl Secret {
    /// Returns the text. Use it only to send or compare the secret.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Reads a file with one secret a line. Empty lines and lines that start with `#` are skipped.
    #[allow(
        clippy::disallowed_methods,
        reason = "secrets are not on the node's disk"
    )]
    pub fn read_file(path: &Path) -> Result<Vec<Self>, SecretFileError> {
        let content = std::fs::read(path).map_err(|source| SecretFileError::Read {
            path: path.to_owned(),
            source,
        })?;
        Self::read(path, &credential_text(&content))
    }

    /// Parses the text of a secrets file, with one secret a line. Errors name `path`.
    pub(crate) fn read(path: &Path, text: &str) -> Result<Vec<Self>, SecretFileError> {
        let secrets = text
            .lines()
            .enumerate()
            .map(|(index, line)| (index + 1, line.trim()))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .map(|(line, text)| {
                text.parse().map_err(|reason| SecretFileError::Line {
                    path: path.to_owned(),
                    line,
                    reason,
                })
            })
            .collect::<Result<Vec<_>, _>>()?;
        if secrets.is_empty() {
            return Err(SecretFileError::Empty {
                path: path.to_owned(),
            });
        }
        Ok(secrets)
    }
}

impl FromStr for Secret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let got = text.chars().count();
        if got < SECRET_LENGTH_MIN {
            return Err(SecretError::Short { got });
        }
        match text.bytes().position(|byte| !byte.is_ascii_graphic()) {
            Some(offset) => Err(SecretError::Character { offset }),
            None => Ok(Self(text.to_owned())),
        }
    }
}

tidemark_protocol::string_conversions!(Secret);

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(content: &str) -> Result<Vec<Secret>, SecretFileError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        std::fs::write(&path, content).unwrap();
        Secret::read_file(&path)
    }

    #[test]
    fn file_holds_one_secret_a_line() {
        let secrets = read("# for the shop\nshop-token-1\n\n  other-token  \n").unwrap();
        let texts: Vec<_> = secrets.iter().map(Secret::reveal).collect();
        assert_eq!(texts, ["shop-token-1", "other-token"]);
    }

    #[test]
    fn bad_secret_is_named_by_its_line_and_not_shown() {
        let error = read("good-enough\nshort\n").unwrap_err().to_string();
        assert!(error.starts_with("line 2 of "), "{error}");
        assert!(!error.contains("'short'"), "{error}");
        let error = tidemark_protocol::with_causes(&read("with a space\n").unwrap_err());
        assert_eq!(error.matches("HTTP header").count(), 1, "{error}");
        assert!(matches!(
            read("# nothing\n"),
            Err(SecretFileError::Empty { .. })
        ));
        let error = "two words".parse::<Secret>().unwrap_err();
        assert_eq!(error, SecretError::Character { offset: 3 });
    }

    #[test]
    fn debug_hides_the_text() {
        let secret: Secret = "correct-horse".parse().unwrap();
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }
}
