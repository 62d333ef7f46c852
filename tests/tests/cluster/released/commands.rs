//! Every command, flag and environment variable of an earlier release is there still.

use std::collections::BTreeSet;
use std::process::Command;

use super::{RELEASES, text};
use crate::node_program;

#[test]
fn commands_flags_and_variables_of_earlier_releases_are_there() {
    let mut now = surface(&mut Vec::new());
    if let Some(file) = std::env::var_os("TIDEMARK_COMMANDS_FILE") {
        let lines: Vec<_> = now.iter().map(String::as_str).collect();
        std::fs::write(file, lines.join("\n") + "\n").expect("write the list");
    }
    for former in ["cell", "restore"] {
        now.extend(surface(&mut vec![former.to_owned()]));
    }
    assert!(
        !is_accepted("tidemark primary --archives")
            && !is_accepted("tidemark recover TIDEMARK_ARCHIVES")
    );
    for release in RELEASES {
        let kept = text(release, "commands.txt");
        let is_lost = |line: &&str| !now.contains(*line) && !is_accepted(line);
        let lost: Vec<_> = kept.lines().filter(is_lost).collect();
        assert!(
            lost.is_empty(),
            "gone since {release}:\n{}",
            lost.join("\n")
        );
    }
}

/// Whether the program reads a flag or a variable that its help does not name. It then complains about an empty value.
fn is_accepted(line: &str) -> bool {
    let mut words = Vec::from_iter(line.split(' ').skip(1));
    let (mut command, last) = (Command::new(node_program()), words.pop().expect("a name"));
    match last.starts_with('-') {
        true => command.args(words).args([last, ""]),
        false => command.args(words).env(last, ""),
    };
    // A node that ignores the name must not start.
    let said = command
        .env("TIDEMARK_CONFIG", "/nowhere")
        .output()
        .expect("run the program")
        .stderr;
    let said = String::from_utf8_lossy(&said);
    said.contains("invalid value") || said.contains("a value is required")
}

/// A line for each command, and for each flag and variable that its help names, commands below it included.
fn surface(command: &mut Vec<String>) -> BTreeSet<String> {
    let print = |flag| {
        let help = Command::new(node_program())
            .args(&*command)
            .arg(flag)
            .output();
        String::from_utf8(help.expect("run the program").stdout).expect("a text")
    };
    let mut help = print("--help");
    if help.contains("--help-all") {
        help = print("--help-all");
    }
    let name = ["tidemark"]
        .into_iter()
        .chain(command.iter().map(String::as_str));
    let name = name.collect::<Vec<_>>().join(" ");
    let mut lines = BTreeSet::from([name.clone()]);
    let mut commands = Vec::new();
    let mut in_commands = false;
    for line in help.lines() {
        let entry = line.trim_start();
        let indent = line.len() - entry.len();
        if indent == 0 {
            in_commands = line.to_lowercase().ends_with("commands:");
        } else if in_commands && indent == 2 {
            commands.extend(entry.split_whitespace().next().map(str::to_owned));
        } else if entry.starts_with('-') {
            let flags = entry
                .split([' ', ','])
                .take_while(|word| word.is_empty() || word.starts_with('-'));
            lines.extend(
                flags
                    .filter(|flag| !flag.is_empty())
                    .map(|flag| format!("{name} {flag}")),
            );
        }
    }
    // A line may break before the name.
    for rest in help.split("[env:").skip(1) {
        let variable = rest.trim_start().split(['=', ']']).next().expect("a name");
        lines.insert(format!("{name} {variable}"));
    }
    for below in commands.into_iter().filter(|below| below != "help") {
        command.push(below);
        lines.extend(surface(command));
        command.pop();
    }
    lines
}
