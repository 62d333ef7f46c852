//! Generates the manual's lists of commands, settings and routes from the program. `TIDEMARK_BLESS=1` rewrites them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use clap::{Arg, Command};
use serde_json::Value;

use super::repository;
use crate::help;

/// A page is written by hand up to this line.
const MARK: &str = "<!-- A test generates the rest of this page. -->\n";
const NODES: [&str; 2] = ["primary", "replica"];

#[track_caller]
fn check(page: &str, generated: &str) {
    let path = repository().join("docs/reference").join(page);
    let text = fs::read_to_string(&path).unwrap();
    let (head, rest) = text.split_once(MARK).unwrap();
    if std::env::var_os("TIDEMARK_BLESS").is_some() {
        return fs::write(&path, [head, MARK, generated].concat()).unwrap();
    }
    assert!(
        rest == generated,
        "{page} is out of date: run this test with TIDEMARK_BLESS=1"
    );
}

/// Turns plain text into one line of Markdown. Code between backticks stays code.
fn markdown(text: &str) -> String {
    let lines = Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty()));
    let mut written = String::new();
    let mut is_code = false;
    for (number, line) in lines.iter().enumerate() {
        if number > 0 {
            written += if written.ends_with('.') { " " } else { ". " };
        }
        for character in line.chars() {
            is_code ^= character == '`';
            if character == '|' || !is_code && "*<".contains(character) {
                written.push('\\');
            }
            written.push(character);
        }
    }
    written
}

/// Returns an argument's name as it is typed, and its meaning in Markdown.
fn describe(argument: &Arg) -> (String, String) {
    let short = argument.get_short().map(|short| format!("-{short},"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let takes_value = argument.get_action().takes_values();
    let value = argument.get_value_names().filter(|_| takes_value);
    let words = [short, long, value.map(|names| names[0].to_string())];
    let name = Vec::from_iter(words.into_iter().flatten()).join(" ");

    let help = argument.get_long_help().or(argument.get_help());
    let mut text = help.map(ToString::to_string).unwrap_or_default();
    if takes_value {
        let values = argument.get_possible_values();
        let values = Vec::from_iter(values.iter().map(|it| it.get_name()));
        if !values.is_empty() {
            write!(text, " [one of: {}]", values.join(", ")).unwrap();
        }
        if let Some(default) = argument.get_default_values().first() {
            write!(text, " [default: {}]", default.display()).unwrap();
        }
    }
    if let Some(variable) = argument.get_env().filter(|_| !argument.is_hide_env_set()) {
        write!(text, " [env: {}]", variable.display()).unwrap();
    }
    (name, markdown(&text))
}

fn is_shown(argument: &Arg) -> bool {
    !argument.is_hide_set() && !argument.get_id().as_str().starts_with("help")
}

/// The anchor of the command under which each flag is explained, by the flag's name and meaning.
type Explained = BTreeMap<(String, String), String>;

/// Explains a command's arguments. A flag that an earlier command has with the same meaning gets only a link.
fn write_arguments(command: &Command, explained: &mut Explained, page: &mut String) {
    let anchor = command.get_bin_name().unwrap().replace(' ', "-");
    let mut items = String::new();
    let mut links = Vec::new();
    for argument in command.get_arguments().filter(|it| is_shown(it)) {
        let description = describe(argument);
        let place = match argument.get_help_heading() {
            Some("Connection") => Some("connect-to-a-node"),
            _ => explained.get(&description).map(String::as_str),
        };
        if let Some((flag, place)) = argument.get_long().zip(place) {
            links.push(format!("[`--{flag}`](#{place})"));
        } else {
            writeln!(items, "- `{}`: {}", description.0, description.1).unwrap();
            explained.insert(description, anchor.clone());
        }
    }
    if !items.is_empty() {
        write!(page, "\n{items}").unwrap();
    }
    if !links.is_empty() {
        write!(page, "\nShared flags: {}.\n", links.join(", ")).unwrap();
    }
}

fn write_commands(parent: &Command, depth: usize, explained: &mut Explained, page: &mut String) {
    for command in parent.get_subcommands() {
        let name = command.get_name();
        if command.is_hide_set() || name == "help" || NODES.contains(&name) {
            continue;
        }
        let (level, title) = ("#".repeat(depth), command.get_bin_name().unwrap());
        let about = markdown(&command.get_about().unwrap().to_string());
        write!(page, "\n{level} {title}\n\n{about}.\n").unwrap();
        let usage = command.clone().render_usage().to_string();
        let usage = usage
            .trim_start_matches("Usage: ")
            .replace(" [OPTIONS]", "");
        if usage.trim_end_matches(" <COMMAND>") != title {
            write!(page, "\n`{usage}`\n").unwrap();
        }
        write_arguments(command, explained, page);
        write_commands(command, depth + 1, explained, page);
    }
}

/// Returns a setting's row. It leaves out the variable if that follows from the flag, as the page's introduction says.
fn row_of_setting(argument: &Arg) -> String {
    let (name, meaning) = describe(argument);
    let flag = argument.get_long().unwrap();
    let variable = flag.to_uppercase().replace('-', "_");
    let meaning = meaning.replace(&format!(" [env: TIDEMARK_{variable}]"), "");
    format!("| `{name}` | {meaning} |\n")
}

#[test]
fn list_of_commands_is_current() {
    let mut program = help::command();
    program.build();
    let mut page = String::new();
    write_commands(&program, 2, &mut Explained::new(), &mut page);
    check("commands.md", &page);
}

#[test]
fn list_of_settings_is_current() {
    let mut program = help::command();
    program.build();
    let arguments = program.find_subcommand(NODES[0]).unwrap().get_arguments();
    let arguments = Vec::from_iter(arguments.filter(|it| is_shown(it)));
    let mut page = String::new();
    for group in arguments.chunk_by(|a, b| a.get_help_heading() == b.get_help_heading()) {
        let heading = group[0].get_help_heading().unwrap();
        write!(
            page,
            "\n## {heading}\n\n| argument | meaning |\n|---|---|\n"
        )
        .unwrap();
        page.extend(group.iter().copied().map(row_of_setting));
    }
    check("settings.md", &page);
}

#[test]
fn list_of_routes_is_current() {
    let description = fs::read(repository().join("crates/gateway/openapi.json")).unwrap();
    let description: Value = serde_json::from_slice(&description).unwrap();
    let text = |value: &Value| markdown(value.as_str().unwrap());
    let mut page = String::new();
    for tag in description["tags"].as_array().unwrap() {
        let mut rows = BTreeMap::new();
        for (path, methods) in description["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                if operation["tags"][0] == tag["name"] {
                    rows.insert((path, method.to_uppercase()), text(&operation["summary"]));
                }
            }
        }
        write!(page, "\n## {}\n", text(&tag["name"])).unwrap();
        if let Some(about) = tag.get("description") {
            write!(page, "\n{}\n", text(about)).unwrap();
        }
        page += "\n| route | purpose |\n|---|---|\n";
        for ((path, method), summary) in rows {
            writeln!(page, "| `{method} {path}` | {summary} |").unwrap();
        }
    }
    check("routes.md", &page);
}
