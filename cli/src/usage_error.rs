//! Reports a command line that cannot be parsed. clap quotes the word that it refuses, which may be a secret.

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use tidemark_host::redact::{self, HIDDEN};

use crate::terminal::note;

/// A word that follows a flag with one of these in its name may be a part of a secret.
const SECRET_FLAGS: [&str; 4] = ["key", "secret", "tls", "token"];
/// A stray word of this length may be a secret wherever it stands.
const SECRET_LENGTH_MIN: usize = 32;
/// The parts of an error that may quote the command line.
const QUOTING: [ContextKind; 3] = [
    ContextKind::InvalidArg,
    ContextKind::InvalidSubcommand,
    ContextKind::InvalidValue,
];

/// Prints the error or the help, and ends the program.
pub(crate) fn exit(mut error: Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    let (whole, secret) = (error.to_string(), quoted_secret(&error));
    let mut hidden = Vec::new();
    for kind in QUOTING {
        let Some(ContextValue::String(quoted)) = error.get(kind).cloned() else {
            continue;
        };
        let shown = if secret == Some(kind) || is_cut_from_secret(&quoted) {
            // A flag and its value may have come as one argument.
            match quoted.split_once(' ').filter(|(flag, _)| is_flag(flag)) {
                Some((flag, _)) => format!("{flag} {HIDDEN}"),
                None => HIDDEN.to_owned(),
            }
        } else {
            redact::words(&redact::secrets(&quoted))
        };
        if shown != quoted {
            error.insert(kind, ContextValue::String(shown.clone()));
            // The tip repeats the word.
            error.remove(ContextKind::Suggested);
            hidden.push((format!("'{quoted}'"), format!("'{shown}'")));
        }
    }
    // The parser of a value may quote it too.
    let text = hidden
        .iter()
        .fold(error.to_string(), |text, (quoted, shown)| {
            text.replace(quoted, shown)
        });
    if redact::secrets(&text) == whole {
        error.exit();
    }
    note!("{}", text.trim_end());
    std::process::exit(error.exit_code())
}

/// Whether a text is an item of a list that was split within a secret, such as at a comma in the password of a URL.
fn is_cut_from_secret(item: &str) -> bool {
    let variables = std::env::vars_os().map(|(_, value)| value);
    std::env::args_os().chain(variables).any(|list| {
        let list = list.to_string_lossy();
        list.contains(',') && list.contains(item) && !redact::secrets(&list).contains(item)
    })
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
        let name = argument.split(['=', ' ']).next().unwrap_or_default();
        is_flag(name) && SECRET_FLAGS.iter().any(|it| name.contains(it))
    });
    let is_long = word.len() >= SECRET_LENGTH_MIN && !word.contains(' ');
    (!is_flag(&word) && (has_secret_flag || is_long)).then_some(stray)
}

fn is_flag(word: &str) -> bool {
    let is_of_name = |it: u8| it.is_ascii_lowercase() || it == b'-' || it == b'_';
    word.starts_with('-') && word.bytes().all(is_of_name)
}
