//! The first minute of a new user: `tidemark dev`, and the lines that it prints to try next.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tidemark_tests::{free_ports, signal, wait};

use crate::node_program;

/// Time for a dev cluster to load its sample, in an unoptimised build on a busy machine.
const READY_DEADLINE: Duration = Duration::from_secs(60);

struct Dev {
    process: Child,
    printed: std::path::PathBuf,
}

impl Dev {
    async fn start(directory: &Path, port: u16) -> Self {
        Self::start_with(directory, port, &[]).await
    }

    async fn start_with(directory: &Path, port: u16, flags: &[&str]) -> Self {
        let printed = directory.join("printed");
        let output = File::create(&printed).expect("make a file for what dev prints");
        let process = Command::new(node_program())
            .args([
                "dev",
                "--port",
                &port.to_string(),
                "--wan",
                "WEUR=20ms,APAC=50ms",
            ])
            .args(flags)
            .arg("--data")
            .arg(directory.join("data"))
            .stdin(Stdio::null())
            .stderr(output.try_clone().expect("a second handle"))
            .stdout(output)
            .spawn()
            .expect("start tidemark dev");
        let mut dev = Self { process, printed };
        wait::until("dev prints lines to try", READY_DEADLINE, async || {
            let text = dev.text();
            if let Some(status) = dev.process.try_wait().expect("look at a process") {
                panic!("dev ended with {status}: {text}");
            }
            text.contains("Ctrl-C stops").then_some(())
        })
        .await;
        dev
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.printed).expect("read what dev printed")
    }

    /// The printed command that begins with `start`, including its continuation lines.
    fn command(&self, start: &str) -> String {
        let text = self.text();
        let from = text.find(&format!("  {start}")).expect(start);
        let mut command = String::new();
        for line in text[from..].lines() {
            command += &format!("{line}\n");
            if !line.ends_with('\\') {
                break;
            }
        }
        command
    }

    async fn stop(mut self) {
        signal(self.process.id(), "INT");
        let ended = wait::soon("dev stops", async || {
            self.process.try_wait().expect("look at a process")
        })
        .await;
        assert!(ended.success(), "dev ended with {ended}: {}", self.text());
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("--- dev printed ---\n{}\n---", self.text());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_lines_work_as_they_stand_and_data_stays() {
    if !tidemark_skip::is_installed("curl") {
        return;
    }
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let port = free_ports(3);
    let dev = Dev::start(directory.path(), port).await;
    let apac = format!("curl -s http://127.0.0.1:{}", port + 2);
    let write = dev.command("BOOKMARK=");
    let read = dev.command(&apac);
    assert!(read.contains("$BOOKMARK"), "{read}");
    let shown = shell(&format!(
        "set -euo pipefail\n{write}\necho \"bookmark: $BOOKMARK\"\n{read}"
    ));
    assert!(
        shown.contains("\"served_by_region\":\"ENAM\""),
        "the write: {shown}"
    );
    assert!(
        shown.contains("\"served_by_region\":\"APAC\""),
        "the read: {shown}"
    );
    assert!(shown.contains("\"customers\":1001"), "{shown}");
    let bookmark = shown
        .lines()
        .find_map(|line| line.strip_prefix("bookmark: "));
    assert_eq!(bookmark.map(str::len), Some(59), "{shown}");
    let verify = shell(&dev.command(&format!("{} verify", node_program())));
    assert!(verify.contains("sample"), "{verify}");
    dev.stop().await;

    // The second start finds what the first one left.
    let dev = Dev::start(directory.path(), port).await;
    let shown = shell(&read.replace("$BOOKMARK", bookmark.unwrap_or_default()));
    assert!(shown.contains("\"customers\":1001"), "{shown}");
    dev.stop().await;
}

/// Returns the README's blocks of code in this language.
fn readme_blocks(language: &str) -> Vec<&'static str> {
    const README: &str = include_str!("../../../README.md");

    let blocks = README.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn demonstration_of_the_readme_runs_as_printed() {
    let blocks = readme_blocks("console");
    assert_eq!(blocks[0], "cargo tidemark\n");
    if !tidemark_skip::is_installed("curl") {
        return;
    }
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let port = free_ports(3);
    let dev = Dev::start(directory.path(), port).await;
    let run = |lines: &str| {
        let lines = lines
            .replace(":8788", &format!(":{}", port + 1))
            .replace(":8789", &format!(":{}", port + 2))
            .replace("cargo tidemark", node_program());
        shell(&format!("set -euo pipefail\n{lines}"))
    };
    let answer = readme_blocks("json")[0].trim_end();
    let shown = run(blocks[1]);
    assert!(shown.contains(answer), "{shown}");

    // Asia is cut off during the write. It then refuses to answer, since it would give the old count.
    let (write, read) = blocks[2]
        .trim_end()
        .rsplit_once('\n')
        .expect("two commands");
    let data = directory.path().join("data");
    let link = |action| {
        format!(
            "cargo tidemark dev {action} APAC --data '{}'",
            data.display()
        )
    };
    let (cut, heal) = (link("cut"), link("heal"));
    let shown = run(&[&cut, write, blocks[1], &heal, read].join("\n"));
    assert!(
        shown.contains(r#""success":false"#) && !shown.contains(answer),
        "{shown}"
    );
    assert!(shown.contains("[[1001]]"), "{shown}");
    dev.stop().await;
}

/// The README's program, with the node's address as a parameter.
#[rustfmt::skip]
async fn program_of_the_readme(url: &str) -> Result<(), tidemark_client::Error> {
    let client = tidemark_client::Client::builder(url).build()?;
    let session = client.database("sample").session(tidemark_client::SessionStart::Unconstrained);
    session.prepare("UPDATE customers SET city = ? WHERE id = 1").bind("Tokyo").run().await?;
    let city = session.prepare("SELECT city FROM customers WHERE id = 1").first::<String>().await?;
    assert_eq!(city.as_deref(), Some("Tokyo"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_program_of_the_readme_reads_its_write() {
    let printed = readme_blocks("rust")[0].replace("\"http://127.0.0.1:8789\"", "url");
    let indented = printed.trim_end().replace('\n', "\n    ");
    assert!(include_str!("dev.rs").contains(&indented), "{printed}");
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let port = free_ports(3);
    let dev = Dev::start(directory.path(), port).await;
    let ran = program_of_the_readme(&format!("http://127.0.0.1:{}", port + 2)).await;
    ran.expect("the README's program works");
    dev.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_dev_cluster_on_the_same_ports_says_what_to_do() {
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let port = free_ports(3);
    let dev = Dev::start(directory.path(), port).await;
    let second = Command::new(node_program())
        .args(["dev", "--port", &port.to_string(), "--data"])
        .arg(directory.path().join("other"))
        .output()
        .expect("run a second tidemark dev");
    assert!(!second.status.success());
    let error = String::from_utf8_lossy(&second.stderr);
    assert!(error.contains("--port takes other ports"), "{error}");
    dev.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cells_show_writes_before_and_after_a_move_at_every_start() {
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let port = free_ports(3);
    for command in ["create", "move"] {
        let dev = Dev::start_with(directory.path(), port, &["--cells"]).await;
        let text = dev.text();
        let leaders = text.split(" commits in ").skip(1).map(|rest| &rest[..4]);
        assert_eq!(Vec::from_iter(leaders), ["ENAM", "ENAM", "WEUR", "WEUR"]);
        let shown = shell(&dev.command(&format!("{} db {command}", node_program())));
        assert!(shown.contains(" in WEUR (cell "), "{shown}");
        dev.stop().await;
    }
}

/// Runs commands as a user would; returns what they print, errors included.
fn shell(commands: &str) -> String {
    let output = Command::new("bash")
        .arg("-c")
        .arg(commands)
        .output()
        .expect("run bash");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{commands}\n{printed}");
    printed
}
