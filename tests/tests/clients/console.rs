//! The console as people see it: in a headless Chromium, on the page of a real node.
//!
//! Its scripts are beside its sources, in `crates/gateway/console/test`; they use what `package-lock.json` there pins. Where
//! npm, its registry or Chromium are out of reach, the tests say so and are skipped.
//!
//! Two more scripts are run by hand, after `npm ci` in `crates/gateway/console`. The first times a first query on a slow line, and
//! the second takes the manual's pictures:
//!
//! ```console
//! tidemark dev --data /tmp/pictures --wan WNAM=30ms,WEUR=40ms,EEUR=50ms,OC=80ms,APAC=90ms
//! cd crates/gateway/console
//! node test/slow.mjs http://127.0.0.1:8787 /usr/bin/chromium
//! node test/pictures.mjs http://127.0.0.1:8789 /usr/bin/chromium ../../../docs/images
//! pngquant --force --ext .png 200 ../../../docs/images/console-*.png
//! ```

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use tidemark_deploy::Link;
use tidemark_skip::skipped;
use tidemark_tests::{Cell, Cells, Cluster, Issuer, Layout, Node, Place};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::node_program;
use crate::npm_project::{NpmProject, sources};

/// Where the console's sources are.
const SOURCES: &str = "crates/gateway/console";
/// The console's source files, excluding npm dependencies.
const PARTS: [&str; 10] = [
    "package.json",
    "package-lock.json",
    "biome.json",
    "tsconfig.json",
    "build.mjs",
    "land.mjs",
    "src",
    "dist",
    "test",
    // The console takes values and live queries from the JavaScript client.
    "../../../client/js/src",
];
/// Where Chromium may be.
const BROWSERS: [&str; 3] = [
    "/usr/bin/chromium",
    "/usr/bin/chromium-browser",
    "/usr/bin/google-chrome",
];
/// The timeout for a script's next request to the test, on a busy machine.
const SCRIPT_WAIT: Duration = Duration::from_secs(240);

pub(crate) fn browser() -> Option<&'static str> {
    let found = BROWSERS.into_iter().find(|path| Path::new(path).exists());
    if found.is_none() {
        skipped("Chromium is not installed");
    }
    found
}

/// A script that drives a browser, and requests actions from the test on its standard output.
pub(crate) struct Script {
    process: Child,
    lines: BufReader<ChildStdout>,
    // Declared last, so that the script's files are deleted after its process has exited.
    _home: NpmProject,
}

impl Script {
    /// Starts the script for the page at `url`. Returns `None` if Chromium or npm is unavailable.
    async fn start(name: &str, url: &str) -> Option<Self> {
        Self::start_with(name, url, &[]).await
    }

    /// Starts a script that takes more arguments.
    pub(crate) async fn start_with(name: &str, url: &str, more: &[&OsStr]) -> Option<Self> {
        let browser = browser()?;
        let home = NpmProject::open(SOURCES, &PARTS).await?;
        let mut command = Command::new("node");
        command
            .current_dir(home.path())
            .arg(format!("test/{name}.mjs"))
            .args([url, browser])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        if let Some(pictures) = std::env::var_os("TIDEMARK_PICTURES") {
            command.arg(pictures);
        }
        let mut process = command.spawn().expect("start node");
        let lines = process.stdout.take().expect("its output is a pipe");
        Some(Self {
            process,
            lines: BufReader::new(lines),
            _home: home,
        })
    }

    /// Waits until the script requests the action `word`. Panics if it exits or requests another.
    async fn wants(mut self, word: &str) -> Self {
        let reading = spawn_blocking(move || {
            let mut line = String::new();
            let read = self.lines.read_line(&mut line);
            (self, read.map(|_| line))
        });
        let read = timeout(SCRIPT_WAIT, reading).await;
        let (script, line) = read
            .expect("the script says something in time")
            .expect("read what the script says");
        let line = line.expect("read what the script says");
        assert_eq!(line.trim(), format!("do {word}"), "what the script wants");
        script
    }

    /// Notifies the script that the requested action is done.
    fn done(&mut self) {
        let input = self.process.stdin.as_mut().expect("its input is a pipe");
        writeln!(input, "done").expect("answer the script");
    }

    /// Waits for the script to exit, and asserts that it succeeded.
    pub(crate) async fn ends(mut self) {
        let ending = spawn_blocking(move || {
            let ended = self.process.wait().expect("wait for node");
            (self, ended)
        });
        let ended = timeout(SCRIPT_WAIT, ending).await;
        let (_script, ended) = ended
            .expect("the script ends in time")
            .expect("wait for it");
        assert!(ended.success(), "the script ended with {ended}; see above");
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // The script has already exited, unless the test failed.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_console_is_what_its_sources_build() {
    let Some(home) = NpmProject::open(SOURCES, &PARTS).await else {
        return;
    };
    let checked = spawn_blocking(move || {
        let mut check = Command::new("npm");
        check.current_dir(home.path());
        check.args(["run", "check"]);
        check.output().expect("run npm")
    });
    let output = checked.await.expect("run npm");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success(), "{said}");
}

#[test]
fn locked_packages_name_no_host() {
    // The registry is whichever npm is set to: one machine's mirror is of no use to another.
    let lock = fs::read_to_string(sources(SOURCES).join("package-lock.json"));
    let lock = lock.expect("read package-lock.json");
    assert!(!lock.contains("\"resolved\""));
    assert!(lock.contains("\"integrity\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn console_of_a_replica_runs_queries_and_shows_how_a_region_falls_behind() {
    let places = [
        Place::at("WEUR", Duration::from_millis(20)),
        Place::at("APAC", Duration::from_millis(40)),
    ];
    let mut cluster = Cluster::start(node_program(), &places).await;
    let url = cluster.replicas[0].url();
    if let Some(script) = Script::start("cluster", &url).await {
        let mut script = script.wants("delay").await;
        cluster.links[1].set_link(Link::with_delay(Duration::from_millis(400)));
        script.done();
        script.ends().await;
    }
    cluster.stop().await;
}

/// The console must show a table's true content, and an accidental click must lose no data.
async fn browse_explain_save_and_drop_tables(screen: &str) {
    let places = [Place::at("WEUR", Duration::from_millis(20))];
    let cluster = Cluster::start(node_program(), &places).await;
    let url = cluster.replicas[0].url();
    if let Some(script) = Script::start_with("desk", &url, &[screen.as_ref()]).await {
        script.ends().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_browsed_explained_saved_and_dropped_at_a_desk() {
    browse_explain_save_and_drop_tables("desk").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_are_browsed_explained_saved_and_dropped_on_a_phone() {
    browse_explain_save_and_drop_tables("phone").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_run_before_the_editor_has_loaded() {
    let cluster = Cluster::start(node_program(), &[]).await;
    if let Some(script) = Script::start("late", &cluster.primary.url()).await {
        script.ends().await;
    }
}

/// A typical day's work, including its mistakes, must need only a browser.
#[tokio::test(flavor = "multi_thread")]
async fn user_works_for_a_day_at_a_desk_and_on_a_phone() {
    let cluster = Cluster::start(node_program(), &[]).await;
    if let Some(script) = Script::start("day", &cluster.primary.url()).await {
        script.ends().await;
    }
}

/// The console asks before a write to all rows, counts what the user changed, and offers only what the token may do.
#[tokio::test(flavor = "multi_thread")]
async fn console_guards_against_slips_and_offers_a_reader_no_writes() {
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let (private, public) = (path("private.pem"), path("public.pem"));
    let token = |words: &[&str]| {
        let made = Command::new(node_program())
            .arg("token")
            .args(words)
            .output();
        String::from_utf8(made.expect("the program runs").stdout).expect("text")
    };
    fs::write(&public, token(&["key", "--out", &private])).expect("write the key");
    let reader = token(&["create", "--key", &private, "--read", "*"]);
    let owner = "token-of-the-owner";
    let words = ["--token-key-file", &public, "--token", owner];
    let cluster = Cluster::with_flags(node_program(), &[], &words).await;
    let tokens = [owner.as_ref(), reader.trim().as_ref()];
    if let Some(script) = Script::start_with("guards", &cluster.primary.url(), &tokens).await {
        script.ends().await;
    }
}

/// Search must find one database among many. One that lacks a migration or did not respond must not show as up to date.
/// The filters must find suspended and full databases without opening the others.
#[tokio::test(flavor = "multi_thread")]
async fn databases_are_searched_checked_suspended_and_limited() {
    let issuer = Issuer::of_one_app();
    let [apps, token] = issuer.flags();
    let cluster = Cluster::with_flags(node_program(), &[], &[&apps, &token]).await;
    let owner = [Issuer::OWNER_TOKEN.as_ref()];
    if let Some(script) = Script::start_with("all", &cluster.primary.url(), &owner).await {
        script.ends().await;
    }
}

/// The grid reaches every row, and an edit changes exactly what the user saw and meant.
#[tokio::test(flavor = "multi_thread")]
async fn grid_scrolls_through_a_million_rows_and_edits_awkward_tables() {
    let cluster = Cluster::start(node_program(), &[]).await;
    if let Some(script) = Script::start("grid", &cluster.primary.url()).await {
        script.ends().await;
    }
}

/// The grid shows what others write, and never moves an edit or a selection to another row.
#[tokio::test(flavor = "multi_thread")]
async fn grid_follows_changes_and_says_when_it_cannot() {
    let cluster = Cluster::start(node_program(), &[]).await;
    if let Some(script) = Script::start("live", &cluster.primary.url()).await {
        script.ends().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_who_leads_after_the_leader_died() {
    let mut cell = Cell::of(node_program(), Layout::default()).await;
    let url = cell.replicas[0].url();
    let Some(script) = Script::start("cell", &url).await else {
        return;
    };
    let mut script = script.wants("kill").await;
    let leader = cell.leader().await;
    cell.voters[leader].kill();
    script.done();
    script.ends().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_of_a_voter_shows_the_state_of_its_history() {
    let home = tempfile::tempdir().expect("a directory");
    let place = format!("file://{}", home.path().join("copies").display());
    let words = ["primary", "--backup", &place].map(str::to_owned).into();
    let mut node = Node::new("voter", node_program().as_ref(), home.path(), words);
    node.start();
    node.ready().await;
    if let Some(script) = Script::start("backup", &node.url()).await {
        script.ends().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_cells_a_far_database_and_its_move() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create("far", 1).await;
    let Some(script) = Script::start("cells", &cells.voters[0][0].url()).await else {
        return;
    };
    let mut script = script.wants("move").await;
    cells.move_to("far", 0).await;
    script.done();
    let mut script = script.wants("kill").await;
    cells.kill_cell(1);
    script.done();
    script.ends().await;
}
