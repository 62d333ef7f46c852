//! Runs other programs. Neither they nor their children outlive the test or their deadline.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// How often to check whether a process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A process group: a process and its descendants.
#[derive(Debug)]
pub struct Group(Child);

/// The exit status and output of a program.
#[derive(Debug)]
pub struct Ran {
    /// `None` if the program timed out and was killed.
    status: Option<ExitStatus>,
    pub out: String,
    pub err: String,
}

impl Group {
    pub fn start(command: &mut Command) -> io::Result<Self> {
        let process = command.stdin(Stdio::null()).process_group(0).spawn();
        process.map(Self)
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("look at a process")
    }

    async fn end(&mut self) -> ExitStatus {
        let mut polls = tokio::time::interval(POLL_INTERVAL);
        loop {
            polls.tick().await;
            if let Some(status) = self.ended() {
                return status;
            }
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Do not signal an exited process: its id may have been reused.
        if self.ended().is_some() {
            return;
        }
        // The standard library kills one process only, and wrangler and npm are several.
        let group = format!("kill -s KILL -- -{}", self.0.id());
        let _ = Command::new("sh").arg("-c").arg(group).status();
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Ran {
    pub fn success(&self) -> bool {
        self.status.is_some_and(|status| status.success())
    }

    /// The exit code. `None` if the program timed out, or was ended by a signal.
    pub fn code(&self) -> Option<i32> {
        self.status?.code()
    }
}

/// Runs a program to completion, or kills it after `longest`.
pub async fn run(command: &mut Command, longest: Duration) -> io::Result<Ran> {
    // Use files, because an unread pipe would block the program.
    let (out, err) = (tempfile::tempfile()?, tempfile::tempfile()?);
    command.stdout(out.try_clone()?).stderr(err.try_clone()?);
    let mut group = Group::start(command)?;
    let status = tokio::time::timeout(longest, group.end()).await.ok();
    drop(group);
    Ok(Ran {
        status,
        out: text(out)?,
        err: text(err)?,
    })
}

fn text(mut printed: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    printed.rewind()?;
    printed.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
