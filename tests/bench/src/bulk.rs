//! An import of 50 MB, as a load beside what is measured.

use std::fmt::Write as _;
use std::path::Path;

use tidemark_tests::Node;

const FILE: &str = "bulk.sql";

/// Writes the file for [`import`] into `folder`. It fills the table `bulk`.
pub(crate) fn write_file(folder: &Path) -> anyhow::Result<()> {
    let mut file =
        "DROP TABLE IF EXISTS bulk; CREATE TABLE bulk (id INTEGER PRIMARY KEY, v);\n".to_owned();
    for id in 0..200_000 {
        let text = String::from_iter((0..215).map(|_| fastrand::alphanumeric()));
        writeln!(file, "INSERT INTO bulk VALUES ({id}, '{text}');")?;
    }
    Ok(std::fs::write(folder.join(FILE), file)?)
}

/// Runs `tidemark import` on the file in `folder`.
pub(crate) async fn import(node: &Node, folder: &Path, database: &str) -> anyhow::Result<()> {
    let words = ["import", FILE, "--database", database];
    let output = node.command(folder, &words).await;
    let error = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{error}");
    Ok(())
}
