//! Tests of the manual: its commands exist, and its links lead somewhere.

#![allow(clippy::unwrap_used)]

mod references;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser as _;

use crate::CommandLine;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Lists the Markdown files below a folder, without those of builds and installed packages.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(pages(&entry.path()));
        } else if name.ends_with(".md") {
            found.push(entry.path());
        }
    }
    found
}

/// Returns the arguments of each of the manual's command lines that begins with `program`.
fn commands(program: &str) -> Vec<Vec<String>> {
    let mut manual = pages(&repository().join("docs"));
    manual.push(repository().join("README.md"));
    let mut commands = Vec::new();
    for page in manual {
        let text = fs::read_to_string(page).unwrap().replace("\\\n", "");
        let examples = text.split("```console\n").skip(1);
        let lines = examples.flat_map(|rest| rest.split_once("```").unwrap().0.lines());
        // A command may also give a variable its value: `NAME=$(command)`.
        let lines = lines.map(|line| {
            let assigned = line.strip_suffix(')').and_then(|it| it.split_once("=$("));
            assigned.map_or(line.trim_start(), |(_, command)| command)
        });
        // Skip lines with variables, which only a shell can expand.
        let lines = lines.filter(|line| !line.contains("$PWD") && !line.contains("$BEFORE"));
        for arguments in lines.filter_map(|line| line.strip_prefix(program)) {
            // `shlex` drops comments, but knows no redirection.
            let words = shlex::split(arguments).unwrap().into_iter();
            let words = words.take_while(|word| !word.ends_with('>'));
            commands.push(words.filter(|word| word != "…").collect());
        }
    }
    commands
}

/// Reads a page without its blocks of code.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).unwrap();
    text.split("\n```").step_by(2).collect()
}

/// Returns the targets of a page's links and images.
fn links(page: &Path) -> Vec<String> {
    let text: String = prose(page).split('`').step_by(2).collect();
    let targets = text.split("](").skip(1);
    targets
        .filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()))
        .collect()
}

/// Returns the anchors that GitHub makes of a page's headings.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '_');
        let title = title.replace(' ', "-");
        title.chars().filter(kept).collect::<String>()
    };
    let text = prose(page);
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(anchor).collect()
}

#[test]
fn commands_of_the_manual_exist() {
    let installed = commands("tidemark ");
    let built = commands("cargo tidemark ");
    assert!(installed.len() >= 20, "{installed:?}");
    assert!(!built.is_empty());
    for words in installed.iter().chain(&built) {
        let line = std::iter::once("tidemark").chain(words.iter().map(String::as_str));
        CommandLine::try_parse_from(line).unwrap_or_else(|error| panic!("{words:?}: {error}"));
    }
}

#[test]
fn site_has_every_page() {
    let docs = repository().join("docs");
    let listed = links(&docs.join("SUMMARY.md"));
    let mut missing = pages(&docs);
    missing.retain(|page| !listed.iter().any(|link| docs.join(link) == *page));
    assert_eq!(missing, [docs.join("SUMMARY.md")]);
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in pages(repository()) {
        for link in links(&page).iter().filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let target = match path {
                "" => page.clone(),
                _ => page.parent().unwrap().join(path),
            };
            let resolves = target.exists()
                && (anchor.is_empty() || anchors(&target).iter().any(|known| known == anchor));
            if !resolves {
                broken.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    assert!(checked >= 100, "found only {checked} links");
}
