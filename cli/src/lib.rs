//! The `tidemark` program.
//!
//! | module | holds |
//! |---|---|
//! | `commands` | the subcommands |
//! | `shell` | `tidemark shell` |
//! | `convert` | conversions between SQL and CSV, JSON or SQLite files |
//!
//! This is a library so that the end-to-end tests run the same program. `src/main.rs` only calls [`main`].

mod access;
mod commands;
mod convert;
#[cfg(test)]
mod manual_tests;
mod output;
mod shell;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tidemark_protocol::node::Role;

use crate::commands::{
    audit, cell, cluster, dev, health, recover, restore, serve, token, transfer, verify, wan,
};

/// The exit code of `verify` if it found no damage but could not read everything.
const EXIT_UNREAD: u8 = 2;

/// A self-hosted, globally replicated edge SQL database in the manner of Cloudflare D1.
#[derive(Parser, Debug)]
#[command(name = "tidemark", version, max_term_width = 100)]
struct CommandLine {
    /// What to do; nothing starts a dev cluster
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run a primary and replicas an ocean apart in this process, with a sample database
    Dev(dev::Args),
    /// Serve the primary copy of every database
    Primary(serve::Args),
    /// Serve read-only copies in another region; writes are handed on to the primary
    Replica(serve::Args),
    /// Make what the nodes of a secure cluster need: keys, certificates, configuration
    Cluster(cluster::Args),
    /// Look at a cell and change who is in it
    Cell(cell::Args),
    /// Type SQL, see rows, bookmarks and who served them
    Shell(shell::Args),
    /// Bring a file into a database: SQL, a SQLite file, CSV or JSON
    Import(transfer::ImportArgs),
    /// Write a database to a file: SQL, a SQLite file, CSV or JSON
    Export(transfer::ExportArgs),
    /// Convert a file for the node that started this process
    #[command(hide = true)]
    Convert,
    /// Compare positions and checksums of all databases on several nodes, or look at the files of one that does not run
    Verify(verify::Args),
    /// Write past states of databases as SQLite files, out of the history that a voter keeps
    Restore(restore::Args),
    /// Find the newest state of every database in what is left of a cluster, and make a cell of these
    Recover(recover::Args),
    /// Make keys, and tokens that say who may do what, without a server
    Token(token::Args),
    /// Show who did what, and was refused what
    Audit(audit::Args),
    /// Ask a node whether it can serve; the exit code tells
    Health(health::Args),
    /// Stand between the regions of a cluster on one machine: delay, cut and heal the ways between them
    Wan(wan::Args),
}

/// Runs the program of this process's command line.
pub fn main() -> ExitCode {
    tidemark_net::choose_cryptography();
    let CommandLine { command } = CommandLine::parse();
    match run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Logging may not have been started.
            eprintln!("tidemark: {error:#}");
            if let Some(hint) = access::hint(&error) {
                eprintln!("{hint}");
            }
            if error.is::<verify::Unread>() {
                return ExitCode::from(EXIT_UNREAD);
            }
            ExitCode::FAILURE
        }
    }
}

fn run(command: Option<Command>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(tidemark_host::SQL_THREADS_MAX)
        .build()?;
    let done = runtime.block_on(async {
        match command {
            None => dev::run(dev::Args::default()).await,
            Some(Command::Dev(args)) => dev::run(args).await,
            Some(Command::Primary(args)) => serve::run(Role::Primary, args).await,
            Some(Command::Replica(args)) => serve::run(Role::Replica, args).await,
            Some(Command::Cluster(args)) => cluster::run(&args),
            Some(Command::Cell(args)) => cell::run(args).await,
            Some(Command::Shell(args)) => shell::run(args).await,
            Some(Command::Import(args)) => transfer::import(args).await,
            Some(Command::Export(args)) => transfer::export(args).await,
            Some(Command::Convert) => commands::convert::run(),
            Some(Command::Verify(args)) => verify::run(args).await,
            Some(Command::Restore(args)) => restore::run(args).await,
            Some(Command::Recover(args)) => recover::run(args).await,
            Some(Command::Token(args)) => token::run(args).await,
            Some(Command::Audit(args)) => audit::run(args).await,
            Some(Command::Health(args)) => health::run(args).await,
            Some(Command::Wan(args)) => wan::run(args).await,
        }
    });
    // A read that is still running has no client left.
    runtime.shutdown_background();
    done
}
