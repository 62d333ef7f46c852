//! Loads whose results depend on the machine's speed. They are run by hand, on the release build that `TIDEMARK_PROGRAM` names.
//!
//! The clients do little work, so this program needs no optimisation and shares its compiled crates with the suites.
#![expect(clippy::print_stdout, reason = "the figures are the result")]

mod connection;
mod crowd;
#[allow(dead_code, reason = "only the suite `faults` judges each answer")]
#[path = "../../tests/faults/overload/loads.rs"]
mod heavy;
mod overload;
mod point_read;

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use rustix::process::{Resource, getrlimit, setrlimit};

/// Puts load on the program that `TIDEMARK_PROGRAM` names.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Overloads three voters of 512 MiB, which must keep their leader and every acknowledged write. It needs root.
    Overload(overload::Args),
    /// Measures the leader's processor time for a point read, with one voter and with three.
    PointRead(point_read::Args),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // `cargo test --all-targets` and `cargo bench` also start this program, without a command.
    let words = std::env::args().filter(|word| word != "--bench");
    let Some(command) = Arguments::parse_from(words).command else {
        return Ok(());
    };
    let program = std::env::var("TIDEMARK_PROGRAM")
        .context("set TIDEMARK_PROGRAM to the absolute path of a release build")?;
    let mut handles = getrlimit(Resource::Nofile);
    handles.current = handles.maximum;
    setrlimit(Resource::Nofile, handles).context("raise the limit on file handles")?;
    match command {
        Command::Overload(args) => overload::run(&program, &args).await,
        Command::PointRead(args) => point_read::run(&program, &args).await,
    }
}
