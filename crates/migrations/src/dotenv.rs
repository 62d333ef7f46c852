//! Finds `CLOUDFLARE_ENV` in the `.env` files that wrangler reads.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

pub const VARIABLE: &str = "CLOUDFLARE_ENV";
/// The default `.env` files. wrangler reads them from the current directory.
const FILES: [&str; 2] = [".env", ".env.local"];

/// Returns `CLOUDFLARE_ENV` and the last file that sets it. Searches `files`, or the default ones if that is empty.
pub fn environment(files: &[PathBuf]) -> anyhow::Result<Option<(String, &Path)>> {
    let usual = FILES.iter().map(Path::new).filter(|_| files.is_empty());
    for path in usual.chain(files.iter().map(PathBuf::as_path)).rev() {
        let bytes = match std::fs::read(path) {
            // Ignore a directory too: Python's virtual environments are often called `.env`.
            Err(error)
                if files.is_empty()
                    && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) =>
            {
                continue;
            }
            read => read.with_context(|| format!("read '{}', or give --env", path.display()))?,
        };
        if let Some(name) = value(&encoding_rs::UTF_8.decode(&bytes).0) {
            ensure!(
                !name.contains('$'),
                "'{}' sets {VARIABLE} from another variable, {name}: name the environment with --env",
                path.display()
            );
            return Ok((!name.is_empty()).then(|| (name.to_owned(), path)));
        }
    }
    Ok(None)
}

/// Returns the last value that a `.env` file's text gives to `CLOUDFLARE_ENV`.
fn value(mut text: &str) -> Option<&str> {
    let line_end = |text: &str| text.find(['\r', '\n']).unwrap_or(text.len());
    let mut found = None;
    while !text.is_empty() {
        text = text.trim_start();
        let line = &text[..line_end(text)];
        if let Some(sign) = line.find(['=', ':']).filter(|_| !line.starts_with('#')) {
            text = text[sign + 1..].trim_start_matches([' ', '\t']);
            // A value in quotes may span lines.
            let quote = text.chars().next().filter(|it| "'\"`".contains(*it));
            let value = match quote.and_then(|quote| text[1..].split_once(quote)) {
                Some((value, rest)) => {
                    text = rest;
                    value
                }
                None => text[..line_end(text)].split('#').next()?.trim(),
            };
            let key: Vec<&str> = line[..sign].split_whitespace().collect();
            if matches!(key[..], [VARIABLE] | ["export", VARIABLE]) {
                found = Some(value);
            }
        }
        text = &text[line_end(text)..];
    }
    found
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_variable_is_found_in_each_spelling() {
        for text in [
            "CLOUDFLARE_ENV=test",
            "A=it's\r\n export CLOUDFLARE_ENV = 'test' # Not 'live'.\r\n",
            "CLOUDFLARE_ENV=live\rCLOUDFLARE_ENV: test # A comment.",
            "CLOUDFLARE_ENV=\"test\"\n# CLOUDFLARE_ENV=live\nMY_CLOUDFLARE_ENV=live",
            "CLOUDFLARE_ENV=test\nKEY=\"a\nCLOUDFLARE_ENV=live\n\"",
        ] {
            assert_eq!(value(text), Some("test"), "{text:?}");
        }
    }

    #[test]
    fn any_lines_may_come_before_it() {
        let pieces = ["A", "=", ":", "#", "''", "\r", "\n", " ", "é", "export"];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..3000 {
            let before = String::from_iter((0..8).map(|_| random.choice(pieces).unwrap()));
            let text = format!("{before}\n{VARIABLE}=test");
            assert_eq!(value(&text), Some("test"), "{text:?}");
        }
    }
}
