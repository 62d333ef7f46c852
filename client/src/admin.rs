//! Database management and node status.

use std::time::Duration;

use reqwest::Method;
use reqwest::header::HeaderMap;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tidemark_protocol::Reads;
use tidemark_protocol::attributes::DatabaseAccess;
use tidemark_protocol::contract::{DEADLINE_MAX, LONG_WORK_MAX, Past};
use tidemark_protocol::d1::{BranchBody, CreateBody, Envelope, NO_ROUTE, ReadReplication};
use tidemark_protocol::index_advice::IndexAdvice;
use tidemark_protocol::node::{Integrity, NodeStatus, Verification};
use tidemark_protocol::pattern::{MatchedDatabase, NamePattern};
use tidemark_protocol::placement::CellId;

use crate::answer::{Meta, Outcome};
use crate::client::{Client, path_segment};
use crate::error::Error;
use crate::transport::{Call, Effect, Reply};

/// The page size when listing databases.
const PAGE_LENGTH: u32 = 100;

/// A database as the cluster describes it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DatabaseInfo {
    /// The database's identifier.
    pub uuid: String,
    /// The database's name.
    pub name: String,
    /// The creation time: ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The file size in bytes. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_size: Option<u64>,
    /// The number of tables. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub num_tables: Option<u64>,
    /// The region in which the database takes writes. Lists include it only in a cluster of several cells.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_in_region: Option<String>,
    /// The database's cell, in a cluster of several cells.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
    /// Whether replicas hold the database. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_replication: Option<ReadReplication>,
    /// The size limit in bytes, if the database has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The cell's size limit in bytes, if that applies to the database. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_size_limit: Option<u64>,
    /// The bytes that count against the size limit, if one applies: those of the file, without its free pages. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_size: Option<u64>,
    /// The UUID of the database that this one began as a branch or a copy of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Whether deleting and erasing the database are refused.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub delete_protection: bool,
    /// Whether a transaction is refused if dropping a table costs rows of another.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drop_protection: bool,
    /// What tokens may do while the database is suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<DatabaseAccess>,
    /// What a read without a bookmark sees, unless that is [`Reads::Session`]. Omitted in lists.
    #[serde(
        deserialize_with = "Reads::deserialize_stored",
        skip_serializing_if = "Option::is_none"
    )]
    pub reads: Option<Reads>,
    /// The set of regions that the data must not leave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jurisdiction: Option<String>,
    /// The location that was requested for the primary at creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_location_hint: Option<String>,
    /// The deletion time. Only [`Client::list_deleted_databases`] sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_at: Option<String>,
}

/// The options for creating a database. A plain name converts into this type.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewDatabase(CreateBody);

impl NewDatabase {
    /// A database of this name.
    pub fn named(name: impl Into<String>) -> Self {
        Self(CreateBody {
            name: Some(name.into()),
            ..CreateBody::default()
        })
    }

    /// Sets the preferred region for writes. Without a cell there, the cluster chooses another, and the answer names it.
    #[must_use]
    pub fn location_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.primary_location_hint = Some(hint.into());
        self
    }

    /// Sets the cell in which to create the database. This overrides the location hint.
    #[must_use]
    pub fn cell(mut self, cell: CellId) -> Self {
        self.0.cell = Some(cell);
        self
    }

    /// Restricts the data to the regions of this jurisdiction.
    #[must_use]
    pub fn jurisdiction(mut self, jurisdiction: impl Into<String>) -> Self {
        self.0.jurisdiction = Some(jurisdiction.into());
        self
    }

    /// Sets whether replicas hold the database.
    #[must_use]
    pub fn replicated(mut self, replicated: bool) -> Self {
        self.0.read_replication = Some(replicated.into());
        self
    }

    /// Sets the maximum file size in bytes, overriding the cell's default.
    #[must_use]
    pub fn size_limit(mut self, bytes: u64) -> Self {
        self.0.size_limit = Some(bytes);
        self
    }

    /// Sets what a read without a bookmark sees, overriding the template's setting and the cell's default.
    #[must_use]
    pub fn reads(mut self, reads: Reads) -> Self {
        self.0.reads = Some(reads);
        self
    }

    /// Creates the database as a copy of `template`, a name or UUID. The copy inherits the template's jurisdiction, and by default
    /// its size limit, `reads` and replication. The call ignores the client's deadline, and waits as long as the leader makes progress.
    #[must_use]
    pub fn template(mut self, template: impl Into<String>) -> Self {
        self.0.template = Some(template.into());
        self
    }
}

impl<N: Into<String>> From<N> for NewDatabase {
    fn from(name: N) -> Self {
        Self::named(name)
    }
}

impl Client {
    /// Creates a database.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
    /// use tidemark_client::NewDatabase;
    ///
    /// client.create_database("shop").await?;
    /// client.create_database(NewDatabase::named("scratch").replicated(false)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_database(
        &self,
        database: impl Into<NewDatabase>,
    ) -> Result<DatabaseInfo, Error> {
        let NewDatabase(database) = database.into();
        let (path, deadline) = match database.template {
            Some(_) => ("/tidemark/v1/databases".to_owned(), LONG_WORK_MAX),
            None => (self.databases_path(), self.deadline()),
        };
        self.post_for_result(path, &database, deadline).await
    }

    /// Sets what a read without a bookmark sees. Other nodes than the leader may learn of the change after this returns.
    pub async fn set_reads(&self, name_or_uuid: &str, reads: Reads) -> Result<DatabaseInfo, Error> {
        let change = serde_json::json!({ "reads": reads });
        self.edit(name_or_uuid, &change).await
    }

    /// Sets a database's size limit in bytes. `None` restores the default of its cell.
    pub async fn set_size_limit(
        &self,
        name_or_uuid: &str,
        bytes: Option<u64>,
    ) -> Result<DatabaseInfo, Error> {
        let change = serde_json::json!({ "size_limit": bytes });
        self.edit(name_or_uuid, &change).await
    }

    /// Suspends or resumes a database. Suspension limits all tokens except those that may administer the database.
    pub async fn set_access(
        &self,
        name_or_uuid: &str,
        access: DatabaseAccess,
    ) -> Result<DatabaseInfo, Error> {
        let change = serde_json::json!({ "access": access });
        self.edit(name_or_uuid, &change).await
    }

    /// Sets whether deleting and erasing a database are refused.
    pub async fn set_delete_protection(
        &self,
        name_or_uuid: &str,
        is_protected: bool,
    ) -> Result<DatabaseInfo, Error> {
        let change = serde_json::json!({ "delete_protection": is_protected });
        self.edit(name_or_uuid, &change).await
    }

    /// Sets whether a database refuses a transaction in which dropping a table costs rows of another.
    pub async fn set_drop_protection(
        &self,
        name_or_uuid: &str,
        is_protected: bool,
    ) -> Result<DatabaseInfo, Error> {
        let change = serde_json::json!({ "drop_protection": is_protected });
        self.edit(name_or_uuid, &change).await
    }

    async fn edit(
        &self,
        name_or_uuid: &str,
        change: &serde_json::Value,
    ) -> Result<DatabaseInfo, Error> {
        let path = self.database_path(name_or_uuid, None)?;
        let mut call = self.new_call(Method::PATCH, path, Effect::Possible);
        call.body = Some(change.to_string().into());
        self.call(&call).await?.result()
    }

    /// Creates a database from the current or a past state of `source`, a name or UUID. From then on the two are independent. The
    /// client's deadline does not apply: the call waits while the leader makes progress. It returns when the branch takes writes.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.branch_database("shop", "shop-test", None).await?;
    /// let then = "2026-12-17T23:49:31Z".parse()?;
    /// client.branch_database("shop", "shop-yesterday", Some(then)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn branch_database(
        &self,
        source: &str,
        name: impl Into<String>,
        at: Option<Past>,
    ) -> Result<DatabaseInfo, Error> {
        let (bookmark, timestamp) = match at {
            None => (None, None),
            Some(Past::Bookmark(bookmark)) => (Some(bookmark.to_string()), None),
            Some(time @ Past::Time(_)) => (None, Some(time.to_string())),
        };
        let branch = BranchBody {
            name: Some(name.into()),
            bookmark,
            timestamp,
        };
        let path = self.database_path(source, Some("branch"))?;
        self.post_for_result(path, &branch, LONG_WORK_MAX).await
    }

    /// Brings back a deleted database under a new UUID. A name means the database of that name that was deleted last.
    pub async fn undelete_database(
        &self,
        name_or_uuid: &str,
        new_name: Option<&str>,
    ) -> Result<DatabaseInfo, Error> {
        let undeleted = self.undelete_database_with_warnings(name_or_uuid, new_name);
        Ok(undeleted.await?.0)
    }

    /// Like [`Client::undelete_database`], and returns the node's warnings too. The node warns if the database may lack its last
    /// writes, as when it was lost with its cell.
    pub async fn undelete_database_with_warnings(
        &self,
        name_or_uuid: &str,
        new_name: Option<&str>,
    ) -> Result<(DatabaseInfo, Vec<String>), Error> {
        let path = self.database_path(name_or_uuid, Some("undelete"))?;
        let body = serde_json::json!({ "new_name": new_name });
        let reply = self.post(path, &body, LONG_WORK_MAX).await?;
        Ok((reply.result()?, warnings(&reply)))
    }

    pub(crate) async fn post_for_result<T: DeserializeOwned>(
        &self,
        path: String,
        body: &impl Serialize,
        deadline: Duration,
    ) -> Result<T, Error> {
        self.post(path, body, deadline).await?.result()
    }

    async fn post(
        &self,
        path: String,
        body: &impl Serialize,
        deadline: Duration,
    ) -> Result<Reply, Error> {
        let body = serde_json::to_vec(body)
            .map_err(|error| Error::config(format!("write request: {error}")))?;
        let mut call = self.new_call(Method::POST, path, Effect::Possible);
        call.body = Some(body.into());
        call.deadline = deadline;
        self.call(&call).await
    }

    /// All databases.
    pub async fn list_databases(&self) -> Result<Vec<DatabaseInfo>, Error> {
        self.list("", self.deadline()).await
    }

    /// Lists the databases whose names match a pattern, in which `*` stands for any text.
    ///
    /// The list has every such database that exists throughout the call, in the order of their names. With several cells it may
    /// also have some that are just being created or deleted. The call fails unless the token may read all names that can match.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
    /// for tenant in client.list_matching_databases("tenant-*").await? {
    ///     client.database(tenant.name).exec("DELETE FROM sessions WHERE expires < unixepoch()").await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn list_matching_databases(
        &self,
        pattern: &str,
    ) -> Result<Vec<MatchedDatabase>, Error> {
        let checked = pattern.parse::<NamePattern>();
        checked.map_err(|error| Error::config(format!("{pattern:?}: {error}")))?;
        let mut databases: Vec<MatchedDatabase> = Vec::new();
        loop {
            let after = databases.last().map_or("", |it| &it.name);
            let path = format!("/tidemark/v1/databases?pattern={pattern}&after={after}");
            let reply = self
                .call(&self.new_call(Method::GET, path, Effect::None))
                .await?;
            let page: Vec<MatchedDatabase> = reply.result()?;
            match page.last() {
                None => return Ok(databases),
                Some(last) if *last.name <= *after => {
                    return Err(Error::decode("the list does not advance"));
                }
                Some(_) => databases.extend(page),
            }
        }
    }

    /// Runs SQL as an import does, but in one request and within the client's deadline. It is one transaction, though the text
    /// may have its own `BEGIN` and `COMMIT`. No rows are returned, and an error names its line.
    pub async fn run_script(&self, name_or_uuid: &str, sql: &str) -> Result<Outcome, Error> {
        #[derive(Deserialize)]
        struct Element {
            meta: Meta,
        }

        let path = self.database_path(name_or_uuid, Some("script"))?;
        let body = serde_json::json!({ "sql": sql });
        let reply = self.post(path, &body, self.deadline()).await?;
        let element = reply.result::<Vec<Element>>()?.pop();
        Ok(Outcome {
            meta: element.map(|it| it.meta).unwrap_or_default(),
            bookmark: reply.bookmark().map(str::to_owned),
        })
    }

    /// Lists the deleted databases that this client may undelete, the last deletion first.
    pub async fn list_deleted_databases(&self) -> Result<Vec<DatabaseInfo>, Error> {
        self.list_deleted("").await
    }

    /// Like [`Self::list_deleted_databases`], but lists only those that had this name.
    pub async fn list_deleted_databases_named(
        &self,
        name: &str,
    ) -> Result<Vec<DatabaseInfo>, Error> {
        let filter = format!("&name={}", path_segment(name)?);
        let mut databases = self.list_deleted(&filter).await?;
        databases.retain(|it| it.name == name);
        Ok(databases)
    }

    async fn list_deleted(&self, filter: &str) -> Result<Vec<DatabaseInfo>, Error> {
        let filter = format!("&deleted=true{filter}");
        self.list(&filter, DEADLINE_MAX).await
    }

    async fn list(&self, filter: &str, deadline: Duration) -> Result<Vec<DatabaseInfo>, Error> {
        let mut databases: Vec<DatabaseInfo> = Vec::new();
        for number in 1_u32.. {
            let path = format!(
                "{}?page={number}&per_page={PAGE_LENGTH}{filter}",
                self.databases_path()
            );
            let mut call = self.new_call(Method::GET, path, Effect::None);
            call.deadline = deadline;
            let reply = self.call(&call).await?;
            let page: Envelope<Vec<DatabaseInfo>> = reply.envelope()?;
            let result = page.result.unwrap_or_default();
            // A server that does not page would repeat its only page for ever.
            let repeated = result
                .first()
                .is_some_and(|first| databases.contains(first));
            if result.is_empty() || repeated {
                break;
            }
            databases.extend(result);
            let total = page.result_info.map(|info| info.total_count);
            if total.is_some_and(|total| databases.len() as u64 >= total) {
                break;
            }
        }
        Ok(databases)
    }

    /// A database by name or UUID.
    pub async fn describe_database(&self, name_or_uuid: &str) -> Result<DatabaseInfo, Error> {
        let path = self.database_path(name_or_uuid, None)?;
        self.call(&self.new_call(Method::GET, path, Effect::None))
            .await?
            .result()
    }

    /// Deletes a database by name or UUID, with all its data, everywhere.
    pub async fn delete_database(&self, name_or_uuid: &str) -> Result<(), Error> {
        self.delete_database_with_warnings(name_or_uuid)
            .await
            .map(drop)
    }

    /// Like [`Client::delete_database`], and returns the node's warnings. The node warns if the deletion may be final, because the
    /// history is off or a full disk has paused it.
    pub async fn delete_database_with_warnings(
        &self,
        name_or_uuid: &str,
    ) -> Result<Vec<String>, Error> {
        let path = self.database_path(name_or_uuid, None)?;
        let call = self.new_call(Method::DELETE, path, Effect::Possible);
        Ok(warnings(&self.call(&call).await?))
    }

    /// Returns the status of the node that answers.
    pub async fn node_status(&self) -> Result<NodeStatus, Error> {
        let path = "/tidemark/v1/status".to_owned();
        self.call(&self.new_call(Method::GET, path, Effect::None))
            .await?
            .result()
    }

    /// Like [`Client::node_status`], but does not ask for the databases, of which a node may have a million. A release before 0.5.0
    /// lists them anyway.
    pub async fn node_summary(&self) -> Result<NodeStatus, Error> {
        let path = "/tidemark/v1/status?limit=0".to_owned();
        self.call(&self.new_call(Method::GET, path, Effect::None))
            .await?
            .result()
    }

    /// Makes the node that answers recompute a database's checksum from its pages. The database is given by name or UUID, or as
    /// `catalogue`.
    pub async fn verify_database(&self, name_or_uuid: &str) -> Result<Verification, Error> {
        let path = format!(
            "/tidemark/v1/databases/{}/verify",
            path_segment(name_or_uuid)?
        );
        self.call(&self.new_call(Method::POST, path, Effect::None))
            .await?
            .result()
    }

    /// Makes the node that answers run SQLite's integrity check on its copy of a database, which is given as for
    /// [`Client::verify_database`]. Returns `None` if the node is older than 0.5.0, and so has no such check.
    pub async fn check_integrity(&self, name_or_uuid: &str) -> Result<Option<Integrity>, Error> {
        let name = path_segment(name_or_uuid)?;
        let path = format!("/tidemark/v1/databases/{name}/integrity_check");
        match self
            .call(&self.new_call(Method::POST, path, Effect::None))
            .await
        {
            Err(error) if is_missing_route(&error) => Ok(None),
            reply => reply?.result().map(Some),
        }
    }

    /// Returns the plan of a query, and the indexes that would improve it. Nothing runs, so parameters need no values.
    pub async fn suggest_indexes(
        &self,
        name_or_uuid: &str,
        sql: &str,
    ) -> Result<IndexAdvice, Error> {
        let path = format!(
            "/tidemark/v1/databases/{}/suggest-index",
            path_segment(name_or_uuid)?
        );
        let mut call = self.new_call(Method::POST, path, Effect::None);
        call.body = Some(serde_json::json!({ "sql": sql }).to_string().into());
        self.call(&call).await?.result()
    }

    pub(crate) fn new_call(&self, method: Method, path: String, effect: Effect) -> Call {
        Call {
            method,
            path,
            headers: HeaderMap::new(),
            body: None,
            request: self.new_request_id(),
            deadline: self.deadline(),
            effect,
            session: None,
            prefix_bytes: usize::MAX,
        }
    }
}

fn is_missing_route(error: &Error) -> bool {
    matches!(error, Error::Failed { code: NO_ROUTE, .. })
}

/// Returns the warnings in a successful response. An unreadable body is no error: the request has taken effect.
fn warnings(reply: &Reply) -> Vec<String> {
    let answer = reply.envelope::<Envelope<IgnoredAny>>();
    let warnings = answer.into_iter().flat_map(|it| it.messages);
    warnings.map(|it| it.message).collect()
}
