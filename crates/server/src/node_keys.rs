//! Gets a node's keys from a file or from a command.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use tidemark_encryption::NodeKeys;

use crate::config::Config;

/// The timeout of the command that prints the keys.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit on the bytes read from the key command's output.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;

/// Returns the keys that a configuration names, if it names any. Blocks.
pub(crate) fn of(config: &Config) -> anyhow::Result<Option<NodeKeys>> {
    match (&config.data_key_file, &config.data_key_command) {
        (Some(path), _) => check_key_outside_data_dir(path, &config.data)
            .and_then(|()| read_key_file(path))
            .context("data-key-file")
            .map(Some),
        (None, Some(line)) => run(line, COMMAND_TIMEOUT)
            .context("data-key-command")
            .map(Some),
        (None, None) => Ok(None),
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
        "'{}' lies in the data directory, where it protects nothing: move it to another disk",
        key.display()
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
    let read = std::fs::read(path).map_err(anyhow::Error::from);
    let keys = read.and_then(|content| parse(&content));
    keys.with_context(|| format!("read the keys in '{}'", path.display()))
}

pub(crate) fn parse(content: &[u8]) -> anyhow::Result<NodeKeys> {
    NodeKeys::parse(&tidemark_host::credential_text(content)).map_err(anyhow::Error::msg)
}

/// Runs a shell command, and parses the keys that it prints. Its standard error goes to the node's.
fn run(line: &str, wait: Duration) -> anyhow::Result<NodeKeys> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().context("run it")?;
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
    fn command_gives_keys_only_if_it_ends_well_and_in_time() {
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
