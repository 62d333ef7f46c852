//! Runs the commands of the systemd units, on the folders that they are meant for.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use tidemark_tests::program::{self, Group};
use tidemark_tests::{free_ports, wait};

use super::certificates::{between, made};
use crate::node_program;

const TEMPLATE: &str = "systemd/tidemark@.service";

/// Returns a command of a unit, with this folder and its group in the place of the node's.
fn command(unit: &str, key: &str, role: &str, folder: &Path) -> Command {
    let group = folder.metadata().expect("a folder").gid();
    let line = between(unit, &format!("\n{key}="), "\n")
        .replace("$$", "$")
        .replace("%i", role)
        .replace("chgrp tidemark", &format!("chgrp {group}"))
        .replace("/usr/bin/tidemark", node_program())
        .replace("/etc/tidemark", folder.to_str().expect("text"));
    let mut command = Command::new("/bin/sh");
    command
        .arg("-c")
        .arg(format!("exec {}", line.trim_start_matches(['-', '+'])));
    command.env("GRANTED", between(unit, "\"GRANTED=", "\""));
    command.env("TIDEMARK_DATA", folder.with_added_extension("data"));
    command
}

/// A start and a reload must open all files of the folder to the group, except the one that only systemd reads.
fn assert_grants(unit: &str, role: &str, folder: &Path) {
    fs::write(folder.join("environment"), "").expect("write");
    let files = fs::read_dir(folder)
        .expect("a folder")
        .map(|it| it.expect("a file").path());
    let paths = Vec::from_iter(files.chain([folder.to_owned()]));
    let mode = |path: &Path| path.metadata().expect("a file").mode();
    for key in ["ExecStartPre", "ExecReload"] {
        for path in &paths {
            fs::set_permissions(path, Permissions::from_mode(mode(path) & 0o700)).expect("chmod");
        }
        let ran = command(unit, key, role, folder).output().expect("a shell");
        assert!(
            ran.status.success() && ran.stderr.is_empty(),
            "{key} of {unit}: {ran:?}"
        );
        for path in &paths {
            let expected = match path.is_dir() {
                true => 0o050,
                false if path.ends_with("environment") => 0,
                false => 0o040,
            };
            assert_eq!(mode(path) & 0o077, expected, "{key} of {unit}: {path:?}");
        }
    }
}

/// Starts a node by the unit's command, and waits until it can serve.
pub(super) async fn start(role: &str, cluster: &Path, port: u16) -> Group {
    let folder = cluster.join(format!("nodes/127.0.0.1-{port}"));
    assert_grants(TEMPLATE, role, &folder);
    let mut node =
        Group::start(&mut command(TEMPLATE, "ExecStart", role, &folder)).expect("a shell");
    wait::soon("the node is ready", async || {
        assert_eq!(node.ended(), None, "the {role} has ended");
        let mut health = Command::new(node_program());
        health
            .args([
                "health",
                "--url",
                &format!("https://127.0.0.1:{port}"),
                "--tls-ca",
            ])
            .arg(cluster.join("authorities.pem"));
        let ran = program::run(&mut health, wait::SOON)
            .await
            .expect("the program runs");
        ran.success().then_some(())
    })
    .await;
    node
}

#[tokio::test]
async fn template_unit_starts_each_kind_of_folder() {
    for flags in ["", "--backup URL", "--backup URL --encrypt"] {
        let (backup, port) = (tempfile::tempdir().expect("a folder"), free_ports(2));
        let flags = flags.replace("URL", &format!("file://{}", backup.path().display()));
        let (_home, cluster) = made(&format!(
            "--primary ENAM=127.0.0.1:{port} --replica WEUR=127.0.0.1:{} {flags}",
            port + 1
        ));
        let _voter = start("primary", &cluster, port).await;
        let _replica = start("replica", &cluster, port + 1).await;
    }
}

#[test]
fn other_units_grant_a_folder_that_lacks_some_files() {
    for role in ["primary", "replica"] {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("tidemark.toml"), "").expect("write");
        assert_grants(
            &format!("systemd/tidemark-{role}.service"),
            role,
            folder.path(),
        );
    }
}
