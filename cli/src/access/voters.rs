//! Updates the voters' URLs in the connection that `tidemark login` saved, so that it works after voters are replaced.
//!
//! The new URLs will receive the saved token, so they are only fetched from a voter that is already saved.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidemark_client::NodeStatus;
use tidemark_protocol::cell::CellStatus;
use tidemark_protocol::steps_down_from_tls;
use tokio::time::timeout;

use super::{Access, SavedConnection};

/// How long a voter may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the URLs of a cell's voters.
fn voter_urls(cell: &CellStatus) -> impl Iterator<Item = &str> {
    let voters = cell.members.iter().filter(|it| it.voter);
    voters.map(|it| it.url.trim_end_matches('/'))
}

impl Access {
    /// Asks the member of a cell at `url` for its status, and for its view of the cell.
    pub(crate) async fn cell_status(&self, url: &str) -> anyhow::Result<(NodeStatus, CellStatus)> {
        let client = self.client(url).deadline(STATUS_TIMEOUT).build()?;
        let status = timeout(STATUS_TIMEOUT, client.node_summary()).await;
        let status = status.with_context(|| format!("{url} does not answer"))??;
        let cell = status.cell.clone();
        let cell =
            cell.with_context(|| format!("{url} is a replica: name a member of the cell"))?;
        Ok((status, cell))
    }
}

impl SavedConnection {
    /// Records which saved URLs belong to the voters of `cell`. Only those URLs are later updated automatically.
    pub(crate) fn mark_voters(&mut self, cell: &CellStatus) {
        let saved = voter_urls(cell).filter(|url| self.has_url(url));
        self.voters = saved.map(str::to_owned).collect();
    }

    /// Returns the connection with the present voters, if a saved one has left the cell or the leader is not saved.
    pub(super) async fn with_present_voters(&self, access: &Access) -> Option<Self> {
        let ask = async |url: &String| access.cell_status(url).await.ok();
        let mut answers = FuturesUnordered::from_iter(self.voters.iter().map(ask));
        let mut cells = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Some((status, cell)) if status.leading => return self.with_voters_of(&cell),
                Some((_, cell)) => cells.push(cell),
                None => {}
            }
        }
        self.with_voters_of(cells.iter().max_by_key(|it| (it.term, it.applied))?)
    }

    fn with_voters_of(&self, cell: &CellStatus) -> Option<Self> {
        let voters = Vec::from_iter(voter_urls(cell).map(str::to_owned));
        let leader = cell
            .members
            .iter()
            .find(|it| Some(it.node) == cell.leader)?;
        let is_current =
            self.has_url(&leader.url) && self.voters.iter().all(|url| voters.contains(url));
        let drops_tls = voters.iter().any(|it| steps_down_from_tls(&self.urls, it));
        if is_current || drops_tls || cell.changing || voters.is_empty() {
            return None;
        }
        let mut new = self.clone();
        let has_left = |url: &String| {
            let url = url.trim_end_matches('/').to_owned();
            self.voters.contains(&url) && !voters.contains(&url)
        };
        new.urls.retain(|url| !has_left(url));
        let added = voters.iter().filter(|url| !self.has_url(url));
        new.urls.extend(added.cloned());
        new.voters = voters;
        Some(new)
    }
}
