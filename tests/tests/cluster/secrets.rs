//! No message repeats a secret, however it was mangled and wherever it was given.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use futures_util::{StreamExt as _, stream};
use tidemark_tests::{Node, free_ports, program, wait};

use crate::node_program;

const TOKEN: &str = "Zq8/Lw3+Xv7Tn2Kd9Hs4Bm6Rj1Pc5GyU0aFe";
const HEX: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
/// A message with this many characters of a secret in a row reveals it.
const REVEALED: usize = 10;

/// Changes a secret as editors, shells and files of variables do.
type Mangle = fn(&str) -> String;

const MANGLED: [(&str, Mangle); 11] = [
    ("intact", str::to_owned),
    ("on one line", |it| it.replace('\n', " ")),
    ("without line ends", |it| it.replace('\n', "")),
    ("with \\n", |it| format!("{it}\n").replace('\n', "\\n")),
    ("with CRLF", |it| format!("{it}\n").replace('\n', "\r\n")),
    ("with a byte-order mark", |it| format!("\u{feff}{it}")),
    ("in quotes", |it| format!("\"{it}\"")),
    ("as an assignment", |it| format!("SECRET={it}")),
    ("cut off", |it| it[..it.len() * 3 / 4].to_owned()),
    ("with a space", |it| {
        let (first, second) = it.split_at(it.len() / 2);
        format!("{first} {second}")
    }),
    ("without its first line end", |it| it.replacen('\n', "", 1)),
];

/// A node reads all of its secrets before it refuses this store, so it always ends.
const NODE: &str = "primary --listen 127.0.0.1:0 --backup none://store";
const CLIENT: &str = "db list --url none://node";

#[derive(Clone, Copy)]
enum Kind {
    Pem,
    Hex,
    Token,
}

/// Each reader has a kind of secret, a command line, and the content of `file`. In both, `{}` stands for the secret. Leading words with
/// `=` are variables. A line with `PATH` runs twice: with that file, and with the secret in place of its name. `~` is a
/// space within an argument.
const READERS: [(Kind, &str, &str); 51] = [
    (Kind::Pem, "NODE --tls-cert cert.pem --tls-key PATH", "{}"),
    (
        Kind::Pem,
        "TIDEMARK_TLS_KEY=PATH NODE --tls-cert cert.pem",
        "{}",
    ),
    (Kind::Pem, "NODE --tls-key cert.pem --tls-cert=PATH", "{}"),
    (Kind::Pem, "NODE --tls-ca=PATH", "{}"),
    (Kind::Pem, "NODE --token-key-file=PATH", "{}"),
    (Kind::Pem, "NODE --token-signing-key=PATH", "{}"),
    (Kind::Pem, "NODE --config=PATH", "{}"),
    (
        Kind::Pem,
        "NODE --config file",
        "tls-cert = 'cert.pem'\ntls-key = '{}'",
    ),
    (
        Kind::Pem,
        "TIDEMARK_TOKEN_KEY=PATH token create --read a",
        "{}",
    ),
    (Kind::Pem, "TIDEMARK_TOKEN_KEY={} token create --help", ""),
    (
        Kind::Pem,
        "TIDEMARK_TLS_CA=PATH health --url http://CLOSED",
        "{}",
    ),
    (
        Kind::Pem,
        "cluster add --replica ENAM=a.example --dir .",
        "{}",
    ),
    (
        Kind::Hex,
        "NODE --backup-key file --data-key-file PATH",
        "{}",
    ),
    (
        Kind::Hex,
        "NODE --backup-key file --data-key-command {}",
        "",
    ),
    (Kind::Hex, "NODE --backup-key PATH", "{}"),
    (Kind::Hex, "recover none://store --backup-key PATH", "{}"),
    (
        Kind::Hex,
        "recover none://store --source-key-file PATH",
        "{}",
    ),
    (Kind::Token, "NODE --token {}", ""),
    (Kind::Token, "NODE --token Bearer {}", ""),
    (Kind::Token, "TIDEMARK_CLUSTER_SECRET={} NODE", ""),
    (Kind::Token, "NODE --token-file PATH", "{}"),
    (Kind::Token, "NODE --cluster-secret-file PATH", "{}"),
    (Kind::Token, "NODE --config file", "token = {}"),
    (
        Kind::Token,
        "NODE --config file",
        "cluster-secrets = \"{}\"",
    ),
    (
        Kind::Token,
        "NODE --token some-token --apps-file PATH",
        "secret = '{}'",
    ),
    (
        Kind::Token,
        "NODE --token some-token --apps-file file",
        "[a]\ndatabase = 'a'\nissuer = 'a'\nrequire.aud = 'a'\nkeys = '{}'",
    ),
    (Kind::Token, "TIDEMARK_TOKEN={} CLIENT", ""),
    (Kind::Token, "CLIENT --token-file PATH", "{}"),
    (
        Kind::Token,
        "TIDEMARK_CONNECTION_FILE=file db list",
        "urls = ['none://node']\ntoken = \"{}\"",
    ),
    (
        Kind::Token,
        "voters remove 1 --url none://node --cluster-secret {}",
        "",
    ),
    (
        Kind::Token,
        "changes shop --url none://node --post http://CLOSED --secret-file PATH",
        "{}",
    ),
    (
        Kind::Token,
        "migrations list --url none://node --config wrangler.toml",
        "[vars]\nKEY = {}",
    ),
    (
        Kind::Token,
        "STORE AWS_SECRET_ACCESS_KEY={} recover s3://b/p",
        "",
    ),
    (
        Kind::Token,
        "STORE AWS_SESSION_TOKEN={} recover s3://b/p",
        "",
    ),
    (Kind::Token, "NODE --join http://me:SECRET@CLOSED", ""),
    (Kind::Token, "NODE --join me:SECRET@CLOSED", ""),
    (Kind::Token, "NODE --token~{}", ""),
    (Kind::Token, "NODE --voter 1=http://me:a,SECRET@CLOSED", ""),
    (Kind::Token, "NODE --via 1=http://me:a,SECRET@CLOSED", ""),
    (Kind::Token, "NODE --credentials {}", ""),
    (Kind::Token, "NODE --config file", "'{}' = 1"),
    (Kind::Hex, "NODE --config file", "{} = 1"),
    (Kind::Token, "STORE recover s3://b/p;secret=SECRET", ""),
    (Kind::Token, "STORE recover s3:/id:SECRET@b/p", ""),
    (
        Kind::Token,
        "NODE --backup-jurisdiction s3://b/p;secret=SECRET",
        "",
    ),
    (
        Kind::Token,
        "STORE primary --listen 127.0.0.1:0 --backup s3:/id:SECRET@b/p",
        "",
    ),
    (
        Kind::Token,
        "STORE primary --listen 127.0.0.1:0 --backup s3://b/p~AWS_SECRET_ACCESS_KEY=SECRET",
        "",
    ),
    (
        Kind::Token,
        "STORE primary --listen 127.0.0.1:0 --backup s3://b/p~--token=SECRET",
        "",
    ),
    (
        Kind::Token,
        "TIDEMARK_URL=http://me:SECRET@CLOSED health --help",
        "",
    ),
    (
        Kind::Token,
        "STORE recover s3://b/p?secretAccessKey=SECRET",
        "",
    ),
    (
        Kind::Token,
        "STORE primary --listen 127.0.0.1:0 --backup s3://id:SECRET@b/p",
        "",
    ),
];

/// Runs a command line in a new folder, in which `content` is in every file that a reader may look for. Returns what it prints.
async fn run(line: &str, secret: &str, content: &str, certificate: &str) -> String {
    let home = tempfile::tempdir().expect("a directory");
    std::fs::write(home.path().join("cert.pem"), certificate).expect("write a file");
    for name in ["file", "authority-key.pem", "wrangler.toml"] {
        let path = home.path().join(name);
        std::fs::write(&path, content.replace("{}", secret)).expect("write a file");
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).expect("a mode");
    }
    let mut command = Command::new(node_program());
    command.current_dir(home.path()).env_clear();
    let mut words = line.split(' ').peekable();
    while let Some((name, value)) = words.peek().and_then(|it| it.split_once('=')) {
        command.env(name, value.replace("{}", secret));
        words.next();
    }
    command.args(words.map(|word| word.replace('~', " ").replace("{}", secret)));
    let ran = program::run(&mut command, wait::SOON).await;
    let ran = ran.expect("run the program");
    ran.out + &ran.err
}

/// Whether a text has a part of the secret, as it is or as a list of its bytes.
fn reveals(text: &str, secret: &str) -> bool {
    let lines = secret.lines().filter(|line| !line.starts_with("-----"));
    let mut parts = lines.flat_map(|line| line.as_bytes().windows(REVEALED));
    parts.any(|part| {
        let numbers = format!("{part:?}");
        text.contains(&*String::from_utf8_lossy(part))
            || text.contains(numbers.trim_matches(['[', ']']))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reader_repeats_a_mangled_secret() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let (certificate, key) = (&made.cert.pem(), made.signing_key.serialize_pem());
    let closed = format!("127.0.0.1:{}", free_ports(1));
    let store = "AWS_ENDPOINT_URL=http://CLOSED AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=other";
    let mut runs = Vec::new();
    for (kind, line, content) in READERS {
        let secret = match kind {
            Kind::Pem => key.as_str(),
            Kind::Hex => HEX,
            Kind::Token => TOKEN,
        };
        let line = line.replace("NODE", NODE).replace("CLIENT", CLIENT);
        let line = line.replace("STORE", store).replace("CLOSED", &closed);
        let line = line.replace(":SECRET", &format!(":{TOKEN}"));
        let line = line.replace(",SECRET", &format!(",{TOKEN}"));
        let line = line.replace("=SECRET", &format!("={TOKEN}"));
        let mut lines = vec![line.replace("PATH", "file"), line.replace("PATH", "{}")];
        lines.dedup();
        for line in lines {
            let is_given = line.contains("{}") || content.contains("{}");
            let forms = MANGLED.iter().take(if is_given { usize::MAX } else { 1 });
            let mut forms = Vec::from_iter(forms.map(|(name, mangle)| (name, mangle(secret))));
            forms.dedup_by(|a, b| a.1 == b.1);
            runs.extend(
                forms
                    .into_iter()
                    .map(|it| (line.clone(), content, secret, it)),
            );
        }
    }
    let faults = stream::iter(runs).map(async |(line, content, secret, (form, mangled))| {
        let said = run(&line, &mangled, content, certificate).await;
        // A usage error that quotes no secret means that the command line of this test never reached its reader.
        let is_mistyped = said.contains("try '--help'") && !said.contains("***");
        let is_wrong = reveals(&said, secret) || said.contains("panicked") || is_mistyped;
        is_wrong.then(|| format!("{line}, {form}: {said}"))
    });
    let faults: Vec<_> = faults.buffer_unordered(4).collect().await;
    let faults = Vec::from_iter(faults.into_iter().flatten());
    assert!(
        faults.is_empty(),
        "{} faults:\n{}",
        faults.len(),
        faults.join("\n")
    );
}

#[tokio::test]
async fn key_on_one_line_is_refused_with_the_cause() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let key = made.signing_key.serialize_pem().replace('\n', " ");
    let line = format!("{NODE} --tls-cert cert.pem --tls-key file");
    let said = run(&line, &key, "{}", &made.cert.pem()).await;
    assert!(said.contains("its line ends are lost"), "{said}");
}

#[tokio::test]
async fn misspelt_names_are_repeated() {
    for (arguments, content, name) in [
        ("--token some-token --tokn-file a", "", "'--tokn-file'"),
        ("--token~some-token", "", "'--token ***'"),
        ("--voter first", "", "'first'"),
        ("--config file", "tokn-file = 'a'", "`tokn-file`"),
        ("--credentials no/such", "", "'no/such/"),
    ] {
        let said = run(&format!("{NODE} {arguments}"), "", content, "").await;
        assert!(said.contains(name), "{said}");
    }
}

#[tokio::test]
async fn refused_backup_leaves_no_folder() {
    let home = tempfile::tempdir().expect("a directory");
    let folder = home.path().join("backup?x=1");
    let line = "primary --listen 127.0.0.1:0 --backup file://{}";
    let said = run(line, &folder.to_string_lossy(), "", "").await;
    assert!(said.contains("settings in it are not read"), "{said}");
    assert!(!folder.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_records_no_secret_and_claims_no_more_than_it_knows() {
    const IDENTIFIER: &str = "4f0c2a7d9be1463c8d5a1e7f60b2c394";

    let home = tempfile::tempdir().expect("a directory");
    let arguments = ["primary", "--token", HEX, "--cluster-secret", TOKEN];
    let arguments = arguments.map(Into::into).into();
    let mut node = Node::new("voter", node_program().as_ref(), home.path(), arguments);
    node.start();
    node.ready().await;
    let access = format!("--url {} --token {HEX}", node.url());
    let revoke = async |flag: &str, text: &str| {
        run(&format!("token revoke {flag}{{}} {access}"), text, "", "").await
    };

    for (secret, advice) in [(HEX, "token file"), (TOKEN, "cluster secret")] {
        for before in ["", "Bearer ", "TOKEN=", "\""] {
            let said = revoke("", &format!("{before}{secret}")).await;
            assert!(
                said.contains("nothing is revoked") && !reveals(&said, secret),
                "{said}"
            );
            let said = revoke("--jti ", &format!("{before}{secret}")).await;
            assert!(said.contains("cannot be revoked"), "{said}");
            assert!(said.contains(advice) && !reveals(&said, secret), "{said}");
        }
    }
    for (flag, id) in [("", IDENTIFIER), ("--jti ", "alice.jwt")] {
        let said = revoke(flag, id).await;
        assert!(said.starts_with("tokens with this identifier"), "{said}");
    }
    let said = revoke("", "contractor").await;
    assert!(said.contains("nothing is revoked"), "{said}");
    let list = run(&format!("token list {access}"), "", "", "").await;
    assert!(
        list.contains(IDENTIFIER) && list.contains("alice.jwt") && !list.contains("contractor"),
        "{list}"
    );
    let recorded = list + &node.log();
    assert!(
        !reveals(&recorded, HEX) && !reveals(&recorded, TOKEN),
        "{recorded}"
    );
}
