//! `tidemark import` and `tidemark export`, which the shell uses too.
//!
//! Both use the API of D1's tools, and send SQL. An import is one transaction, and an export reads one state.

mod export;
mod import;
mod remote;

use std::time::Duration;

use anyhow::{Context as _, bail};
use tidemark_client::Client;
use tidemark_client::FailureKind::{Forbidden, NoDatabase};
use tidemark_convert::ScriptFile;

pub(crate) use self::export::{Args as ExportArgs, Destination, dump, export_to, run as export};
pub(crate) use self::import::{Args as ImportArgs, import_file, import_sql, run as import};
use self::remote::Remote;
pub(crate) use self::remote::{OutcomeUnknown, Refused};
use crate::access::{NodeArgs, Nodes};
use crate::output::named;

/// How long a query of the schema may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for checking that a database exists. After a timeout the transfer starts anyway, with its own retries.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Which database of which node.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Target {
    #[command(flatten)]
    nodes: NodeArgs,

    /// Database, by name or UUID [default: the only one there is]
    #[arg(long, short, env = "TIDEMARK_DATABASE", value_name = "NAME")]
    database: Option<String>,
}

impl Target {
    /// A client of these nodes.
    pub(crate) fn client(&self, deadline: Duration) -> anyhow::Result<Client> {
        self.nodes.client(deadline)
    }

    pub(crate) fn nodes(&self) -> &NodeArgs {
        &self.nodes
    }

    /// Uses the positional database argument, if given. It overrides `--database` and `TIDEMARK_DATABASE`.
    pub(crate) fn override_database(&mut self, database: Option<String>) {
        self.database = database.or(self.database.take());
    }

    /// The database that was named.
    pub(crate) fn database(&self) -> Option<&str> {
        self.database.as_deref()
    }

    /// Returns the endpoint of an existing database.
    pub(crate) fn endpoint(&self, client: &Client, database: &str) -> anyhow::Result<Endpoint> {
        let Nodes { urls, access } = self.nodes.resolve()?;
        Ok(Endpoint {
            client: client.clone(),
            database: database.to_owned(),
            remote: Remote::new(&urls, &access, database)?,
            is_new: false,
        })
    }

    /// Finds or creates the database. Listing all databases is the last resort, because it needs the home cell.
    async fn connect(&self, create: bool) -> anyhow::Result<Endpoint> {
        let client = self.client(QUERY_TIMEOUT)?;
        if let Some(name) = &self.database {
            let found = self.client(LOOKUP_TIMEOUT)?.describe_database(name).await;
            let needs_list = found
                .is_err_and(|error| create || matches!(error.kind(), Some(NoDatabase | Forbidden)));
            if !needs_list {
                return self.endpoint(&client, name);
            }
        }
        let databases = client.list_databases().await.context("list databases")?;
        let known = |name: &str| {
            let mut databases = databases.iter();
            databases.any(|database| database.name == name || database.uuid == name)
        };
        let mut is_new = false;
        let database = match (&self.database, databases.as_slice()) {
            (Some(name), _) => {
                if !known(name) && create {
                    let made = client.create_database(name.as_str()).await;
                    made.with_context(|| format!("create the database {name}"))?;
                    is_new = true;
                } else if !known(name) {
                    let known = match databases.as_slice() {
                        [] => "nor any other".to_owned(),
                        some => format!("but {}", named(some)),
                    };
                    bail!("there is no database {name}, {known}; import --create makes one");
                }
                name.clone()
            }
            (None, [only]) => only.name.clone(),
            (None, []) => {
                bail!("there is no database yet: `tidemark import NAME FILE --create` makes one")
            }
            (None, several) => bail!("say which database with --database: {}", named(several)),
        };
        Ok(Endpoint {
            is_new,
            ..self.endpoint(&client, &database)?
        })
    }

    #[cfg(test)]
    pub(crate) fn at(url: &str) -> Self {
        let mut nodes = NodeArgs::default();
        nodes.urls = vec![url.to_owned()].into();
        Self {
            nodes,
            database: None,
        }
    }
}

/// An existing database, with the clients for importing and exporting it.
pub(crate) struct Endpoint {
    client: Client,
    database: String,
    remote: Remote,
    /// Whether this import created the database.
    is_new: bool,
}

impl Endpoint {
    /// Imports SQL unchanged, and prints only warnings, labelled with `name`. Returns the bookmark of the new state.
    pub(crate) async fn run_sql(&self, name: &str, sql: &str) -> anyhow::Result<Option<String>> {
        let request = self.client.new_request_id();
        self.remote
            .import(name, &ScriptFile::of_sql(sql)?, request)
            .await
    }
}
