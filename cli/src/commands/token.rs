//! `tidemark token` creates keys and signed tokens, without a node, and revokes tokens.

mod revocation;
mod tables;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use clap::Parser;
use tidemark_gateway::{Claims, QueryClaim, SigningKey};
use tidemark_host::{SystemClock, SystemRandom};
use tidemark_protocol::d1::is_name_or_id;
use tidemark_protocol::env::{Clock as _, Random as _};
use tidemark_protocol::integers;
use tidemark_protocol::pattern::NamePattern;
use tidemark_protocol::{DatabaseId, Right};

use self::revocation::{NodeArgs, RevokeArgs};
use super::private_file;
use crate::terminal::{self, note};

/// How long a node may take to find a database by its name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// What to make.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Make a key: the private part goes into a file, the public one, for the nodes' --token-key-file, is printed
    Key(KeyArgs),
    /// Print a token that opens databases for a client, for as much as is said here
    Create(CreateArgs),
    /// Have all nodes refuse a signed token from now on
    Revoke(RevokeArgs),
    /// Show the revoked tokens that have not expired
    List(NodeArgs),
}

#[derive(clap::Args, Debug)]
struct KeyArgs {
    /// File for the private key. It must not exist. Its holder can make tokens for everything
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

#[derive(clap::Args, Debug)]
struct CreateArgs {
    /// File with the private key in PEM
    #[arg(long, env = "TIDEMARK_TOKEN_KEY", value_name = "FILE")]
    key: PathBuf,

    /// Whom the token is for
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Database that may be read. Give a name, a UUID, or a pattern such as 'shop-*'.
    /// With a table, as in shop:orders, only that is opened (repeat it, or separate by commas)
    #[arg(long, value_name = "DATABASE", value_delimiter = ',', value_parser = listed_database)]
    read: Vec<String>,

    /// Database whose rows may be changed and read, named as for --read
    #[arg(long, value_name = "DATABASE", value_delimiter = ',', value_parser = listed_database)]
    write: Vec<String>,

    /// Database whose tables may be made, changed and dropped, and written and read, named as for --read
    #[arg(long, value_name = "DATABASE", value_delimiter = ',', value_parser = listed_database)]
    schema: Vec<String>,

    /// Database that may be created, configured, verified and deleted, named as for --read
    #[arg(long, value_name = "DATABASE", value_delimiter = ',', value_parser = listed_database)]
    administer: Vec<String>,

    /// Leave this table out of the rights on its database. The others are looked up at TIDEMARK_URL or the saved connection, and later
    /// ones stay closed
    #[arg(long, value_name = "DATABASE:TABLE", value_delimiter = ',', conflicts_with = "query", value_parser = tables::exception)]
    except: Vec<(String, String)>,

    /// Also open the states from before the token is made, with the rows that were deleted since
    #[arg(long, conflicts_with_all = ["query", "no_history"])]
    history: bool,

    /// Open only the present state: no past states, restores, branches, streams of changes or embedded replicas
    #[arg(long, conflicts_with = "query")]
    no_history: bool,

    /// Create each of these databases on first use, as a copy of this one
    #[arg(long, value_name = "DATABASE", conflicts_with = "query", value_parser = template)]
    template: Option<String>,

    /// How long the token counts, such as 30d [default: as long as the nodes have the key]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    expires: Option<Duration>,

    #[command(flatten)]
    query: QueryArgs,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "A token for one query")]
struct QueryArgs {
    /// The only SQL that the token may run, by GET or as a live query. Such a token may stand in a URL
    #[arg(long, value_name = "SQL", requires = "database", conflicts_with_all = PERMISSION_FLAGS)]
    query: Option<String>,

    /// The query's database, by name or UUID. A name is looked up at TIDEMARK_URL or the saved connection
    #[arg(long, value_name = "DATABASE", requires = "query", conflicts_with_all = PERMISSION_FLAGS)]
    database: Option<String>,

    /// Fixed values of the first parameters, such as '["lobby", 7]'. The caller chooses the others
    #[arg(long, value_name = "JSON", requires = "query", conflicts_with_all = PERMISSION_FLAGS)]
    params: Option<String>,

    /// How long a cache may serve an answer without asking again [default: 0s]
    #[arg(long, value_name = "TIME", requires = "query", conflicts_with_all = PERMISSION_FLAGS, value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,

    /// How much longer a cache may serve it while it asks again [default: 0s]
    #[arg(long, value_name = "TIME", requires = "query", conflicts_with_all = PERMISSION_FLAGS, value_parser = humantime::parse_duration)]
    stale_while_revalidate: Option<Duration>,
}

/// The flags that grant permissions on whole databases.
const PERMISSION_FLAGS: [&str; 4] = ["read", "write", "schema", "administer"];

impl QueryArgs {
    /// Replaces the name of the database by its UUID, which the token holds.
    async fn look_up_database(&mut self) -> anyhow::Result<()> {
        // A UUID as nodes print it needs no node. Any other text may be a name, such as a hash of 32 digits.
        let is_name = |text: &&mut String| {
            !text
                .parse()
                .is_ok_and(|it: DatabaseId| it.to_string() == **text)
        };
        if let Some(name) = self.database.as_mut().filter(is_name) {
            let found = connect()?.describe_database(&*name).await;
            if found.is_ok() || name.parse::<DatabaseId>().is_err() {
                *name = found
                    .with_context(|| format!("look up the database {name}"))?
                    .uuid;
            }
        }
        Ok(())
    }

    fn claim(self) -> anyhow::Result<Option<QueryClaim>> {
        let Some((sql, database)) = self.query.zip(self.database) else {
            return Ok(None);
        };
        let params = integers::from_slice(self.params.as_deref().unwrap_or("[]").as_bytes());
        let claim = QueryClaim {
            params: params.context("--params is not a JSON array of values")?,
            max_age: self.max_age.unwrap_or_default().as_secs(),
            stale_while_revalidate: self.stale_while_revalidate.unwrap_or_default().as_secs(),
            ..QueryClaim::new(database.parse()?, &sql)
        };
        claim
            .values()
            .map_err(|reason| anyhow!("--params: {reason}"))?;
        Ok(Some(claim))
    }
}

fn connect() -> anyhow::Result<tidemark_client::Client> {
    // Parse the connection settings only here, so that an invalid TIDEMARK_TOKEN does not prevent creating a new token.
    #[derive(Parser)]
    struct Connection {
        #[command(flatten)]
        nodes: crate::access::NodeArgs,
    }

    Connection::try_parse_from(["tidemark"])?
        .nodes
        .client(LOOKUP_TIMEOUT)
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let made = match args.command {
        Command::Key(args) => generate_key(&args)?,
        Command::Create(mut args) => {
            args.query.look_up_database().await?;
            let NewToken { token, id } = create(args).await?;
            // This goes to standard error, so that standard output has only the token.
            note!("`tidemark token revoke` knows this token as {id}");
            token + "\n"
        }
        Command::Revoke(args) => revocation::revoke(&args).await?,
        Command::List(args) => revocation::list(&args).await?,
    };
    terminal::stdout().write_all(made.as_bytes())?;
    Ok(())
}

fn generate_key(args: &KeyArgs) -> anyhow::Result<String> {
    let key = SigningKey::generate();
    private_file::create(&args.out, &key.private_pem())?;
    Ok(key.public_pem())
}

/// Parses one item of a list of databases. An empty one comes from a surplus comma, and [`create`] leaves it out.
fn listed_database(text: &str) -> Result<String, String> {
    let text = text.trim();
    let (database, table) = text.split_once(':').unwrap_or((text, "any"));
    if table.is_empty() || table.contains('*') {
        return Err(
            "give the name of one table after the colon. For all but some, use --except".to_owned(),
        );
    }
    match database.parse::<NamePattern>() {
        Err(error) if !text.is_empty() => Err(format!(
            "no database can have this name. Separate names by commas; {error}"
        )),
        Ok(_) | Err(_) => Ok(text.to_owned()),
    }
}

fn template(text: &str) -> Result<String, &'static str> {
    match is_name_or_id(text) {
        true => Ok(text.to_owned()),
        false => Err("give the name or the UUID of one database"),
    }
}

/// Returns 16 random bytes in hexadecimal.
pub(crate) fn random_hex() -> String {
    let id = SystemRandom.bytes16();
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

struct NewToken {
    token: String,
    id: String,
}

async fn create(args: CreateArgs) -> anyhow::Result<NewToken> {
    let query = args.query.claim()?;
    let mut rights = BTreeMap::from([
        (Right::Read, args.read),
        (Right::Write, args.write),
        (Right::Schema, args.schema),
        (Right::Administer, args.administer),
    ]);
    let administers = rights[&Right::Administer].iter().any(|it| !it.is_empty());
    tables::leave_out(&mut rights, &args.except).await?;
    let rules = tables::take_rules(&mut rights);
    if administers && !rules.is_empty() {
        bail!(
            "a token that is limited to tables cannot have --administer, with which it could copy the others: make two tokens"
        );
    }
    rights.retain(|_, databases| {
        databases.retain(|it| !it.is_empty());
        !databases.is_empty()
    });
    if rights.is_empty() && rules.is_empty() && query.is_none() {
        bail!(
            "the token has no rights: name databases with --read, --write, --schema or --administer, or use --query"
        );
    }
    if args.template.is_some()
        && rules.is_empty()
        && rights.keys().all(|it| *it == Right::Administer)
    {
        bail!(
            "--template is for databases that the token may use: name them with --read, --write or --schema"
        );
    }
    let key = SigningKey::read(&args.key)?;
    let now_ms = SystemClock.unix_ms();
    let now = now_ms / 1000;
    let id = random_hex();
    let claims = Claims {
        sub: args.name,
        jti: Some(id.clone()),
        iat: Some(now),
        exp: args.expires.map(|it| now.saturating_add(it.as_secs())),
        tidemark: Some(rights),
        ..Claims::default()
    };
    let token = match &query {
        Some(query) => key.sign_query(&claims, query),
        None => {
            let mut members = Vec::from_iter(args.no_history.then(|| ("history", false.into())));
            members.extend((!args.history && !args.no_history).then(|| ("since", now_ms.into())));
            members.extend(args.template.map(|name| ("template", name.into())));
            members.extend((!rules.is_empty()).then(|| ("tables", serde_json::json!(rules))));
            key.sign_with(&claims, &members)
        }
    };
    Ok(NewToken { token, id })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[derive(Parser, Debug)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn made(words: &[&str]) -> anyhow::Result<String> {
        let words = std::iter::once(&"token").chain(words);
        match Line::try_parse_from(words)?.args.command {
            Command::Key(args) => generate_key(&args),
            Command::Create(args) => {
                let created = futures_util::FutureExt::now_or_never(create(args));
                created.unwrap().map(|created| created.token)
            }
            Command::Revoke(_) | Command::List(_) => unreachable!("nothing is made"),
        }
    }

    #[test]
    fn key_is_for_its_owner_alone_and_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key.pem");
        let words = ["key", "--out", path.to_str().unwrap()];
        let public = made(&words).unwrap();
        assert!(public.contains("BEGIN PUBLIC KEY"), "{public}");
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let again = format!("{:#}", made(&words).unwrap_err());
        assert!(again.contains("key.pem"), "{again}");

        let words = ["create", "--key", path.to_str().unwrap()];
        let nothing = made(&words).unwrap_err().to_string();
        assert!(nothing.contains("--read"), "{nothing}");
        let token = made(&[&words[..], &["--read", "shop,blog"]].concat()).unwrap();
        assert_eq!(token.split('.').count(), 3);

        let uuid = "5e0d5bd4-6d05-4b9f-9a73-0f3a1d2c4b5e";
        let query = [&words[..], &["--query", "SELECT ?", "--database", uuid]].concat();
        for (first, more, reason) in [
            (&query[..], &["--read", "shop"][..], "cannot be used with"),
            (
                &words,
                &["--administer", "t-*", "--template", "t"],
                "--write",
            ),
            (
                &words,
                &["--read", "shop:a", "--administer", "b"],
                "two tokens",
            ),
            (&words, &["--read", "shop:*"], "--except"),
            (
                &words,
                &["--read", "shop,shop:A", "--except", "shop:a"],
                "in spite of",
            ),
            (
                &words,
                &["--read", "blog", "--except", "shop:a"],
                "name it in --read",
            ),
            (
                &words,
                &["--read", "s*,shop", "--except", "shop:a"],
                "in spite of",
            ),
            (&query, &["--params", "7"], "JSON array"),
            (&query, &["--params", "[{}]"], "params[0]"),
            (&words, &["--query", "SELECT 1"], "--database"),
            (
                &words,
                &["--read", "shop", "--params", "[1]"],
                "cannot be used with",
            ),
        ] {
            let error = made(&[first, more].concat()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
