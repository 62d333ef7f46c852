//! Gets a node's keys from a file or from a command.

use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tidemark_encryption::NodeKeys;
use tidemark_host::redact;

use crate::config::Config;

/// The timeout of the command that prints the keys.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit on the bytes read from the key command's output.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
/// A word with this many hexadecimal digits in a row is a key or a part of one, and no program.
const KEY_DIGITS_MIN: usize = 16;
const SHELL: &str = "/bin/sh";
/// Outside single quotes, a command with one of these needs a shell.
const SHELL_SIGNS: [char; 7] = ['|', '&', ';', '<', '>', '$', '`'];

/// Returns the keys that a configuration names, if it names any. Blocks.
pub(crate) fn of(config: &Config) -> anyhow::Result<Option<NodeKeys>> {
    if config.data_key_command.is_some() || config.backup_key.is_some() {
        forbid_core_dumps()?;
    }
    match (&config.data_key_file, &config.data_key_command) {
        (Some(path), _) => check_key_outside_data_dir(path, &config.data)
            .and_then(|()| read_key_file(path))
            .context("data-key-file")
            .map(Some),
        (None, Some(line)) => command_of(line, Path::new(SHELL))
            .and_then(|command| run(command, COMMAND_TIMEOUT))
            .context("data-key-command")
            .map(Some),
        (None, None) => Ok(None),
    }
}

/// A core dump would put the keys and the decrypted rows on a disk.
fn forbid_core_dumps() -> anyhow::Result<()> {
    tidemark_host::os::forbid_core_dumps().context("turn core dumps off")
}

/// Warns of each file with a private key that every user of the machine may read.
#[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
pub(crate) fn warn_if_public(config: &Config) {
    for (setting, path) in [
        ("data-key-file", &config.data_key_file),
        ("backup-key", &config.backup_key),
        ("token-signing-key", &config.token_signing_key),
        ("tls-key", &config.tls_key),
    ] {
        if let Some(path) = path
            && std::fs::metadata(path)
                .is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o004 != 0)
        {
            let path = path.display();
            tracing::warn!("other users may read the file of {setting}: run `chmod o= '{path}'`");
        }
    }
}

/// Fails if a key lies in the data directory. There it protects nothing, and the node might encrypt or remove it.
#[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
fn check_key_outside_data_dir(key: &Path, data: &Path) -> anyhow::Result<()> {
    // Symlinks may lead into or out of the data directory, so check the real path of the key and of each parent folder.
    let named = std::path::absolute(key).context("find the current directory")?;
    let folders = named.ancestors().take_while(|it| !it.ends_with(".."));
    let places = Vec::from_iter(folders.filter_map(|it| it.canonicalize().ok()));
    let inside = data
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    let own = inside.filter(|it| it.is_dir()).chain([data.to_owned()]);
    let mut own = own.filter_map(|it| it.canonicalize().ok());
    ensure!(
        !own.any(|own| places.iter().any(|it| it.starts_with(&own))),
        "{} lies in the data directory, where it protects nothing: move it to another disk",
        redact::path(key)
    );
    Ok(())
}

/// Reads a file of keys.
#[allow(clippy::disallowed_methods, reason = "keys are not on the node's disk")]
pub fn read_key_file(path: &Path) -> anyhow::Result<NodeKeys> {
    ensure!(
        path.exists() || parse(path.as_os_str().as_encoded_bytes()).is_err(),
        "a key is given where the name of its file belongs"
    );
    forbid_core_dumps()?;
    let read = std::fs::read(path).map_err(anyhow::Error::from);
    let keys = read.and_then(|content| parse(&content));
    keys.with_context(|| format!("read the keys in {}", redact::path(path)))
}

pub(crate) fn parse(content: &[u8]) -> anyhow::Result<NodeKeys> {
    NodeKeys::parse(&tidemark_host::credential_text(content)).map_err(anyhow::Error::msg)
}

/// Gives a command line to the shell. Where there is none, as in our images, a program and its arguments run without it.
#[allow(
    clippy::disallowed_methods,
    reason = "the shell is not on the node's disk"
)]
fn command_of(line: &str, shell: &Path) -> anyhow::Result<Command> {
    // The shell would print a key as a command that it does not find.
    let has_key = |word: &str| {
        let mut digits = word.split(|it: char| !it.is_ascii_hexdigit());
        !word.contains(['/', '=']) && digits.any(|it| it.len() >= KEY_DIGITS_MIN)
    };
    ensure!(
        !line.split_whitespace().next().is_some_and(has_key),
        "a key is given where a command that prints it belongs"
    );
    if shell.exists() {
        let mut command = Command::new(shell);
        command.args(["-c", line]);
        return Ok(command);
    }
    let needs_shell = line
        .split('\'')
        .step_by(2)
        .any(|it| it.contains(SHELL_SIGNS));
    let words = shlex::split(line).filter(|_| !needs_shell);
    let Some((program, arguments)) = words.as_deref().and_then(<[_]>::split_first) else {
        bail!(
            "there is no shell at {}, so it must be one program with its arguments, without pipes or variables. Or have another \
             program write the key to a file in memory, and set data-key-file",
            shell.display()
        );
    };
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(command)
}

/// Runs a command, and parses the keys that it prints. Its standard error goes to the node's.
fn run(mut command: Command, wait: Duration) -> anyhow::Result<NodeKeys> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let program = command.get_program().display();
    let mut child = child.with_context(|| {
        format!("start the program '{program}', which must be installed where the node runs")
    })?;
    let (process, (sender, receiver)) = (rustix::process::Pid::from_child(&child), mpsc::channel());
    std::thread::spawn(move || {
        let (pipe, mut output) = (child.stdout.take().expect("it is piped"), Vec::new());
        let read = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut output);
        // The receiver is gone after the timeout.
        let _ = sender.send(read.and(child.wait()).map(|status| (status, output)));
    });
    let ended = receiver.recv_timeout(wait).map_err(|_| {
        let _ = rustix::process::kill_process(process, rustix::process::Signal::KILL);
        anyhow!("it did not end within {wait:?}")
    });
    let (status, output) = ended?.context("wait for it")?;
    ensure!(status.success(), "it ended with {status}");
    parse(&output).context("read the keys in its output")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_in_the_data_directory_is_refused_however_it_is_named() {
        let folder = tidemark_host::TempDir::new().expect("a folder");
        let home = folder.path();
        home.join("data/spool").create_dir_all().expect("folders");
        home.join("disk").create_dir().expect("a folder");
        for file in ["data/spool/1.sql", "data/.key", "data.key", "disk/key"] {
            home.join(file).write("7").expect("a file");
        }
        for (link, target) in [
            ("inward", "data/spool/1.sql"),
            ("data/outward", "data.key"),
            ("data/archive", "disk"),
        ] {
            std::os::unix::fs::symlink(home.join(target), home.join(link)).expect("a link");
        }
        for (key, is_apart) in [
            ("data/spool/1.sql", false),
            ("data/.key", false),
            ("inward", false),
            ("disk/key", false),
            ("data/outward", false),
            ("data.key", true),
            ("data/../data.key", true),
        ] {
            let checked = check_key_outside_data_dir(&home.join(key), &home.join("data"));
            assert_eq!(checked.is_ok(), is_apart, "{key}");
        }
    }

    #[test]
    fn without_a_shell_a_plain_command_runs_and_any_other_is_explained() {
        let run = |line: &str| run(command_of(line, Path::new("/no/shell"))?, COMMAND_TIMEOUT);
        let key = "7".repeat(64);
        let keys = run(&format!("printf '# $a|b\\n%s' \"{key}\"")).expect("a key");
        assert_eq!(keys, parse(key.as_bytes()).expect("a key"));
        for (line, cause) in [
            ("cat key | base64 -d", "there is no shell"),
            ("echo $KEY", "there is no shell"),
            ("no-such-vault get key", "program 'no-such-vault'"),
        ] {
            let error = format!("{:#}", run(line).expect_err("no key"));
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn command_gives_keys_only_if_it_ends_well_and_in_time() {
        let run = |line: &str, wait| run(command_of(line, Path::new(SHELL))?, wait);
        let key = "7".repeat(64);
        let keys = run(&format!("echo {key}"), COMMAND_TIMEOUT).expect("a key");
        let expected = parse(key.as_bytes()).expect("a key");
        assert_eq!(keys.fingerprint(), expected.fingerprint());
        for (line, wait, cause) in [
            (format!("echo {key}; exit 3"), COMMAND_TIMEOUT, "status: 3"),
            ("echo denied".to_owned(), COMMAND_TIMEOUT, "line 1 has 6"),
            ("exec sleep 600".to_owned(), Duration::ZERO, "did not end"),
        ] {
            let error = format!("{:#}", run(&line, wait).expect_err("no key"));
            assert!(error.contains(cause), "{error}");
        }
    }
}
