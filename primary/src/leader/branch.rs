//! Creates a branch: a new database that starts from a present or past state of another, its *origin*.
//!
//! [`super::create`] copies the content before it makes the branch visible. An earlier release did the reverse for large branches,
//! and may have left them empty (*pending*). `compat::fill` completes those.

#[cfg(test)]
mod tests;

use tidemark_host::Deadline;
use tidemark_moves::past::CellHistory as _;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::DatabaseInfo;
use tidemark_protocol::{Call, DatabaseId, Failure, Moment, Seq};

use super::Leader;
use super::create::{NewDatabase, Plan, with_settings_of};
use crate::failures::within;
use crate::sabotage;

impl Leader<'_> {
    pub(crate) async fn branch(
        &self,
        source: DatabaseId,
        at: Option<Moment>,
        name: String,
        call: Call,
    ) -> Result<DatabaseInfo, Failure> {
        let deadline = Deadline::of(&call);
        let plan = within(deadline, self.plan_branch(source, at, name, call)).await??;
        if sabotage::holds_back_content()
            && let Plan::Create(new) = plan
        {
            return self
                .add_to_catalogue(self.new_database_id(), new.create, new.request, new.origin)
                .await;
        }
        self.execute_plan(plan, deadline).await
    }

    pub(super) async fn plan_branch(
        &self,
        source: DatabaseId,
        at: Option<Moment>,
        name: String,
        call: Call,
    ) -> Result<Plan, Failure> {
        let (deadline, request) = (Deadline::of(&call), call.request);
        if let Some(created) = self.find_earlier_creation(&name, request).await? {
            return Ok(Plan::Done(created));
        }
        let (catalogue, handle, found) = self.find_past(source, at, call).await?;
        let entry = catalogue.get(handle.id());
        let entry = entry.ok_or_else(|| Failure::no_database(source))?;
        let (database, position) = (found.stay.id, found.position);
        let mut content = None;
        if database != handle.id() && position.seq != Seq::ZERO {
            match catalogue
                .cells()
                .is_some_and(|cells| cells.own != found.stay.cell)
            {
                true => content = Some(self.history.pages(&handle, &found, deadline).await?),
                // Check now that the history has the state, so that a failure names the UUID. Later steps have only the local id.
                false => _ = self.history.size(&found).await?,
            }
        }
        let attributes = entry.attributes.of_branch(source);
        Ok(Plan::Create(NewDatabase {
            create: with_settings_of(entry, name, attributes),
            source,
            request,
            origin: (position.seq != Seq::ZERO).then_some(Origin { database, position }),
            is_present: at.is_none(),
            content,
            former: None,
            may_lack_writes: false,
            settings: Vec::new(),
        }))
    }
}
