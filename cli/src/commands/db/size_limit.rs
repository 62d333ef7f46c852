//! `tidemark db edit` changes a database's size limit.

use indicatif::HumanBytes;
use tidemark_protocol::node::SizeLimit;
use tidemark_server::config::Size;

use super::{Databases, OptionalDatabase, find_database};
use crate::progress::during;
use crate::terminal::note;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    database: OptionalDatabase,
    /// Refuse writes that make it larger than this, such as 1GiB; 'default' means the voters' --database-size
    #[arg(long, value_name = "SIZE", value_parser = parse)]
    size_limit: SizeLimit,
}

pub(super) fn parse(text: &str) -> anyhow::Result<SizeLimit> {
    Ok(SizeLimit(match text {
        "default" => None,
        size => Some(size.parse::<Size>()?.0),
    }))
}

impl Databases {
    pub(super) async fn edit(&self, args: Args) -> anyhow::Result<()> {
        let found = find_database(&self.client, args.database.name()).await?;
        let (SizeLimit(limit), name) = (args.size_limit, &found.name);
        let edit = self.client.set_size_limit(&found.uuid, limit);
        let mut edited = during("asking the leader", edit).await?;
        (edited.file_size, edited.num_tables) = (found.file_size, found.num_tables);
        if let Some((size, limit)) = found.file_size.zip(limit)
            && size > limit
        {
            let size = HumanBytes(size);
            note!("{name} has {size} already: it keeps that, and cannot grow");
        }
        let text = match limit.map(HumanBytes) {
            Some(limit) => format!("{name} may grow to {limit}"),
            None => format!("{name} has no size limit of its own"),
        };
        self.print(&edited, text)
    }
}
