//! The operator's questions to nodes, and the revocation of tokens.

use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tidemark_protocol::FailureKind;

use super::Client;
use crate::api::{ApiError, ApiRequest};
use crate::credentials::tenant;
use crate::database::Database;
use crate::entrance::items;
use crate::{Violation, ensure};

const REVOKED: &str = "/tidemark/v1/tokens/revoked";
const REPLICAS: &str = "/tidemark/v1/replicas";

impl Client<'_> {
    pub(super) async fn verify(
        &self,
        database: &Database,
        only: Option<usize>,
    ) -> Result<(), Violation> {
        if let Some(result) = self.check_copy(database, only, "verify").await? {
            ensure!(result["intact"] == true, "a copy is damaged: {result}");
            check_position(database, &result["position"])?;
        }
        Ok(())
    }

    pub(super) async fn check_integrity(
        &self,
        database: &Database,
        only: Option<usize>,
    ) -> Result<(), Violation> {
        let result = self.check_copy(database, only, "integrity_check").await?;
        ensure!(
            result
                .as_ref()
                .is_none_or(|it| it["outcome"] == "sound" || it["outcome"] == "incomplete"),
            "a copy is corrupt: {}",
            json!(result)
        );
        Ok(())
    }

    /// Has a node check its copy. Returns nothing if it has none.
    async fn check_copy(
        &self,
        database: &Database,
        only: Option<usize>,
        route: &str,
    ) -> Result<Option<Value>, Violation> {
        let request = ApiRequest::post(
            format!("/tidemark/v1/databases/{}/{route}", database.uuid),
            json!({}),
        );
        let is_due =
            only.is_some_and(|it| self.run.cluster.nodes()[it].cell() == Some(database.cell.get()));
        let request = request
            .within(Duration::from_secs(15))
            .token(crate::credentials::OWNER);
        self.note(&request.summary());
        let attempt = async |url: &str| match self.send(url, &request).await {
            Err(ApiError::Failed(
                FailureKind::NoDatabase | FailureKind::BadRequest | FailureKind::Unavailable,
                _,
            )) if !is_due => Ok(None),
            // The voter may not know a new database yet.
            Err(ApiError::Failed(FailureKind::NoDatabase, text)) => {
                Err(ApiError::Failed(FailureKind::Stale, text))
            }
            answer => Ok(Some(answer?.json["result"].take())),
        };
        Ok(self.settle(only, attempt).await?.result?)
    }

    pub(super) async fn replicas(&self, database: &Database) -> Result<(), Violation> {
        let result = self
            .demand(&ApiRequest::get(&database.uuid, "replicas"))
            .await?;
        let applied = items(&result["replicas"])
            .map(|it| &it["applied"])
            .filter(|it| !it.is_null());
        applied
            .chain([&result["position"]])
            .try_for_each(|position| check_position(database, position))
    }

    /// Has the cluster forget a replica. It still runs, and must go on serving.
    pub(super) async fn forget_replica(&self) -> Result<(), Violation> {
        let known = self.demand(&ApiRequest::read(REPLICAS.to_owned())).await?;
        let ids = Vec::from_iter(items(&known).filter_map(|it| it["node"].as_str()));
        if ids.is_empty() {
            return Ok(());
        }
        let request = ApiRequest::new(
            Method::DELETE,
            format!("{REPLICAS}/{}", self.random.pick(&ids)),
            Value::Null,
        );
        match self.ask(&request).await?.result {
            // The replica is connected, or another client has had it forgotten.
            Err(refusal) if refusal.kind == FailureKind::BadRequest => Ok(()),
            result => Ok(result.map(drop)?),
        }
    }

    /// Asks for indexes. Each must be one that the judge can create.
    pub(super) async fn suggest_indexes(&self, database: &Database) -> Result<(), Violation> {
        let sql = format!(
            "SELECT id FROM t{} WHERE a = 1 AND b = 'red'",
            self.random.below(3)
        );
        let request = ApiRequest::post(
            format!("/tidemark/v1/databases/{}/suggest-index", database.uuid),
            json!({ "sql": sql }),
        );
        let session = self.draft(database);
        let result = match (self.ask(&request).await?.result, session.run(&sql)) {
            (Err(refusal), Err(_)) if refusal.kind == FailureKind::Sql => return Ok(()),
            (Ok(answer), Err(error)) => {
                return Err(format!(
                    "{sql} fails with {error}, but gets {}",
                    answer.json
                ));
            }
            (result, _) => result?.json["result"].take(),
        };
        for statement in items(&result["suggestions"]).filter_map(|it| it["statement"].as_str()) {
            session
                .run(statement)
                .map_err(|error| format!("the suggestion {statement} fails: {error}"))?;
        }
        Ok(())
    }

    /// Uses a new token, and revokes it.
    pub(super) async fn revoke(&self, database: &Rc<Database>) -> Result<(), Violation> {
        let id = self.random.request_id().to_string().replace('-', "");
        let token = tenant(&id);
        self.requests_before_fault.set(1 + self.random.below(2));
        let describe = ApiRequest::look_at(&database.uuid).token(&token);
        let answer = self
            .settle(None, async |url| self.send(url, &describe).await)
            .await?
            .result;
        ensure!(
            !answer.is_err_and(|it| it.kind == FailureKind::Unauthenticated),
            "a valid token is refused"
        );
        self.demand(&ApiRequest::post(REVOKED.to_owned(), json!({ "id": id })))
            .await?;
        // Other voters may learn of a revocation a little later, but no voter may forget one.
        let voters = self
            .run
            .cluster
            .nodes()
            .iter()
            .filter_map(|it| it.voter)
            .count();
        if voters == 1 && !self.run.cluster.has_old_nodes() {
            let write =
                ApiRequest::query(&database.uuid, "DELETE FROM counter WHERE false").token(&token);
            let answer = self.settle(None, async |url| self.send(url, &write).await);
            ensure!(answer.await?.result.is_err(), "a revoked token writes");
        }
        self.revoked.borrow_mut().push((id, token.clone()));
        self.read_after_revocation(database, &token).await
    }

    /// Writes, and checks that no node shows that write to a revoked token.
    async fn read_after_revocation(
        &self,
        database: &Rc<Database>,
        token: &str,
    ) -> Result<(), Violation> {
        let (cluster, read) = (
            self.run.cluster,
            ApiRequest::query(&database.uuid, "SELECT 1"),
        );
        // A revocation reaches other cells only later.
        if cluster.has_old_nodes() || cluster.nodes().iter().any(|it| it.cell() > Some(0)) {
            return Ok(());
        }
        let newest = async || {
            let answer = self.ask(&read.clone().linearizable()).await?.result?;
            answer.bookmark()
        };
        let before = newest().await?;
        self.write(database).await?;
        let after = newest().await?;
        let read = read.token(token).bookmark(&after.to_string());
        for node in cluster.nodes() {
            let answer = self.send(&node.url, &read).await;
            let seen = answer.ok().and_then(|it| it.bookmark().ok());
            ensure!(
                seen.is_none_or(|it| before.claimed().reached(&it.claimed())),
                "{} shows a revoked token a later state of {}",
                node.name,
                database.name
            );
        }
        Ok(())
    }

    /// Waits until every node refuses every revoked token.
    pub(super) async fn check_revocations(&self) -> Result<(), Violation> {
        for (id, token) in self.revoked.take() {
            let request =
                ApiRequest::read("/client/v4/user/tokens/verify".to_owned()).token(&token);
            let attempt = async |url: &str| match self.send(url, &request).await {
                Ok(_) => Err(ApiError::Failed(
                    FailureKind::Stale,
                    format!("the revoked token {id} is valid"),
                )),
                Err(ApiError::Failed(FailureKind::Unauthenticated, _)) => Ok(()),
                Err(error) => Err(error),
            };
            for node in 0..self.run.cluster.nodes().len() {
                self.settle(Some(node), attempt).await?.result?;
            }
        }
        Ok(())
    }
}

/// Fails unless a position is that of a state, or of a copy that has no content yet.
fn check_position(database: &Database, position: &Value) -> Result<(), Violation> {
    let states = database.states_from(0);
    let mut known = states.iter().map(|it| it.bookmark.claimed());
    let is_known =
        known.any(|it| position["seq"] == it.seq.0 && position["checksum"] == json!(it.checksum));
    ensure!(
        is_known || position["seq"] == 0,
        "the database has never been at {position}"
    );
    Ok(())
}
