//! Arranges the help: commands and flags in groups, and the most needed first.

use std::fmt::Write as _;

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use crate::CommandLine;

/// A help section: its heading, and its space-separated command or flag names. `*` means all remaining flags.
type Group = (&'static str, &'static str);

const COMMANDS: [Group; 4] = [
    ("Setup commands", "dev login logout completions"),
    (
        "Database commands",
        "db shell query migrations statements import export changes usage mcp",
    ),
    (
        "Cluster commands",
        "primary replica cluster voters cells token wan",
    ),
    (
        "Checking and recovery commands",
        "health top audit verify recover",
    ),
];

const CONNECTION: Group = ("Connection", "url token token-file tls-ca");

const PRIMARY_FIRST: Group = ("Most used", "data listen region token-file config");
const REPLICA_FIRST: Group = ("Most used", "upstream data listen region config");
const VOTERS: Group = (
    "Voters",
    "voter node-id join replace home lead-in database-size database-reads checkpoint-every",
);
const HISTORY: Group = (
    "History and backup",
    "history history-dir backup backup-key backup-jurisdiction backup-test-size",
);
const REPLICATION: Group = (
    "Replicas",
    "upstream parent copies copies-disk copies-idle pin replication-compression",
);
const NODE: [Group; 7] = [
    (
        "Cluster",
        "advertise credentials cluster cluster-secret-file cluster-secret replica-secret-file replica-secret via",
    ),
    (
        "Access",
        "token-file token token-key-file token-signing-key token-audience apps-file allow-origin data-key-file data-key-command",
    ),
    (
        "TLS",
        "tls-cert tls-key tls-ca plain-http node-certificates",
    ),
    (
        "Limits",
        "requests token-requests token-rows database-rows statements-deadline sql-time sql-limits \
         body-size answer-rows answer-size import-size spool-size spool-age",
    ),
    (
        "Tuning",
        "memory page-cache readers idle-wait open-databases scrub-every scrub-rate stop-delay stop-deadline *",
    ),
    ("Logging", "log log-format otlp-endpoint otlp-ratio"),
    ("Help", "help help-all"),
];
const NODE_FOOTER: &str = "A flag such as --data is also the variable TIDEMARK_DATA, and the key data of the --config file.";

/// Returns the program's command line, with its help arranged.
pub(crate) fn command() -> Command {
    let program = CommandLine::command().mut_subcommands(|command| match command.get_name() {
        "primary" => arrange_node_help(command, &[PRIMARY_FIRST, VOTERS, HISTORY], &[REPLICATION]),
        "replica" => arrange_node_help(command, &[REPLICA_FIRST, REPLICATION], &[VOTERS, HISTORY]),
        _ => arrange_client_help(command),
    });
    let template = overview(&program);
    hide_values_of_variables(program).help_template(template)
}

/// Any variable may hold a secret: a URL with its password, or a key where the name of its file belongs.
fn hide_values_of_variables(command: Command) -> Command {
    let command = command.mut_subcommands(hide_values_of_variables);
    command.mut_args(|flag| {
        let has_variable = flag.get_env().is_some();
        flag.hide_env_values(has_variable)
    })
}

/// Returns the template of the program's own help. clap cannot put commands into groups.
fn overview(program: &Command) -> String {
    let styles = program.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = "{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in COMMANDS {
        let _ = writeln!(text, "{header}{heading}:{header:#}"); // Writing to a String cannot fail.
        for name in names.split(' ') {
            let about = program.find_subcommand(name).and_then(Command::get_about);
            let about = about.cloned().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:12}{literal:#} {about}");
        }
        text.push('\n');
    }
    format!(
        "{text}{header}Options:{header:#}\n{{options}}\n\n`tidemark COMMAND --help` explains a command."
    )
}

/// Lists the connection flags (`--url`, `--token`, …) last in the help of a command and its subcommands.
fn arrange_client_help(command: Command) -> Command {
    let command = command.mut_subcommands(arrange_client_help);
    match flag_id(&command, "url") {
        Some(_) => group_flags(command, [&CONNECTION]),
        None => command,
    }
}

/// Arranges the help of `primary` or `replica`: one line per flag. Details and rare flags appear only in `--help-all`.
fn arrange_node_help(command: Command, own: &[Group], of_other_role: &[Group]) -> Command {
    let help = Arg::new("help").short('h').long("help");
    let help_all = Arg::new("help-all").long("help-all");
    let command = command
        .disable_help_flag(true)
        .arg(help.action(ArgAction::HelpShort).help("Print a summary"))
        .arg(
            help_all
                .action(ArgAction::HelpLong)
                .help("Print all flags with their details"),
        )
        .after_help(NODE_FOOTER);
    group_flags(command, own.iter().chain(&NODE).chain(of_other_role)).mut_args(|flag| {
        let heading = flag.get_help_heading();
        let is_of_other_role = of_other_role.iter().any(|group| Some(group.0) == heading);
        let is_hidden = is_of_other_role || flag.is_hide_short_help_set();
        let details = flag.get_long_help().or(flag.get_help());
        let mut details = details.map(ToString::to_string).unwrap_or_default();
        if let Some(variable) = flag.get_env() {
            let _ = write!(details, "\n\n[env: {}]", variable.display());
        }
        flag.long_help(details.replace("\n\n", "\n"))
            .hide_env(true)
            .hide_short_help(is_hidden)
    })
}

/// Puts flags under headings, in the given order. A flag belongs to the first group that names it.
fn group_flags<'g>(mut command: Command, groups: impl IntoIterator<Item = &'g Group>) -> Command {
    let (mut placed, groups) = (Vec::new(), Vec::from_iter(groups));
    let is_named = |flag: &str| {
        groups
            .iter()
            .any(|(_, names)| names.split(' ').any(|name| name == flag))
    };
    let flags = command.get_arguments().filter_map(Arg::get_long);
    let others = Vec::from_iter(flags.filter(|flag| !is_named(flag))).join(" ");
    for (heading, names) in &groups {
        for name in names.replace('*', &others).split(' ') {
            if let Some(id) = flag_id(&command, name).filter(|id| !placed.contains(id)) {
                // `mut_arg` also moves the flag to the end, and headings appear in the order of their flags.
                let place = |flag: Arg| flag.help_heading(*heading).display_order(placed.len());
                command = command.mut_arg(&id, place);
                placed.push(id);
            }
        }
    }
    command
}

fn flag_id(command: &Command, name: &str) -> Option<clap::Id> {
    let mut flags = command.get_arguments();
    let flag = flags.find(|flag| flag.get_long() == Some(name))?;
    Some(flag.get_id().clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_command_is_in_a_group() {
        let program = command();
        let shown = program.get_subcommands().filter(|it| !it.is_hide_set());
        let shown: BTreeSet<&str> = shown.map(Command::get_name).collect();
        let listed = COMMANDS.iter().flat_map(|(_, names)| names.split(' '));
        assert_eq!(shown, listed.collect());
        program.debug_assert();
    }

    #[test]
    fn help_of_a_node_is_short_and_begins_with_five_flags() {
        for role in ["primary", "replica"] {
            let program = command().term_width(100);
            let help = program.try_get_matches_from(["tidemark", role, "--help"]);
            let help = help.unwrap_err().to_string();
            assert!(help.lines().count() <= 90, "{help}");
            // A flag without a group would be listed before "Most used".
            let first = help.split("\n\n").nth(2).unwrap();
            assert!(first.starts_with("Most used:"), "{help}");
            assert_eq!(first.lines().skip(1).count(), 5, "{help}");
        }
    }
}
