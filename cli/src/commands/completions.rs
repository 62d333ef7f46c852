//! `tidemark completions`: prints the script with which a shell completes commands and flags.

use std::io::Write as _;

use clap_complete::Shell;

use crate::{help, terminal};

const INSTALL_HELP: &str = "\
Add a line to your shell's startup file:
  ~/.bashrc                    eval \"$(tidemark completions bash)\"
  ~/.zshrc, after compinit     source <(tidemark completions zsh)
  ~/.config/fish/config.fish   tidemark completions fish | source";

#[derive(clap::Args, Debug)]
#[command(after_help = INSTALL_HELP)]
pub(crate) struct Args {
    /// Shell that will read the script
    shell: Shell,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    // Filter out hidden commands, which the generator would offer. Use a buffer, because it panics on a write error.
    let all = help::command();
    let shown = all.get_subcommands().filter(|it| !it.is_hide_set());
    let mut program = clap::Command::new("tidemark")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommands(shown.cloned());
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, "tidemark", &mut script);
    Ok(terminal::stdout().write_all(&script)?)
}
