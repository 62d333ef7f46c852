//! Builds the program that the suites test.
//!
//! The suites do not depend on the server's crates, so that cargo does not compile them again when the server changes.

use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

/// Returns the path of `tidemark-node`, which the first call brings up to date. `TIDEMARK_PROGRAM` names another program.
pub fn node_program() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| std::env::var("TIDEMARK_PROGRAM").unwrap_or_else(|_| build()));
    &PATH
}

fn build() -> String {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    cargo.args(["build", "--package=tidemark-node"]);
    cargo.arg("--message-format=json-render-diagnostics");
    cargo.args((!cfg!(debug_assertions)).then_some("--release"));
    // `cargo test` sets these variables for the test. Some build scripts run again whenever they change.
    for (name, _) in std::env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    let output = cargo.output().expect("run cargo");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "cannot build tidemark-node:\n{errors}"
    );
    serde_json::Deserializer::from_slice(&output.stdout)
        .into_iter::<Value>()
        .find_map(|message| Some(message.ok()?["executable"].as_str()?.to_owned()))
        .expect("cargo names the program that it has built")
}
