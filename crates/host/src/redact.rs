//! Keeps secrets out of messages.
//!
//! The errors of parsers quote their input, and people give a secret where the name of its file belongs. So a reader of secrets
//! never passes on a parser's error or an unread path, but describes them with these functions. [`secrets`] is applied to all
//! log lines and errors, for the secrets that can be recognized anywhere.

use std::path::Path;

/// Stands for a secret in a message.
pub const HIDDEN: &str = "***";

/// A name with one of these extensions is a file's, and no secret.
const EXTENSIONS: [&str; 8] = ["cer", "conf", "crt", "json", "key", "pem", "toml", "txt"];
/// A parameter of a URL is a secret if its name contains one of these.
const SECRET_NAMES: [&str; 6] = ["credential", "key", "pass", "secret", "sig", "token"];
/// A shorter word is not taken for a random one.
const RANDOM_LENGTH_MIN: usize = 12;
/// A name changes less often between letters and digits, or from small letters to capitals.
const RANDOM_CHANGES_MIN: usize = 4;
/// A name has no more letters and digits in a row.
const NAME_PART_LENGTH_MAX: usize = 24;

/// Returns the path of a file of secrets in quotes, or a description if it may be the secret itself.
pub fn path(path: &Path) -> String {
    match path.symlink_metadata().is_ok() || looks_like_path(path) {
        true => format!("'{}'", path.display()),
        false => "a file whose name is not shown, because it may be the secret itself".to_owned(),
    }
}

fn looks_like_path(path: &Path) -> bool {
    let text = path.to_string_lossy();
    if text.contains("-----") || text.contains(['\n', '{', '"']) {
        return false;
    }
    // A secret that was given for a folder is followed by the name of a file.
    let folder = path.parent().unwrap_or(path);
    let existing = folder.ancestors().find(|it| it.is_dir());
    let missing = existing.and_then(|it| folder.strip_prefix(it).ok());
    if looks_random(&missing.unwrap_or(folder).to_string_lossy()) {
        return false;
    }
    let extension = path.extension().and_then(|it| it.to_str());
    // Base64 has slashes too, but it has capitals, and begins with no folder that exists.
    let mut folders = path.ancestors().filter(|it| it.parent().is_some());
    let has_folder = !text.contains(char::is_uppercase) || folders.any(Path::is_dir);
    extension.is_some_and(|it| EXTENSIONS.contains(&it)) || (text.contains('/') && has_folder)
}

/// Says why a text that a parser of PEM has refused is no PEM.
pub fn pem_error(text: &str) -> &'static str {
    let count = |marker| text.matches(marker).count();
    let has_more = |line: &str| line.contains("-----END") || line.contains("\\n");
    let mut first_lines = text.lines().filter(|line| line.contains("-----BEGIN"));
    if count("-----BEGIN") == 0 {
        "it has no line -----BEGIN …-----"
    } else if first_lines.any(has_more) {
        "its line ends are lost, or are written as \\n: write the file with its lines as they were, and put a shell's variable in \
         double quotes"
    } else if count("-----END") < count("-----BEGIN") {
        "it is cut off before its line -----END …-----: copy it again"
    } else {
        "its PEM is damaged: copy it again, without quotes or other additions"
    }
}

/// Describes the error of a parser of TOML at the byte `offset` of `text`. It names the place, and quotes no value.
pub fn toml_error(text: &str, offset: Option<usize>, message: &str) -> String {
    let message = serde_error(message);
    let Some((before, after)) = offset.and_then(|offset| text.split_at_checked(offset)) else {
        return message;
    };
    let start = before.rsplit('\n').next().unwrap_or_default();
    let (line, column) = (before.split('\n').count(), start.chars().count() + 1);
    let is_name = |name: &&str| {
        let mut bytes = name.bytes();
        !name.is_empty() && bytes.all(|it| it.is_ascii_lowercase() || it == b'-' || it == b'_')
    };
    // A secret in base64 may end with `=`, but has no value after it.
    let has_value = !after.starts_with(['=', '\r', '\n']) && !after.is_empty();
    let name = start.split_once('=').map(|(name, _)| name.trim());
    match name.filter(is_name).filter(|_| has_value) {
        Some(name) => format!("line {line}, column {column}, the value of {name}: {message}"),
        None => format!("line {line}, column {column}: {message}"),
    }
}

/// Removes the value from an error such as `invalid type: string "…", expected a list`.
pub fn serde_error(message: &str) -> String {
    let is_quoting = message.starts_with("invalid type") || message.starts_with("invalid value");
    match message.rsplit_once(", expected ").filter(|_| is_quoting) {
        Some((found, expected)) => {
            let kind = found.split(['`', '"']).next().unwrap_or_default();
            format!("{}, expected {expected}", kind.trim_end())
        }
        None => words(message),
    }
}

/// Hides the words that look random in a text that was refused, and keeps names, even misspelt ones. It hides identifiers too, so
/// it is not for other texts.
pub fn words(text: &str) -> String {
    let is_of_word = |it: char| it.is_ascii_alphanumeric() || "+/-_".contains(it);
    rewrite_words(text, is_of_word, |word| {
        looks_random(word).then(|| HIDDEN.to_owned())
    })
}

fn looks_random(word: &str) -> bool {
    let is_change = |(a, b): &(u8, u8)| {
        (a.is_ascii_lowercase() && b.is_ascii_uppercase())
            || (a.is_ascii_digit() && b.is_ascii_alphabetic())
            || (a.is_ascii_alphabetic() && b.is_ascii_digit())
    };
    let changes = word.bytes().zip(word.bytes().skip(1)).filter(is_change);
    let mut parts = word.split(['/', '-', '_']);
    (word.len() >= RANDOM_LENGTH_MIN && changes.count() >= RANDOM_CHANGES_MIN)
        || parts.any(|part| part.len() > NAME_PART_LENGTH_MAX)
}

/// Replaces the private keys in a text, the passwords of its URLs, and its secret parameters, variables and flags by [`HIDDEN`].
pub fn secrets(text: &str) -> String {
    let text = bare_logins(&logins(&private_keys(text)));
    flags(&parameters(&text))
}

fn private_keys(text: &str) -> String {
    let is_body = |it: char| it.is_ascii_alphanumeric() || "+/=\\ \t\r\n".contains(it);
    rewrite_after("-----BEGIN ", text, |part| {
        let (label, body) = part.split_once("-----")?;
        let rest = body.trim_start_matches(is_body);
        let is_key = label.ends_with("PRIVATE KEY") && rest.len() < body.len();
        is_key.then(|| format!("{label}-----{HIDDEN}{rest}"))
    })
}

fn logins(text: &str) -> String {
    rewrite_after("://", text, |part| {
        let url = part.split(ends_url).next()?;
        let authority = url.split(['/', '?']).next()?;
        // A password may have a slash, as the keys of AWS do. Then what follows the colon is no port.
        let is_password = |(_, it): (&str, &str)| !it.ends_with(']') && it.parse::<u16>().is_err();
        let has_login =
            authority.contains('@') || authority.rsplit_once(':').is_some_and(is_password);
        let host = url.rfind('@').filter(|_| has_login)?;
        Some(format!("{HIDDEN}{}", &part[host..]))
    })
}

/// Hides a login in an address whose `://` is missing or misspelt.
fn bare_logins(text: &str) -> String {
    let hide = |word: &str| {
        let (start, rest) = word.split_once(':').filter(|_| !word.contains("://"))?;
        let (login, host) = rest.rsplit_once('@')?;
        let is_login = (login.starts_with('/') && login.contains(':')) || looks_random(login);
        is_login.then(|| format!("{start}:{HIDDEN}@{host}"))
    };
    rewrite_words(text, |it| !ends_url(it), hide)
}

/// Hides the random value of a flag such as `--token`, where arguments have run into one.
fn flags(text: &str) -> String {
    rewrite_after("--", text, |part| {
        let (flag, rest) = part.split_at(part.find([' ', '='])? + 1);
        let name = flag.trim_end_matches([' ', '=']);
        let value = rest.split(ends_url).next()?;
        let takes_secret = SECRET_NAMES.iter().any(|it| name.ends_with(it));
        let is_path = value.starts_with('/') || value.contains('.');
        let is_secret = takes_secret && !is_path && looks_random(value);
        is_secret.then(|| format!("{flag}{HIDDEN}{}", &rest[value.len()..]))
    })
}

fn parameters(text: &str) -> String {
    // The client of an object store escapes these signs in the URLs that its errors name.
    let signs = [
        "?", "&", ";", "#", ",", " ", "\n", "\t", "%3F", "%26", "%3B", "%23", "%2C", "%20",
    ];
    signs.into_iter().fold(text.to_owned(), |text, sign| {
        rewrite_after(sign, &text, |part| {
            let is_of_name = |it: char| it.is_ascii_alphanumeric() || it == '-' || it == '_';
            let (name, rest) = part.split_at(part.find(|it| !is_of_name(it))?);
            let value = rest.strip_prefix('=').or(rest.strip_prefix("%3D"))?;
            let end = value.find(|it| ends_url(it) || it == '&');
            let (lower, rest) = (name.to_lowercase(), &value[end.unwrap_or(value.len())..]);
            // After white space, a name in capitals is a variable's. Other names are those of the fields of a log line.
            let is_variable = !name.contains(char::is_lowercase) && !value.starts_with('$');
            let is_setting = !sign.trim().is_empty() || is_variable;
            let is_secret = is_setting && SECRET_NAMES.iter().any(|it| lower.contains(it));
            is_secret.then(|| format!("{name}={HIDDEN}{rest}"))
        })
    })
}

/// Splits a text at `mark`, and replaces each later part for which `rewrite` returns another.
fn rewrite_after(mark: &str, text: &str, rewrite: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = text.split(mark);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        result.extend([mark, rewrite(part).as_deref().unwrap_or(part)]);
    }
    result
}

/// Replaces each run of the characters of a word for which `rewrite` returns another.
fn rewrite_words(
    text: &str,
    is_of_word: impl Fn(char) -> bool,
    rewrite: impl Fn(&str) -> Option<String>,
) -> String {
    let mut result = String::with_capacity(text.len());
    for part in text.split_inclusive(|it| !is_of_word(it)) {
        let word = part.trim_end_matches(|it| !is_of_word(it));
        result.extend([
            rewrite(word).as_deref().unwrap_or(word),
            &part[word.len()..],
        ]);
    }
    result
}

/// Whether a character ends a URL within a message. A backslash does, so that a line of JSON stays valid.
fn ends_url(character: char) -> bool {
    character.is_whitespace() || character.is_control() || "'\"`\\".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_rest_stays() {
        for (text, shown) in [
            ("get 'https://me:pw@a/b' now", "get 'https://***@a/b' now"),
            ("s3://ID:a/b+c@bucket/x", "s3://***@bucket/x"),
            ("https://token@a, http://b", "https://***@a, http://b"),
            (
                "x?region=a&secretKey=b/c&d=e",
                "x?region=a&secretKey=***&d=e",
            ),
            ("'s3:/ID:a/b@bucket/x'", "'s3:***@bucket/x'"),
            ("ID:Zq7xKp3Wv9Lm@bucket", "ID:***@bucket"),
            ("s3://b/x;secret=a b", "s3://b/x;secret=*** b"),
            ("s3://b/x A_KEY=a token=b", "s3://b/x A_KEY=*** token=b"),
            ("s3://b/x\nA_KEY=a b", "s3://b/x\nA_KEY=*** b"),
            ("'s3://b/x --key Zq7xKp3Wv9Lm'", "'s3://b/x --key ***'"),
            ("x%3Fa%3Db%26Token%3Dc d", "x%3Fa%3Db%26Token=*** d"),
            (
                "'-----BEGIN EC PRIVATE KEY-----\\nAb+/\n=-----END' is",
                "'-----BEGIN EC PRIVATE KEY-----***-----END' is",
            ),
        ] {
            assert_eq!(secrets(text), shown);
            assert_eq!(secrets(shown), shown);
        }
        for text in [
            "http://a:80/b@c and me@a",
            "http://[::1]/b@c",
            "file:///a@b?c=d",
            "export A_TOKEN=$(cat a), or give --token or --key /Zq7xKp3Wv9Lm",
            "no key in PEM (-----BEGIN …-----)? a & key",
        ] {
            assert_eq!(secrets(text), text);
        }
    }

    #[test]
    fn missing_file_is_named_unless_its_name_may_be_a_secret() {
        for name in [
            "/no/such/tokens",
            "Backup.key",
            "./Tokens",
            "/tmp/No/Such",
            "src",
        ] {
            assert_eq!(path(name.as_ref()), format!("'{name}'"));
        }
        for name in [
            "correct-horse",
            "/Ab+c/dE=",
            "eyJ.eyJ.c2ln",
            "Zq7xKp3Wv9Lm/certificate.pem",
            "-----BEGIN a/b",
        ] {
            assert!(path(name.as_ref()).contains("not shown"), "{name}");
        }
    }

    #[test]
    fn random_words_are_hidden_and_names_stay() {
        let names =
            "`tokn`, --s3-endpoint, AWS_SECRET_ACCESS_KEY, forcePathStyle, 2026-12-26T09:46";
        assert_eq!(words(names), names);
        assert_eq!(
            words("`Zq8/Lw3+Xv7Tn2` é 3f2a9c1e-7b44-4d0a"),
            "`***` é ***"
        );
    }

    #[test]
    fn error_in_toml_has_the_place_and_no_value() {
        let message = "invalid type: integer `12345678`, expected a string";
        assert_eq!(
            toml_error("a = 1\ntoken = 12345678", Some(14), message),
            "line 2, column 9, the value of token: invalid type: integer, expected a string"
        );
        assert_eq!(toml_error("abc=\n", Some(4), "no"), "line 1, column 5: no");
    }
}
