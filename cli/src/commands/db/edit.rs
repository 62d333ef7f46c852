//! `tidemark db edit` changes the settings of a database, or of all that match a pattern.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::HumanBytes;
use serde_json::json;
use tidemark_client::{DatabaseAccess, DatabaseInfo, MatchedDatabase, Reads};
use tidemark_protocol::node::SizeLimit;
use tidemark_protocol::pattern::NamePattern;
use tidemark_server::config::Size;

use super::{Databases, OptionalDatabase, find_database};
use crate::commands::matching::{Matching, MatchingArgs};
use crate::commands::sizes;
use crate::output::counted;
use crate::progress::with_spinner;

const NOT_CONFIRMED: &str =
    "the change is stored, but may not apply everywhere (to ask again, repeat the command)";
/// With a pattern, the command stops once so many databases have failed.
const FAILURES_MAX: usize = 10;

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    /// Refuse writes that make it larger than this, such as 1GiB; 'default' means the voters' --database-size
    #[arg(long, group = "change", value_name = "SIZE", value_parser = parse_size_limit)]
    size_limit: Option<SizeLimit>,
    /// Suspend it, or end that: the most that tokens may do with it, unless they may administer it
    #[arg(long, group = "change", value_parser = PossibleValuesParser::new(["full", "read", "none"])
        .try_map(|name| serde_json::from_value::<DatabaseAccess>(name.into())))]
    access: Option<DatabaseAccess>,
    /// Where reads without a bookmark run: 'session' at any node, 'fresh' at the leader, or 'global' at replicas that writes wait for. Only 'session' can miss a write
    #[arg(long, group = "change")]
    reads: Option<Reads>,
    /// Refuse to delete or erase it
    #[arg(long, group = "change", value_name = "BOOL")]
    delete_protection: Option<bool>,
    /// Refuse a transaction in which dropping a table costs rows of another, as by ON DELETE CASCADE
    #[arg(long, group = "change", value_name = "BOOL")]
    drop_protection: Option<bool>,
    /// How long to wait until every node confirms --reads
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = humantime::parse_duration)]
    wait: Duration,
    #[command(flatten)]
    matching: MatchingArgs,
}

pub(super) fn parse_size_limit(text: &str) -> anyhow::Result<SizeLimit> {
    Ok(SizeLimit(match text {
        "default" => None,
        size => Some(size.parse::<Size>()?.0),
    }))
}

impl Databases {
    pub(super) async fn edit(&self, args: Args) -> anyhow::Result<()> {
        if let Some(text) = args.database.name().filter(|it| it.contains('*')) {
            let pattern = text.parse().with_context(|| format!("'{text}'"))?;
            return self.edit_matching(pattern, &args).await;
        }
        ensure!(
            args.matching.except.is_empty(),
            "--except needs a pattern of databases, such as 'tenant-*'"
        );
        let found = find_database(&self.client, args.database.name()).await?;
        let mut edited = with_spinner("asking the leader", self.change(&found.uuid, &args)).await?;
        (edited.file_size, edited.num_tables) = (found.file_size, found.num_tables);
        self.print(&edited, args.describe(&found.name))?;
        if args.size_limit.is_some()
            && let Ok(measured) = self.client.describe_database(&found.uuid).await
        {
            sizes::warn_of(&[measured]);
        }
        if let Some(reads) = args.reads {
            let confirmed = self.confirm_reads(&edited, reads, args.wait);
            let confirmed = with_spinner("waiting for all nodes", confirmed).await;
            confirmed.context(NOT_CONFIRMED)?;
        }
        Ok(())
    }

    async fn edit_matching(&self, pattern: NamePattern, args: &Args) -> anyhow::Result<()> {
        let matching = Matching::list(&self.client, pattern, &args.matching).await?;
        let change = async |database: &MatchedDatabase| {
            let edited = self.change(&database.uuid.to_string(), args).await?;
            if let Some(reads) = args.reads {
                let confirmed = self.confirm_reads(&edited, reads, args.wait).await;
                confirmed.context(NOT_CONFIRMED)?;
            }
            Ok(edited.uuid)
        };
        let outcomes = matching
            .each(&matching.databases, "editing", FAILURES_MAX, change)
            .await;
        let edited = HashSet::<_>::from_iter(outcomes.done().map(|(_, uuid)| uuid));
        let report = json!({
            "pattern": matching.pattern.to_string(),
            "databases": outcomes.len(),
            "edited": edited.len(),
            "others": outcomes.unfinished_as_json(),
        });
        self.print(
            &report,
            outcomes.report(&format!("{} edited", edited.len())),
        )?;
        if args.size_limit.is_some() {
            sizes::warn_above_limit(&self.client, |it| edited.contains(&it.uuid)).await;
        }
        let left = counted(outcomes.count_left(), "database");
        ensure!(
            outcomes.count_left() == 0,
            "{left} may lack the change. Mend the cause and repeat the command"
        );
        Ok(())
    }

    async fn change(&self, uuid: &str, args: &Args) -> anyhow::Result<DatabaseInfo> {
        let (client, mut edited) = (&self.client, None);
        if let Some(SizeLimit(limit)) = args.size_limit {
            edited = Some(client.set_size_limit(uuid, limit).await?);
        }
        if let Some(access) = args.access {
            edited = Some(client.set_access(uuid, access).await?);
        }
        if let Some(is_protected) = args.delete_protection {
            edited = Some(client.set_delete_protection(uuid, is_protected).await?);
        }
        if let Some(is_protected) = args.drop_protection {
            edited = Some(client.set_drop_protection(uuid, is_protected).await?);
        }
        if let Some(reads) = args.reads {
            edited = Some(client.set_reads(uuid, reads).await?);
        }
        Ok(edited.expect("a change is required"))
    }
}

impl Args {
    /// Returns a line for each change of one database.
    fn describe(&self, name: &str) -> String {
        let limit = self
            .size_limit
            .map(|SizeLimit(limit)| match limit.map(HumanBytes) {
                Some(limit) => format!("{name} may grow to {limit}"),
                None => format!("{name} has no size limit of its own"),
            });
        let access = self.access.map(|access| match access {
            DatabaseAccess::Full => format!("{name} is not suspended"),
            DatabaseAccess::Read => {
                format!("{name} can only be read, except with a token that may administer it")
            }
            DatabaseAccess::None => {
                format!("{name} cannot be used, except with a token that may administer it")
            }
        });
        let protection = self
            .delete_protection
            .map(|is_protected| match is_protected {
                true => format!("{name} cannot be deleted"),
                false => format!("{name} can be deleted"),
            });
        let drops = self.drop_protection.map(|is_protected| {
            let verb = if is_protected { "refuses" } else { "allows" };
            format!("{name} {verb} dropping a table at the cost of another's rows")
        });
        let reads = self
            .reads
            .map(|it| format!("{name} has {} reads", it.name()));
        Vec::from_iter(
            [limit, access, protection, drops, reads]
                .into_iter()
                .flatten(),
        )
        .join("\n")
    }
}
