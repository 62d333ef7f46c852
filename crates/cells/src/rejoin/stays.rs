//! Steps 2 and 3 at each cell: it ends undecided moves, and reports what it knows of databases.

use tidemark_protocol::placement::CellId;
use tidemark_protocol::{DatabaseId, Epoch, Failure, Term};

use crate::operations::Operations;
use crate::statements::{FENCED, integer, json, statement, text};
use crate::steps::Stay;

/// One query, so that a database that is moving shows in exactly one state.
const STAYS: &str = "\
WITH asked(uuid) AS (SELECT value FROM json_each(?1)),
ids(uuid, local) AS (SELECT uuid, uuid FROM asked
  UNION SELECT uuid, target FROM moves WHERE uuid IN asked AND +state IN ('open', 'done'))
SELECT json_object('cell', ?2, 'uuid', ids.uuid, 'local', local,
  'name', coalesce(gave.name, held.name, came.name),
  'moves', coalesce(held.moves, gave.number - 1, came.number),
  'content', CASE WHEN held.uuid NOT NULL THEN 'held' WHEN local IN (DELETED) THEN 'history' ELSE 'gone' END,
  'from', json(iif(came.cell IS NULL, NULL, json_object('cell', came.cell, 'local', came.source, 'at', json(came.position)))),
  'to', json(iif(gave.cell IS NULL, NULL, json_object('cell', gave.cell, 'local', gave.target, 'at', json(gave.position)))))
FROM ids
LEFT JOIN databases held ON held.uuid = local AND held.name NOT GLOB '/*'
LEFT JOIN moves came ON came.target = local AND +came.state IN ('open', 'done')
LEFT JOIN moves gave ON gave.source = local AND +gave.state = 'given'
WHERE coalesce(held.uuid, came.uuid, gave.uuid) NOT NULL";

impl Operations {
    /// Ends the undecided moves with `cell`, once for each of its epochs. Returns the UUIDs that this cell connects with it.
    pub(crate) async fn fence(
        &self,
        term: Term,
        cell: CellId,
        epoch: Epoch,
    ) -> Result<Vec<DatabaseId>, Failure> {
        let (own, key) = (self.cluster.own(), format!("{FENCED}{cell}"));
        let involved = format!("{cell} IN (cell, {own})");
        let is_new =
            format!("NOT EXISTS (SELECT 1 FROM settings WHERE key = '{key}' AND value >= {epoch})");
        let delete = format!(
            "DELETE FROM databases WHERE uuid IN (SELECT target FROM moves WHERE state = 'copying' AND {involved}) AND {is_new}"
        );
        let end = format!(
            "UPDATE moves SET state = iif(state = 'leaving', 'refused', 'dropped'), reason = ?, at_ms = ? \
             WHERE state IN ('leaving', 'copying') AND {involved} AND {is_new}"
        );
        let note = format!(
            "INSERT OR REPLACE INTO settings(key, value) SELECT '{key}', {epoch} WHERE {is_new}"
        );
        let reason = text(format!("cell {cell} was lost during the move"));
        let end = statement(&end, [reason, integer(self.cluster.clock.unix_ms())]);
        self.cluster
            .write_catalogue(
                term,
                vec![statement(&delete, []), end, statement(&note, [])],
            )
            .await?;
        let known = format!(
            "SELECT json_quote(uuid) FROM moves WHERE {involved} UNION \
             SELECT json_quote(coalesce(public_uuid, uuid)) FROM databases WHERE {cell} = {own} AND name GLOB '[^!/]*'"
        );
        self.read(statement(&known, [])).await
    }

    pub(crate) async fn stays(
        &self,
        term: Term,
        uuids: &[DatabaseId],
    ) -> Result<Vec<Stay>, Failure> {
        let cluster = &self.cluster;
        cluster.await_writes(term).await?;
        let exists = statement(
            "SELECT json(1) FROM sqlite_schema WHERE name = 'deletions'",
            [],
        );
        let deleted = self
            .read::<u8>(exists)
            .await?
            .pop()
            .map(|_| "SELECT uuid FROM deletions");
        let sql = STAYS.replace("DELETED", deleted.unwrap_or_default());
        let mut stays: Vec<Stay> = self
            .read(statement(&sql, [json(&uuids), cluster.own().0.into()]))
            .await?;
        let (catalogue, epoch) = (cluster.catalogue()?, cluster.position()?.epoch);
        for stay in stays.iter_mut().filter(|_| cluster.awaits_rejoin()) {
            let mut ends = catalogue.epoch_ends(stay.local).into_iter();
            stay.recovered_at = ends.find(|end| end.next == epoch).map(|end| end.position);
        }
        Ok(stays)
    }
}
