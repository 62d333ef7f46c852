//! Where the histories are read from: the folder of a node, or a copy of it elsewhere.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tidemark_archive::History;
use tidemark_primary::{Fetch, Offsite};
use tidemark_protocol::DatabaseId;
use tokio::runtime::Handle;

use super::{Args, Scratch};
use crate::config::JurisdictionPlace;

/// Histories to read.
pub(super) struct Source {
    folder: PathBuf,
    copy: Option<Copy>,
}

/// A copy elsewhere, of which the folder has what was needed so far.
struct Copy {
    fetch: Fetch,
    fetched: RefCell<HashSet<DatabaseId>>,
    _folder: Scratch,
}

impl Source {
    /// To be called by a thread that may block.
    pub(super) fn open(args: &Args) -> anyhow::Result<Self> {
        let from = &args.from;
        if !Offsite::is_url(from) {
            ensure!(
                from.join(DatabaseId::CATALOGUE.to_string()).is_dir(),
                "'{}' is no history of a node: it has no folder of the catalogue",
                from.display()
            );
            return Ok(Self {
                folder: from.clone(),
                copy: None,
            });
        }
        let jurisdictions = args.archive_jurisdiction.iter();
        let jurisdictions = jurisdictions.map(JurisdictionPlace::parts);
        let place = Offsite::open(
            from,
            jurisdictions,
            args.archive_key.as_deref(),
            args.tls_ca.as_deref(),
        )?;
        let folder = Scratch(args.data.join(".history"));
        std::fs::create_dir_all(&folder.0)?;
        let fetch = Handle::current().block_on(Fetch::begin(&place, &folder.0))?;
        let written = jiff::Timestamp::from_millisecond(fetch.written_ms())?;
        let mut out = std::io::stdout().lock();
        writeln!(out, "copy {}, written until {written:.0}", fetch.name())?;
        // A cluster without them would have them empty. Some databases may do without the others.
        let elsewhere = fetch.elsewhere().join(", ");
        ensure!(
            elsewhere.is_empty() || !args.database.is_empty(),
            "databases of jurisdiction {elsewhere} are copied to a place of its own, where there is none of this copy: name it \
             with --archive-jurisdiction"
        );
        for name in fetch.unfinished() {
            writeln!(
                std::io::stderr(),
                "passed over: copy {name} is newer, but its first upload did not finish. To read it, add /{name} to --from"
            )?;
        }
        for damaged in fetch.damaged() {
            writeln!(std::io::stderr(), "passed over: {damaged}")?;
        }
        Ok(Self {
            folder: folder.0.clone(),
            copy: Some(Copy {
                fetch,
                fetched: RefCell::default(),
                _folder: folder,
            }),
        })
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The folder, with the histories of deleted databases too. Names those that cannot be fetched.
    pub(super) fn whole_folder(&self) -> anyhow::Result<&Path> {
        for database in self.copy.iter().flat_map(|copy| copy.fetch.databases()) {
            if let Err(error) = self.history(database) {
                writeln!(std::io::stderr(), "left out of the history: {error:#}")?;
                // A part would pass for the whole history of a database that ended earlier.
                drop(Scratch(self.folder.join(database.to_string())));
            }
        }
        Ok(&self.folder)
    }

    pub(super) fn history(&self, database: DatabaseId) -> anyhow::Result<History> {
        if let Some(Copy { fetch, fetched, .. }) = &self.copy
            && fetched.borrow_mut().insert(database)
        {
            let lacking = Handle::current().block_on(fetch.database(database));
            let lacking = lacking.with_context(|| format!("fetch database {database}"))?;
            for lacking in lacking {
                writeln!(std::io::stderr(), "the copy lacks {lacking}")?;
            }
        }
        let history = History::open(&self.folder.join(database.to_string()));
        history.with_context(|| format!("read the history of database {database}"))
    }
}
