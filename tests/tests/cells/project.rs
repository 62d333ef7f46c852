//! Runs commands in a folder that has migrations.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use serde_json::Value;
use tidemark_tests::Node;

use crate::node_program;

/// A folder with migrations, and the node that commands connect to.
pub(crate) struct Project {
    folder: tempfile::TempDir,
    url: String,
}

/// What a command printed.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) has_succeeded: bool,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Project {
    pub(crate) fn new(node: &Node) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("migrations")).unwrap();
        Self {
            folder,
            url: node.url(),
        }
    }

    pub(crate) fn add(&self, name: &str, sql: &str) {
        std::fs::write(
            self.folder.path().join(Path::new("migrations")).join(name),
            sql,
        )
        .unwrap();
    }

    /// The words of `line` are separated by spaces. `more` may have spaces in them.
    pub(crate) fn command(&self, line: &str, more: &[&str]) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(node_program());
        command
            .args(line.split(' '))
            .args(more)
            .args(["--url", &self.url]);
        command.current_dir(self.folder.path()).kill_on_drop(true);
        command
    }

    pub(crate) async fn run(&self, line: &str, more: &[&str]) -> Ran {
        let output = self.command(line, more).output().await.unwrap();
        Ran {
            has_succeeded: output.status.success(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub(crate) async fn ok(&self, line: &str, more: &[&str]) -> Ran {
        let ran = self.run(line, more).await;
        assert!(ran.has_succeeded, "{line}: {ran:?}");
        ran
    }

    pub(crate) async fn fails(&self, line: &str, more: &[&str]) -> Ran {
        let ran = self.run(line, more).await;
        assert!(!ran.has_succeeded, "{line}: {ran:?}");
        ran
    }
}

impl Ran {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap()
    }
}
