//! `tidemark db edit` changes a database's size limit or what its reads see, or suspends it.

use std::time::Duration;

use anyhow::Context as _;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::HumanBytes;
use tidemark_client::{DatabaseAccess, DatabaseInfo, Reads};
use tidemark_protocol::node::SizeLimit;
use tidemark_server::config::Size;

use super::{Databases, OptionalDatabase, find_database};
use crate::progress::with_spinner;
use crate::terminal::note;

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
    /// How long to wait until every node confirms --reads
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = humantime::parse_duration)]
    wait: Duration,
}

pub(super) fn parse_size_limit(text: &str) -> anyhow::Result<SizeLimit> {
    Ok(SizeLimit(match text {
        "default" => None,
        size => Some(size.parse::<Size>()?.0),
    }))
}

impl Databases {
    pub(super) async fn edit(&self, args: Args) -> anyhow::Result<()> {
        let found = find_database(&self.client, args.database.name()).await?;
        let (name, mut edited, mut lines) = (&found.name, found.clone(), Vec::new());
        if let Some(SizeLimit(limit)) = args.size_limit {
            edited = with_spinner(
                "asking the leader",
                self.client.set_size_limit(&found.uuid, limit),
            )
            .await?;
            lines.push(size_limit_text(&found, limit));
        }
        if let Some(access) = args.access {
            edited = with_spinner(
                "asking the leader",
                self.client.set_access(&found.uuid, access),
            )
            .await?;
            lines.push(match access {
                DatabaseAccess::Full => format!("{name} is not suspended"),
                DatabaseAccess::Read => {
                    format!("{name} can only be read, except with a token that may administer it")
                }
                DatabaseAccess::None => {
                    format!("{name} cannot be used, except with a token that may administer it")
                }
            });
        }
        if let Some(reads) = args.reads {
            edited = with_spinner(
                "asking the leader",
                self.client.set_reads(&found.uuid, reads),
            )
            .await?;
            lines.push(format!("{name} has {} reads", reads.name()));
        }
        (edited.file_size, edited.num_tables) = (found.file_size, found.num_tables);
        self.print(&edited, lines.join("\n"))?;
        if let Some(reads) = args.reads {
            let confirmed = self.confirm_reads(&edited, reads, args.wait);
            let confirmed = with_spinner("waiting for all nodes", confirmed).await;
            confirmed.context("the change is stored, but may not apply everywhere (to ask again, repeat the command)")?;
        }
        Ok(())
    }
}

fn size_limit_text(found: &DatabaseInfo, limit: Option<u64>) -> String {
    let name = &found.name;
    if let Some((size, limit)) = found.file_size.zip(limit)
        && size > limit
    {
        let size = HumanBytes(size);
        note!("{name} has {size} already: it keeps that, and cannot grow");
    }
    match limit.map(HumanBytes) {
        Some(limit) => format!("{name} may grow to {limit}"),
        None => format!("{name} has no size limit of its own"),
    }
}
