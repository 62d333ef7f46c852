//! Tokens, keys and secrets as people type and save them.

use std::fs;
use std::path::Path;
use std::process::Command;

use tidemark_tests::free_ports;

use super::certificates::made;
use super::units;
use crate::node_program;

/// Runs a command in the cluster's folder. Returns what it printed, or its error. A `+` stands for a space within a word.
fn run(cluster: &Path, port: u16, line: &str) -> Result<String, String> {
    let mut command = Command::new(node_program());
    command
        .args(line.split(' ').map(|it| it.replace('+', " ")))
        .current_dir(cluster);
    command.env(
        "TIDEMARK_URL",
        format!("https://127.0.0.1:{port} , https://127.0.0.1:{port}"),
    );
    let ran = command
        .env("TIDEMARK_TLS_CA", "authorities.pem")
        .output()
        .expect("the program runs");
    match ran.status.success() {
        true => Ok(String::from_utf8_lossy(&ran.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&ran.stderr).into_owned()),
    }
}

#[tokio::test]
async fn credentials_keep_their_meaning_when_windows_saves_them() {
    let (backup, port) = (tempfile::tempdir().expect("a folder"), free_ports(1));
    let (_home, cluster) = made(&format!(
        "--primary ENAM=127.0.0.1:{port} --encrypt --backup file://{}",
        backup.path().display()
    ));
    let folders = [
        cluster.clone(),
        cluster.join(format!("nodes/127.0.0.1-{port}")),
    ];
    let files = folders
        .iter()
        .flat_map(|it| fs::read_dir(it).expect("a folder"))
        .map(|it| it.expect("a file").path());
    let files = files.filter(|path| {
        [".pem", ".key", ".token", "-secret"]
            .iter()
            .any(|end| path.to_string_lossy().ends_with(end))
    });
    let files = Vec::from_iter(files.map(|path| (fs::read_to_string(&path).expect("text"), path)));
    for is_utf16 in [false, true] {
        let save = |path: &Path, text: &str| {
            let text = format!("\u{feff}{}\r\n", Vec::from_iter(text.lines()).join("\r\n"));
            let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            fs::write(path, if is_utf16 { utf16 } else { text.into_bytes() }).expect("write");
        };
        files.iter().for_each(|(text, path)| save(path, text));
        // The second start opens the directory that the first has encrypted.
        let _node = units::start("primary", &cluster, port).await;
        let run = |line: &str| run(&cluster, port, line);
        if !is_utf16 {
            run("db create carts --token-file administrator.token").expect("a database");
        }
        let token = run("token create --key token-key.pem --read shop,+carts,");
        save(&cluster.join("reader"), &token.expect("a token"));
        let rows = run("query carts SELECT+1 --mode csv --token-file reader");
        assert_eq!(rows.as_deref(), Ok("database,1\ncarts,1\n"));
        let error =
            run("token create --key token-key.pem --write shop+carts").expect_err("no such name");
        assert!(error.contains("commas"), "{error}");
    }
}

#[tokio::test]
async fn token_for_rows_migrates_with_and_without_a_table_of_checksums() {
    let port = free_ports(1);
    let (_home, cluster) = made(&format!("--primary ENAM=127.0.0.1:{port}"));
    let _node = units::start("primary", &cluster, port).await;
    let run = |line: &str| run(&cluster, port, line).expect(line);
    let write = |name: &str, text: &str| fs::write(cluster.join(name), text).expect("write");
    write(
        "writer",
        &run("token create --key token-key.pem --write s*"),
    );
    run("db create shop --token-file administrator.token");
    run("migrations new first");
    // Like wrangler, a baseline makes only the table of migrations.
    run("migrations baseline shop --to 0001_first --token-file administrator.token");
    for (number, database, token) in [
        (2, "shop", "writer"),
        (3, "s*", "writer"),
        (4, "shop", "administrator.token"),
        (5, "shop", "writer"),
    ] {
        write(&format!("migrations/{number}.sql"), "SELECT 1;");
        let printed = run(&format!("migrations apply {database} --token-file {token}"));
        assert!(
            printed.starts_with(&format!("applied {number}.sql")),
            "{printed}"
        );
    }
    let rows = run(
        "query shop SELECT+name+FROM+d1_migrations_sql_checksums --mode csv --token-file writer",
    );
    assert_eq!(rows, "database,name\nshop,4.sql\nshop,5.sql\n");
}
