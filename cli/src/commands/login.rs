//! `tidemark login` saves a connection, and `tidemark logout` deletes it.

use std::io::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use tidemark_server::config::list_item;

use crate::access::{NodeArgs, SavedConnection};
use crate::progress;
use crate::terminal::{self, note};

/// How long the node may take to accept the token.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Base URL of a node; it takes the place of --url
    #[arg(value_name = "URL", value_delimiter = ',', value_parser = list_item::<String>)]
    named: Vec<String>,

    #[command(flatten)]
    nodes: NodeArgs,
}

/// Saves the connection, if a node accepts it.
pub(crate) async fn login(Args { named, mut nodes }: Args) -> anyhow::Result<()> {
    if !named.is_empty() {
        nodes.urls = named.into();
    }
    let (path, mut saved) = (SavedConnection::path()?, nodes.to_saved()?);
    let (urls, shown) = (
        tidemark_host::redact::secrets(&saved.urls.join(", ")),
        path.display(),
    );
    // Use `saved` and not `nodes`: the token file may be a pipe, which can be read only once.
    let client = NodeArgs::from(saved.clone()).client(LOGIN_TIMEOUT)?;
    let checked = progress::with_spinner(format!("asking {urls}"), client.node_summary()).await;
    let status = checked.with_context(|| format!("nothing was saved: ask {urls}"))?;
    if let Some(cell) = &status.cell {
        if cell.members.is_empty() {
            note!(
                "warning: the cell has not formed yet. Log in again once it has, so that the saved connection follows its voters"
            );
        }
        saved.mark_voters(cell);
    }
    saved
        .write(&path)
        .with_context(|| format!("write '{shown}'"))?;
    writeln!(terminal::stdout(), "connected to {urls}; saved in {shown}")?;
    Ok(())
}

pub(crate) fn logout() -> anyhow::Result<()> {
    let (path, mut out) = (SavedConnection::path()?, terminal::stdout());
    if path.is_file() {
        std::fs::remove_file(&path).with_context(|| format!("remove '{}'", path.display()))?;
        writeln!(out, "removed {}", path.display())?;
    } else {
        writeln!(out, "no connection is saved")?;
    }
    Ok(())
}
