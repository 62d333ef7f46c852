//! Reports a command line that cannot be parsed. clap quotes the word that it refuses, which may be a secret.

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use tidemark_host::redact::{self, HIDDEN};

use crate::terminal::note;

/// A word that follows a flag with one of these in its name may be a part of a secret.
const SECRET_FLAGS: [&str; 4] = ["key", "secret", "tls", "token"];
/// A stray word of this length may be a secret wherever it stands.
const SECRET_LENGTH_MIN: usize = 32;

/// Prints the error or the help, and ends the program.
pub(crate) fn exit(mut error: Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    if let Some(quoted) = quoted_secret(&error) {
        error.insert(quoted, ContextValue::String(HIDDEN.to_owned()));
        // The tip repeats the word.
        error.remove(ContextKind::Suggested);
    }
    let text = error.to_string();
    if redact::secrets(&text) == text {
        error.exit();
    }
    note!("{}", text.trim_end());
    std::process::exit(error.exit_code())
}

/// Returns the part of the error that may quote a secret.
fn quoted_secret(error: &Error) -> Option<ContextKind> {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let stray = if error.kind() == ErrorKind::UnknownArgument {
        ContextKind::InvalidArg
    } else if error.kind() == ErrorKind::InvalidSubcommand {
        ContextKind::InvalidSubcommand
    } else {
        let flag = text(ContextKind::InvalidArg);
        let takes_secret = flag.ends_with("<TOKEN>") || flag.ends_with("<SECRET>");
        let has_value = !text(ContextKind::InvalidValue).is_empty();
        return (takes_secret && has_value).then_some(ContextKind::InvalidValue);
    };
    let word = text(stray);
    let has_secret_flag = std::env::args_os().any(|argument| {
        let argument = argument.to_string_lossy();
        let name = argument.split('=').next().unwrap_or_default();
        is_flag(name) && SECRET_FLAGS.iter().any(|it| name.contains(it))
    });
    let is_long = word.len() >= SECRET_LENGTH_MIN && !word.contains(' ');
    (!is_flag(&word) && (has_secret_flag || is_long)).then_some(stray)
}

fn is_flag(word: &str) -> bool {
    let is_of_name = |it: u8| it.is_ascii_lowercase() || it == b'-' || it == b'_';
    word.starts_with('-') && word.bytes().all(is_of_name)
}
