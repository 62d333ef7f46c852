//! Makes nodes of the unpacked directories, and runs commands beside them.

use std::path::Path;

use tidemark_tests::{Node, STORED_ADDRESSES};

use crate::released::{HISTORY, SECRET, kept_node, tidemark, with_kept_files};

/// The directories of the voters, one for each cell.
pub(super) const CELLS: [&str; 2] = ["home", "far"];
/// The directories of the replicas.
pub(super) const REPLICAS: [&str; 2] = ["replica", "edge"];

/// The folder with the unpacked directories and keys.
pub(super) struct Kept<'d>(pub(super) &'d Path);

impl Kept<'_> {
    /// Runs `tidemark`, and returns its standard output.
    pub(super) fn run(&self, words: &[&str]) -> String {
        tidemark(self.0, words)
    }

    /// Runs `tidemark cells` at the home.
    pub(super) fn cells(&self, words: &[&str]) -> String {
        let access = ["--url", &home_url(), "--cluster-secret", SECRET];
        self.run(&[&["cells"], words, &access].concat())
    }

    /// Runs `tidemark restore`.
    pub(super) fn restore(&self, source: &[String], more: &[&str]) {
        let source: Vec<_> = source.iter().map(String::as_str).collect();
        self.run(&[&["restore", "--from"], &source[..], more].concat());
    }

    /// The place of a cell's backup, and the flags with its key and its jurisdiction's store.
    pub(super) fn backup(&self, cell: &str) -> Vec<String> {
        let root = self.0.display();
        let mut words = vec![
            format!("file://{root}/backup/{cell}"),
            format!("--archive-key={root}/archive.key"),
        ];
        // The kept backup has a database of this jurisdiction in the general store.
        words.extend(
            (cell == "far").then(|| format!("--backup-jurisdiction=eu=file://{root}/backup/eu")),
        );
        words
    }

    /// The kept voter of a cell, with its backup. It is not started.
    pub(super) fn voter(&self, cell: &str) -> Node {
        let mut voter = self.new_voter(cell, cell);
        voter.add_arguments(["--archive".to_owned()]);
        voter.add_arguments(self.backup(cell));
        with_kept_files(self.0, voter)
    }

    /// A voter without files, at the address of a cell's kept one.
    pub(super) fn new_voter(&self, name: &str, cell: &str) -> Node {
        let home = home_url();
        let (address, place) = match cell {
            "home" => (STORED_ADDRESSES[0], vec!["--region", "ENAM"]),
            _ => (
                STORED_ADDRESSES[1],
                vec!["--region", "WEUR", "--home", &home],
            ),
        };
        let url = format!("http://{address}");
        let words = ["primary", "--history", HISTORY, "--advertise", &url];
        let mut voter = kept_node(self.0, name, &[&words[..], &place].concat());
        voter.set_address(address);
        voter
    }

    /// A kept replica. It is not started.
    pub(super) fn replica(&self, name: &str) -> Node {
        let home = home_url();
        let mut words = vec!["replica", "--region", "APAC", "--upstream", &home];
        if name == "edge" {
            words.extend(["--copies", "asked", "--pin", "settler"]);
        }
        words.extend(["--copies-idle", "1h"]);
        with_kept_files(self.0, kept_node(self.0, name, &words))
    }
}

fn home_url() -> String {
    format!("http://{}", STORED_ADDRESSES[0])
}
