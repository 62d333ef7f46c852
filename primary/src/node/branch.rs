//! A database that begins with what another one holds, or held.

use tidemark_protocol::node::{Branch, CreateDatabase, DatabaseInfo};
use tidemark_protocol::{Failure, Seq};
use tokio::time::Instant;

use super::history::present;
use super::making::{New, Plan, check_size};
use crate::cell::Primary;
use crate::failures::{no_database, not_leading};

impl Primary {
    pub(super) async fn branch_database(&self, branch: Branch) -> Result<DatabaseInfo, Failure> {
        let limit = branch.deadline;
        let expires = Instant::now() + limit;
        self.make(self.plan_branch(branch), (limit, expires)).await
    }

    pub(super) async fn plan_branch(&self, branch: Branch) -> Result<Plan, Failure> {
        let Branch {
            source,
            at,
            name,
            request,
            deadline: _,
        } = branch;
        let term = self.leading_soon().await?;
        if let Some(made) = self.made_before(&name, request, term).await? {
            return Ok(Plan::Made(made));
        }
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, source).await?;
        let (kept_as, position) = match at {
            Some(past) => self.past_position(&catalogue, &line, past).await?,
            None => {
                line.caught_up().await;
                (source, present(&line)?)
            }
        };
        let content = if position.seq == Seq::ZERO {
            None
        } else {
            if kept_as == source && line.database().position() == Some(position) {
                // Nobody may have written to it since history is kept.
                self.keep_present(&catalogue, source, position).await?;
            }
            let state = self.past_state(&catalogue, kept_as, position).await?;
            check_size(source, &state)?;
            Some(state)
        };
        let entry = catalogue.get(source);
        let entry = entry.ok_or_else(|| no_database(&source.to_string()))?;
        let create = CreateDatabase {
            name,
            primary_location_hint: entry.primary_location_hint.clone(),
            jurisdiction: entry.jurisdiction.clone(),
            replicated: entry.replicated,
            request,
        };
        Ok(Plan::Make(New {
            create,
            content,
            former: None,
            term,
        }))
    }
}
