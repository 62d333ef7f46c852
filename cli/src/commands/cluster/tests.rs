//! Tests which files the command creates for each node, and that it overwrites none.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use clap::Parser;
use tidemark_net::{Certificate, Trust};
use tidemark_protocol::node::Role;
use tidemark_server::Secrets;
use tidemark_server::config::{Config, Settings};

use super::*;

#[derive(Parser, Debug)]
struct Line {
    #[command(flatten)]
    args: Args,
}

fn output(dir: &Path, words: &[&str]) -> anyhow::Result<String> {
    let dir = dir.to_str().unwrap();
    let line = [&["cluster", words[0], "--dir", dir], &words[1..]].concat();
    match Line::try_parse_from(line)?.args.command {
        Command::Init {
            nodes,
            backup,
            encrypt,
        } => init(&nodes, backup.as_deref(), encrypt),
        Command::Add { new_cell, nodes } => add(&nodes, new_cell),
        Command::Renew(args) => renew(&args),
    }
}

/// All files below a folder.
fn files(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else {
            files.insert(path.clone(), std::fs::read_to_string(path).unwrap());
        }
    }
    files
}

/// Loads a node's configuration as at startup, including its certificate.
fn config(dir: &Path, node: &str, role: Role) -> Config {
    let file = dir.join("nodes").join(node).join("tidemark.toml");
    let config = Config::load(Some(&file), Settings::default(), role).unwrap();
    let (certificate, key) = (config.tls_cert.clone(), config.tls_key.clone());
    let certificate = Certificate::open(certificate.unwrap(), key.unwrap()).unwrap();
    assert_eq!(certificate.name_mismatch(node), None);
    assert!(certificate.name_mismatch("elsewhere.example").is_some());
    Trust::file(config.tls_ca.clone().unwrap()).unwrap();
    Secrets::open(&config).unwrap();
    config
}

#[test]
fn the_folder_is_closed_to_other_users() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    output(&dir, &["init", "--primary", "ENAM=a.example"]).unwrap();
    assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o077, 0);
}

#[test]
fn each_node_gets_what_it_needs_and_no_more() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let words = [
        "init",
        "--primary",
        "ENAM=a.example,ENAM=b.example,ENAM=c.example",
    ];
    let output = output(
        &dir,
        &[&words[..], &["--replica", "WEUR=d.example"]].concat(),
    )
    .unwrap();
    assert!(
        output.contains("tidemark replica --config d.example/tidemark.toml"),
        "{output}"
    );

    let b = config(&dir, "b.example", Role::Primary);
    assert_eq!(b.node_id.map(|id| id.0), Some(2));
    assert_eq!(b.voters.len(), 3);
    assert_eq!(b.data_key_file, None);
    assert_eq!(b.advertise.as_deref(), Some("https://b.example:8787"));
    let d = config(&dir, "d.example", Role::Replica);
    assert_eq!(d.region.as_str(), "WEUR");
    let voters = b.voters.iter().map(|voter| voter.url.clone());
    assert_eq!(d.upstreams, voters.collect::<Vec<_>>());
    let [voter, replica] = [&b, &d].map(|config| Secrets::open(config).unwrap().cluster);
    assert!(voter.admit_replica(&replica.auth_header()).is_some());
    assert!(voter.admit(&replica.auth_header()).is_none());
    assert!(!dir.join("nodes/d.example/cluster-secret").exists());

    let all = files(&dir);
    let is_public = |path: &PathBuf| path.starts_with(dir.join(MONITORING));
    for path in all.keys().filter(|path| !is_public(path)) {
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{}", path.display());
    }
    let secret = |name: &str| all[&dir.join(name)].clone();
    let private = ["authority-key.pem", "token-key.pem", "administrator.token"].map(secret);
    let nodes = all
        .iter()
        .filter(|(path, _)| path.starts_with(dir.join("nodes")) || is_public(path));
    for (path, text) in nodes {
        assert!(
            private.iter().all(|secret| !text.contains(secret)),
            "{}",
            path.display()
        );
    }
}

#[test]
fn each_node_of_an_encrypted_cluster_gets_a_key_of_its_own() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    output(&dir, &["init", "--primary", "ENAM=a.example", "--encrypt"]).unwrap();
    output(&dir, &["add", "--replica", "OC=b.example"]).unwrap();
    let [first, later] =
        [("a.example", Role::Primary), ("b.example", Role::Replica)].map(|(node, role)| {
            let file = config(&dir, node, role).data_key_file.unwrap();
            tidemark_server::read_key_file(&file).unwrap().fingerprint()
        });
    assert_ne!(first, later);
}

#[test]
fn later_voters_get_the_backup_and_later_nodes_are_monitored() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let run = |line: &str| output(&dir, &Vec::from_iter(line.split(' ')));
    run("init --primary ENAM=a.example --backup /mnt/backup").unwrap_err();
    run("init --primary ENAM=a.example --backup file:///mnt/backup").unwrap();
    run("add --primary ENAM=b.example --replica OC=c.example").unwrap();
    run("add --new-cell --primary WEUR=d.example:9,WEUR=e.example,WEUR=f.example").unwrap();
    run("add --new-cell --primary OC=g.example").unwrap();
    let [e, f, g] = ["e.example", "f.example", "g.example"].map(|node| {
        let voter = config(&dir, node, Role::Primary);
        assert!(voter.backup_key.is_some());
        voter.backup.unwrap()
    });
    assert!(e == f && e != g, "each cell has one prefix of its own");
    assert_eq!(e.parent(), Some(Path::new("file:///mnt/backup")));
    for node in ["a.example", "b.example"] {
        let voter = config(&dir, node, Role::Primary);
        assert_eq!(voter.database_reads.name(), "fresh");
        assert_eq!(voter.backup.unwrap(), Path::new("file:///mnt/backup"));
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();
        assert_eq!(read(voter.backup_key.unwrap()), read(dir.join(BACKUP_KEY)));
    }
    assert_eq!(config(&dir, "c.example", Role::Replica).backup, None);
    assert!(!dir.join("nodes/c.example").join(BACKUP_KEY).exists());

    let targets = &files(&dir)[&dir.join(MONITORING).join("targets.json")];
    let targets: Vec<serde_json::Value> = serde_json::from_str(targets).unwrap();
    let cells = Vec::from_iter(targets.iter().map(|it| it["labels"]["cell"].as_str()));
    assert_eq!(cells[..3], [Some(HOME), Some(HOME), None]);
    assert!(cells[3].is_some_and(|cell| cell != HOME));
    assert_eq!(targets[3]["targets"][0], "d.example:9");
}

#[test]
fn further_cell_names_the_home_and_has_its_own_replicas() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let run = |line: &str| output(&dir, &Vec::from_iter(line.split(' ')));
    run("init --primary ENAM=z.example").unwrap();
    run("add --new-cell --replica WEUR=b.example").unwrap_err();
    run("add --new-cell --primary WEUR=a.example --replica WEUR=b.example").unwrap();
    run("add --replica OC=c.example").unwrap();
    let voter = config(&dir, "a.example", Role::Primary);
    assert_eq!(voter.home.as_deref(), Some("https://z.example:8787"));
    assert_ne!(
        voter.node_id,
        config(&dir, "z.example", Role::Primary).node_id
    );
    let upstreams = |node| config(&dir, node, Role::Replica).upstreams;
    assert_eq!(upstreams("b.example"), ["https://a.example:8787"]);
    assert_eq!(upstreams("c.example"), ["https://z.example:8787"]);
}

#[test]
fn replica_gets_the_cluster_secret_where_the_voters_know_no_other() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    output(&dir, &["init", "--primary", "ENAM=a.example"]).unwrap();
    for file in ["replica-secret", "nodes/a.example/replica-secret"] {
        std::fs::remove_file(dir.join(file)).unwrap();
    }
    output(&dir, &["add", "--replica", "WEUR=b.example"]).unwrap();
    let auth_header = |node, role| {
        Secrets::open(&config(&dir, node, role))
            .unwrap()
            .cluster
            .auth_header()
    };
    assert_eq!(
        auth_header("b.example", Role::Replica),
        auth_header("a.example", Role::Primary)
    );
}

#[test]
fn nothing_is_overwritten_and_later_nodes_belong_to_the_same_cluster() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let early = output(&dir, &["add", "--replica", "WEUR=b.example"]).unwrap_err();
    assert!(
        format!("{early:#}").contains("tidemark cluster init"),
        "{early:#}"
    );
    let two = output(
        &dir,
        &["init", "--primary", "ENAM=a.example,ENAM=b.example"],
    )
    .unwrap_err();
    assert!(two.to_string().contains("1, 3 or 5"), "{two}");
    assert!(!dir.exists());

    output(&dir, &["init", "--primary", "ENAM=a.example"]).unwrap();
    let first = files(&dir);
    let again = output(&dir, &["init", "--primary", "ENAM=a.example"]).unwrap_err();
    assert!(again.to_string().contains("is there already"), "{again}");
    let twice = output(&dir, &["add", "--replica", "WEUR=a.example"]).unwrap_err();
    assert!(twice.to_string().contains("two nodes"), "{twice}");
    assert_eq!(files(&dir), first);

    let more = [
        "add",
        "--replica",
        "WEUR=b.example",
        "--primary",
        "ENAM=c.example",
    ];
    output(&dir, &more).unwrap();
    let url = "https://a.example:8787";
    assert_eq!(config(&dir, "b.example", Role::Replica).upstreams, [url]);
    let joining = config(&dir, "c.example", Role::Primary);
    assert_eq!(joining.join.as_deref(), Some(url));
    let grown = files(&dir);
    for (path, text) in &first {
        assert_eq!(grown[path] != *text, path.ends_with("targets.json"));
    }

    let copies = output(&dir, &["renew"]).unwrap();
    assert_eq!(copies.matches("scp ").count(), 3, "{copies}");
    let renewed = files(&dir);
    assert!(renewed.keys().eq(grown.keys()));
    for (path, text) in &renewed {
        assert_eq!(
            *text != grown[path],
            path.ends_with("certificate.pem"),
            "{}",
            path.display()
        );
    }
    config(&dir, "a.example", Role::Primary);
}

#[test]
fn certificates_are_also_for_the_names_that_all_nodes_share() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let init = [
        "init",
        "--primary",
        "ENAM=a.example",
        "--name",
        "db.example,10.0.0.9",
    ];
    output(&dir, &init).unwrap();
    let refused = |node: &str, name: &str| {
        let file = dir.join("nodes").join(node).join("certificate.pem");
        let certificate = Certificate::open(file.clone(), file).unwrap();
        certificate.name_mismatch(name).is_some()
    };
    output(&dir, &["add", "--replica", "WEUR=b.example"]).unwrap();
    for node in ["a.example", "b.example"] {
        for name in [node, "db.example", "10.0.0.9"] {
            assert!(!refused(node, name), "{node} as {name}");
        }
        assert!(refused(node, "other.example"));
    }
    output(&dir, &["renew", "--name", "other.example"]).unwrap();
    assert!(!refused("b.example", "other.example") && !refused("b.example", "db.example"));
    for bad in ["db.example:8787", "https://db.example", ""] {
        let renew = ["renew", "--name", bad];
        assert!(output(&dir, &renew).is_err(), "{bad}");
    }
}
