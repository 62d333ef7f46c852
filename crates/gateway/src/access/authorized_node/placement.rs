//! What the search for a database's cell needs of the node and of the token.
//!
//! The look-ups here check no right. Their results choose a request's way, and must not reach a client unchecked.

use std::time::Duration;

use tidemark_directory::Names;
use tidemark_protocol::placement::{CellId, MoveAction, MoveStatus};
use tidemark_protocol::{DatabaseId, Failure, RequestId, Right};

use super::AuthorizedNode;
use crate::access::Permissions;
use crate::access::audit::Object;
use crate::access::context::{CONTEXT, rights_by};

impl AuthorizedNode {
    pub(crate) async fn move_database(
        &self,
        database: DatabaseId,
        action: MoveAction,
        request: Option<RequestId>,
        deadline: Duration,
    ) -> Result<MoveStatus, Failure> {
        self.check(database, Right::Administer)?;
        let audited = match action {
            MoveAction::Start(_) => Some("move"),
            MoveAction::Cancel => Some("cancel-move"),
            MoveAction::Status => None,
        };
        let work = self
            .leader()?
            .move_database(database, action, request, deadline);
        match audited {
            Some(action) => self.audited(action, database, work).await,
            None => work.await,
        }
    }

    /// Whether the request has the right that its route needs on a database with these names.
    pub(crate) fn may_name(&self, names: &[&str]) -> bool {
        rights_by(|_, grants| grants.on(names)).has(need())
    }

    /// Whether the token could grant rights by the UUID of this name, or by the name of this UUID.
    pub(crate) fn may_name_otherwise(&self, name_or_id: &str) -> bool {
        let has_ids = CONTEXT.try_with(|context| {
            matches!(&context.permissions, Permissions::Granted(grants) if grants.may_have_ids())
        });
        has_ids.unwrap_or(false) || name_or_id.parse::<DatabaseId>().is_ok()
    }

    /// Returns the refusal of a request without rights on a name, whether a database has it or not.
    pub(crate) fn refuse_name(&self, name_or_id: &str) -> Failure {
        let failure = Failure::lacks(need());
        self.audit_refusal(&failure, || Object::named(name_or_id));
        failure
    }

    /// Fails if [`Self::resolve`] has hidden a database from the request.
    pub(crate) fn check_not_refused(&self) -> Result<(), Failure> {
        let refused = CONTEXT.try_with(|context| context.refused.get().cloned());
        refused.ok().flatten().map_or(Ok(()), Err)
    }

    /// Forgets the request's cached rights. They lack those by name if the database was away.
    pub(crate) fn forget_rights(&self) {
        let _ = CONTEXT.try_with(|context| context.cached.set(None));
    }

    /// Returns the UUID of a database that this node holds.
    pub(crate) fn held(&self, name_or_id: &str) -> Option<DatabaseId> {
        self.node.resolve(name_or_id)
    }

    pub(crate) fn names(&self, uuid: DatabaseId) -> Option<Names> {
        self.node.name(uuid).map(|name| Names { uuid, name })
    }

    pub(crate) fn cell_of(&self, database: DatabaseId) -> Option<CellId> {
        self.node.cell_of(database)
    }

    pub(crate) async fn locate(
        &self,
        name_or_id: &str,
        deadline: Duration,
    ) -> Result<Option<CellId>, Failure> {
        self.node.locate(name_or_id, deadline).await
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.node.leader().is_none()
    }

    pub(crate) fn missed(&self, name_or_id: &str) {
        self.node.missed(name_or_id);
    }

    /// Returns the leader's URL as other nodes know it. [`Self::upstream`] may be one that only this node can use.
    pub(crate) async fn advertised_leader(&self) -> Option<String> {
        self.node.upstream()?;
        self.node.summary().await.primary_url
    }
}

fn need() -> Right {
    let need = CONTEXT.try_with(|context| context.need);
    need.unwrap_or(Right::Administer)
}
