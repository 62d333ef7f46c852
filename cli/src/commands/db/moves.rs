//! `tidemark db move` begins, watches or cancels the move of a database.

use std::time::Duration;

use anyhow::bail;
use indicatif::HumanBytes;
use tidemark_client::{CellId, MoveState, MoveStatus, MoveTo};
use tidemark_server::config::Period;

use super::Databases;
use crate::progress::{Progress, with_spinner};
use crate::terminal;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Without --to, --cell or --cancel, this shows where the database is and how far its move has come."
)]
pub(super) struct Args {
    /// Name or UUID
    database: String,
    /// Move it to a cell in this region, such as weur
    #[arg(long, value_name = "REGION", group = "action")]
    to: Option<String>,
    /// Move it to the cell of this number
    #[arg(long, value_name = "NUMBER", group = "action")]
    cell: Option<CellId>,
    /// Cancel its move
    #[arg(long, group = "action")]
    cancel: bool,
    /// How long to wait for the move, which continues anyway. With 0s, return once it has begun
    #[arg(long, value_name = "TIME", default_value = "1h")]
    wait: Period,
}

impl Databases {
    pub(super) async fn move_database(&self, args: Args) -> anyhow::Result<()> {
        let name = &args.database;
        let status = match args.cell.map(MoveTo::Cell).or(args.to.map(MoveTo::Region)) {
            Some(to) => self.begin_move(name, to, args.wait.0).await?,
            None if args.cancel => self.cancel_move(name).await?,
            None => with_spinner("asking the leader", self.client.move_status(name)).await?,
        };
        self.print(&status, status_text(name, &status))
    }

    async fn begin_move(
        &self,
        name: &str,
        to: MoveTo,
        wait: Duration,
    ) -> anyhow::Result<MoveStatus> {
        let begun = with_spinner("beginning the move", self.client.move_database(name, to)).await?;
        if begun.state != MoveState::Refused {
            self.warn_without_backup(name, begun.to_cell).await;
        }
        match begun.state {
            MoveState::Refused => bail!(status_text(name, &begun)),
            MoveState::None | MoveState::Done => return Ok(begun),
            MoveState::Queued | MoveState::Copying if wait.is_zero() => return Ok(begun),
            MoveState::Queued | MoveState::Copying => {}
        }
        if !self.json {
            let cancel = self.nodes.command_line(&["db", "move", name, "--cancel"]);
            terminal::note!(
                "moving {name} to {}. Ctrl-C ends only the wait; to end the move: {cancel}",
                target(&begun)
            );
        }
        let bar = Progress::bytes("copying", begun.total_bytes);
        let mut obstacle = None;
        let show = |status: &MoveStatus| {
            let is_copied = status.copied_bytes >= status.total_bytes;
            bar.set_message(match (status.state, is_copied) {
                (MoveState::Queued, _) => "queued",
                (_, false) => "copying",
                (_, true) => "finishing",
            });
            bar.set_length(status.total_bytes);
            bar.set_position(status.copied_bytes.min(status.total_bytes));
            if let Some(reason) = &status.reason
                && obstacle != status.reason
            {
                terminal::note!("the move waits: {reason}");
                obstacle = Some(reason.clone());
            }
        };
        Ok(self.client.wait_for_move(name, begun, wait, show).await?)
    }

    async fn cancel_move(&self, name: &str) -> anyhow::Result<MoveStatus> {
        let status = with_spinner("cancelling", self.client.cancel_move(name)).await?;
        let text = status_text(name, &status);
        match status.state {
            MoveState::Refused => Ok(status),
            MoveState::None => bail!("there is no move to cancel: {text}"),
            MoveState::Queued | MoveState::Copying | MoveState::Done => {
                bail!("it is too late to cancel: {text}")
            }
        }
    }
}

fn status_text(name: &str, status: &MoveStatus) -> String {
    let (here, there) = (
        format!("{} (cell {})", status.region, status.cell),
        target(status),
    );
    let text = match status.state {
        MoveState::None | MoveState::Done => format!("{name} is in {here}"),
        MoveState::Queued => format!("{name} waits to move from {here} to {there}"),
        MoveState::Copying => format!(
            "{name} is moving from {here} to {there}, {} of {} copied",
            HumanBytes(status.copied_bytes.min(status.total_bytes)),
            HumanBytes(status.total_bytes)
        ),
        MoveState::Refused => format!("{name} stays in {here}, and did not move to {there}"),
    };
    match &status.reason {
        Some(reason) => format!("{text}: {reason}"),
        None => text,
    }
}

fn target(status: &MoveStatus) -> String {
    match (&status.to_region, status.to_cell) {
        (Some(region), Some(cell)) => format!("{region} (cell {cell})"),
        _ => "another cell".to_owned(),
    }
}
