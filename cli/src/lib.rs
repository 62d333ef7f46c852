//! The `tidemark` program.
//!
//! | module | holds |
//! |---|---|
//! | `commands` | the subcommands |
//! | `shell` | `tidemark shell` |
//!
//! This is a library so that the end-to-end tests run the same program. `src/main.rs` only calls [`main`].

mod access;
mod commands;
mod help;
#[cfg(test)]
mod manual_tests;
mod moment;
mod output;
mod progress;
mod shell;
mod terminal;
mod usage_error;

use std::process::ExitCode;

use clap::{FromArgMatches as _, Parser, Subcommand};
use tidemark_protocol::node::Role;

pub use crate::access::use_configuration_folder;
use crate::commands::{
    audit, cells, changes, cluster, completions, db, dev, health, login, mcp, migrations, query,
    recover, serve, statements, token, top, transfer, usage, verify, voters, wan,
};
use crate::progress::with_spinner;
use crate::terminal::note;

/// The exit code of `verify` if it found no damage but could not read everything.
const EXIT_UNREADABLE: u8 = 2;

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
    /// Run a local cluster with a sample database (the default command)
    Dev(dev::Args),
    /// Run a node that stores all databases and takes writes
    Primary(serve::Args),
    /// Run a node that answers reads from copies and forwards writes
    Replica(serve::Args),
    /// Create the keys, certificates and configuration of a cluster
    Cluster(cluster::Args),
    /// Show the voters of a cell, remove one, or change the leader
    #[command(alias = "cell")]
    Voters(voters::Args),
    /// List the cells; drain, remove or rejoin one
    Cells(cells::Args),
    /// Run SQL, interactively or from a script
    Shell(shell::Args),
    /// Run one SELECT on all databases of a pattern, and combine their rows
    Query(query::Args),
    /// Collect the usage of all databases, for billing
    Usage(usage::Args),
    /// Create, list and apply numbered SQL files, as wrangler does
    Migrations(migrations::Args),
    /// Check the named statements of an app, and generate their types
    Statements(statements::Args),
    /// Create, list, delete, branch and restore databases
    Db(db::Args),
    /// Give a coding agent tools for your databases, by the Model Context Protocol
    Mcp(mcp::Args),
    /// Save a node's URL and your token for all later commands
    Login(login::Args),
    /// Forget the saved connection
    Logout,
    /// Load a file into a database: SQL, SQLite, CSV or JSON
    Import(transfer::ImportArgs),
    /// Write a database to a file: SQL, SQLite, CSV or JSON
    Export(transfer::ExportArgs),
    /// Print the changed rows of a database as they come, or post them to a webhook
    Changes(changes::Args),
    /// Convert a file for the node that started this process
    #[command(hide = true)]
    Convert,
    /// Compare the copies of running nodes, or check the files of a stopped one
    Verify(verify::Args),
    /// The former name of `recover --at` and `recover --database`
    #[command(hide = true)]
    Restore(recover::RestoreArgs),
    /// Rebuild a cluster, or SQLite files, from disks and backups
    Recover(recover::Args),
    /// Create and revoke access tokens
    Token(token::Args),
    /// Show who did what, and what was refused
    Audit(audit::Args),
    /// Show the databases that cost a node most right now
    Top(top::Args),
    /// Check whether a node can serve; the exit code is 0 if it can
    Health(health::Args),
    /// Emulate slow and broken links between regions on one machine
    Wan(wan::Args),
    /// Print the completion script for bash, zsh, fish or another shell
    Completions(completions::Args),
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    tidemark_net::install_crypto_provider();
    let matches = help::command().try_get_matches();
    let parsed = matches.and_then(|matches| CommandLine::from_arg_matches(&matches));
    let CommandLine { command } = parsed.unwrap_or_else(|error| usage_error::exit(error));
    match run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Print directly, because logging may not have been started.
            note!("tidemark: {error:#}");
            if let Some(hint) = access::hint(&error) {
                note!("{hint}");
            }
            if error.is::<tidemark_recovery::verify::Unread>() {
                return ExitCode::from(EXIT_UNREADABLE);
            }
            ExitCode::FAILURE
        }
    }
}

fn run(command: Option<Command>) -> anyhow::Result<()> {
    use Command::{Dev, Primary, Recover, Replica, Restore};

    if let None | Some(Dev(_) | Primary(_) | Replica(_) | Recover(_) | Restore(_)) = command {
        tidemark_host::close_new_files();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(tidemark_host::budget::Sizes::default().sql_threads)
        .build()?;
    let done = runtime.block_on(async {
        match command {
            None => dev::run(dev::Args::default()).await,
            Some(Command::Dev(args)) => dev::run(args).await,
            Some(Command::Primary(args)) => serve::run(Role::Primary, args).await,
            Some(Command::Replica(args)) => serve::run(Role::Replica, args).await,
            Some(Command::Cluster(args)) => cluster::run(&args),
            Some(Command::Voters(args)) => {
                with_spinner("waiting for the cell", voters::run(args)).await
            }
            Some(Command::Cells(args)) => cells::run(args).await,
            Some(Command::Db(args)) => db::run(args).await,
            Some(Command::Mcp(args)) => mcp::run(args).await,
            Some(Command::Login(args)) => login::login(args).await,
            Some(Command::Logout) => login::logout(),
            Some(Command::Shell(args)) => shell::run(args).await,
            Some(Command::Query(args)) => query::run(args).await,
            Some(Command::Usage(args)) => usage::run(args).await,
            Some(Command::Migrations(args)) => migrations::run(args).await,
            Some(Command::Statements(args)) => statements::run(args),
            Some(Command::Import(args)) => transfer::import(args).await,
            Some(Command::Export(args)) => transfer::export(args).await,
            Some(Command::Changes(args)) => changes::run(args).await,
            Some(Command::Convert) => commands::convert::run(),
            Some(Command::Verify(args)) => with_spinner("verifying", verify::run(args)).await,
            Some(Command::Restore(args)) => {
                with_spinner("restoring", recover::run_restore(args)).await
            }
            Some(Command::Recover(args)) => with_spinner("recovering", recover::run(args)).await,
            Some(Command::Token(args)) => {
                with_spinner("waiting for the node", token::run(args)).await
            }
            Some(Command::Audit(args)) => {
                with_spinner("reading the audit trail", audit::run(args)).await
            }
            Some(Command::Top(args)) => top::run(args).await,
            Some(Command::Health(args)) => {
                with_spinner("waiting for the node", health::run(args)).await
            }
            Some(Command::Completions(args)) => completions::run(&args),
            Some(Command::Wan(args)) => wan::run(args).await,
        }
    });
    // Do not wait for blocking tasks: a read that is still running has no client left.
    runtime.shutdown_background();
    done
}
