//! Looks up and lists names: in this cell's catalogue, in its records of moves, and at the home in the registry.

use futures_util::future::BoxFuture;
use tidemark_catalogue::outbox;
use tidemark_catalogue::registry::{self, Row};
use tidemark_directory::Whereabouts;
use tidemark_protocol::node::{DatabaseInfo, DatabaseList, ListDatabases};
use tidemark_protocol::pattern::{MATCHES_MAX, MatchedDatabase, NamePattern};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{CatalogueEntry, DatabaseId, Failure, FailureKind, LocalId, Node};

use crate::cluster::Cluster;
use crate::failures::unavailable;
use crate::waits::HOME_TIMEOUT;

/// What one voter has on record about names. Tests compare it with the catalogues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Names {
    /// The name, UUID and cell of each database, by name. Only the home has them.
    pub registry: Vec<(String, DatabaseId, CellId)>,
    /// The number of databases in the outbox, whose changes have not reached the home cell yet.
    pub untold: u64,
    /// The number of hidden and unfinished rows, without the registry.
    pub invisible: usize,
}

impl Cluster {
    /// Finds a database by name or UUID.
    pub(crate) async fn whereabouts(
        &self,
        node: &dyn Node,
        name_or_id: &str,
    ) -> Result<Whereabouts, Failure> {
        let (own, local) = (self.own(), self.catalogue()?.resolve(name_or_id));
        let found = self.find_local(local).await?;
        if found != Whereabouts::Unknown || !self.uses_registry() {
            return Ok(found);
        }
        // Check the registry before the `moves` table: another database may have the name by now.
        if own == CellId::HOME {
            match self.registry().cell_of(name_or_id).await? {
                None => return Ok(Whereabouts::Unknown),
                Some(CellId::HOME) => {}
                Some(cell) => return Ok(Whereabouts::Elsewhere(cell)),
            }
        }
        let located = node.locate(name_or_id, HOME_TIMEOUT).await?;
        let local = self.catalogue()?.resolve(name_or_id);
        Ok(match (self.find_local(local).await?, located) {
            (Whereabouts::Unknown, Some(cell)) => Whereabouts::Elsewhere(cell),
            (found, _) => found,
        })
    }

    /// Finds a database of this cell by its local id.
    pub(crate) async fn find_local(
        &self,
        database: Option<LocalId>,
    ) -> Result<Whereabouts, Failure> {
        let Some(database) = database else {
            return Ok(Whereabouts::Unknown);
        };
        match self.cell.listing(database).await {
            Ok(listing) => Ok(Whereabouts::Here(Box::new(listing))),
            Err(failure) if failure.kind == FailureKind::NoDatabase => Ok(Whereabouts::Unknown),
            Err(failure) => Err(failure),
        }
    }

    /// Finds the cell that can undelete a database; works only at the home cell. Defaults to the home, which has the databases that
    /// were deleted while it was the only cell.
    pub(crate) async fn locate_deleted(
        &self,
        uuid: Option<DatabaseId>,
    ) -> Result<Whereabouts, Failure> {
        let Some(uuid) = uuid.filter(|_| self.own() == CellId::HOME) else {
            return Ok(Whereabouts::Unknown);
        };
        let cell = match self.uses_registry() {
            true => self.registry().last_cell_of(uuid).await?,
            false => None,
        };
        Ok(Whereabouts::Elsewhere(cell.unwrap_or(CellId::HOME)))
    }

    /// Returns the next names that begin with `prefix`, in order.
    pub(crate) async fn names_after(
        &self,
        prefix: &str,
        after: &str,
    ) -> Result<Vec<String>, Failure> {
        self.require_home()?;
        registry::names_after(&*self.voter, self.uses_registry(), prefix, after).await
    }

    /// Returns the next page of matching databases, sorted by name. Databases with equal names stay on one page.
    pub fn matching<'a>(
        &'a self,
        pattern: &'a NamePattern,
        after: &'a str,
    ) -> BoxFuture<'a, Result<Vec<MatchedDatabase>, Failure>> {
        Box::pin(async move {
            self.require_home()?;
            if !self.uses_registry() {
                let catalogue = self.catalogue()?;
                let is_wanted = |it: &&CatalogueEntry| {
                    it.final_name() > after && pattern.matches(it.final_name())
                };
                let mut matched =
                    Vec::from_iter(catalogue.finished().filter(is_wanted).take(MATCHES_MAX));
                let last = matched.get(MATCHES_MAX - 1).map(|it| it.name.as_str());
                let unfinished = catalogue.unfinished().filter(is_wanted);
                matched.extend(
                    unfinished.filter(|it| last.is_none_or(|last| it.final_name() <= last)),
                );
                matched.sort_by_key(|it| it.final_name());
                let describe = |it: &CatalogueEntry| MatchedDatabase {
                    uuid: it.uuid,
                    name: it.final_name().to_owned(),
                    cell: CellId::HOME,
                    is_being_created: it.is_unfinished(),
                };
                return Ok(matched.into_iter().map(describe).collect());
            }
            self.registry().matching(pattern, after).await
        })
    }

    /// Lists the databases of all cells from the registry, including those whose name is claimed but that are not created yet.
    pub fn list<'a>(
        &'a self,
        list: &'a ListDatabases,
    ) -> BoxFuture<'a, Result<DatabaseList, Failure>> {
        Box::pin(async move {
            self.require_home()?;
            let (rows, total) = self.registry().list(list).await?;
            let databases = rows.into_iter().map(|row| self.describe(row));
            let databases = databases.collect::<Result<_, _>>()?;
            Ok(DatabaseList { databases, total })
        })
    }

    /// Reads all that this voter has on record about names.
    pub fn names(&self) -> BoxFuture<'_, Result<Names, Failure>> {
        Box::pin(async move {
            let is_database = |entry: &&CatalogueEntry| entry.id != LocalId::REGISTRY;
            let mut names = Names {
                invisible: self.catalogue()?.invisible().filter(is_database).count(),
                ..Names::default()
            };
            if !self.uses_registry() {
                return Ok(names);
            }
            names.untold = outbox::count(&*self.voter).await?;
            if self.own() == CellId::HOME {
                let all = ListDatabases {
                    limit: u64::MAX,
                    ..ListDatabases::default()
                };
                let rows = self.registry().list(&all).await?.0.into_iter();
                names.registry = rows
                    .map(|it| (it.entry.name, it.entry.uuid, it.cell))
                    .collect();
            }
            Ok(names)
        })
    }

    /// Describes a database from its row alone, as if it were empty.
    pub(crate) fn describe(&self, Row { cell, entry, .. }: Row) -> Result<DatabaseInfo, Failure> {
        let region = self.cells()?.all.get(&cell).map(|it| it.region.clone());
        let region = region.ok_or_else(|| {
            let text = format!(
                "database '{}' is in cell {cell}, of which this node has yet to hear",
                entry.name
            );
            unavailable(text)
        })?;
        Ok(DatabaseInfo::of_entry(&entry, Some(cell), &region))
    }

    fn require_home(&self) -> Result<(), Failure> {
        let text = "only the home cell lists databases, and it was not reached";
        match self.own() {
            CellId::HOME => Ok(()),
            _ => Err(unavailable(text)),
        }
    }
}
