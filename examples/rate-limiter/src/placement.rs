//! Keeps each key's database in the region of its user.
//!
//! The database counts how many admitted requests in a row came from one region. The limiter that completes a long enough streak
//! requests the move. So limiters share no state but the database, and a key that is used everywhere stays where it is.

use std::time::Duration;

use tidemark_client::{Answers, Client, Error, FailureKind, NewDatabase, Statement};

/// A database moves after this many admitted requests in a row from another region.
pub const MOVE_AFTER: u64 = 16;

const SCHEMA: &str = "
CREATE TABLE IF NOT EXISTS streak (id INTEGER PRIMARY KEY, region TEXT NOT NULL, requests INTEGER NOT NULL) STRICT;";
/// Updates the streak. Runs right after `take.sql`, and only has an effect if that admitted the request.
const COUNT: &str = "
INSERT INTO streak SELECT 1, ?1, 1 WHERE changes() > 0
ON CONFLICT DO UPDATE SET requests = iif(region = ?1, requests + 1, 1), region = ?1
RETURNING requests";

/// The databases of all keys, as one region uses them.
#[derive(Clone, Debug)]
pub(crate) struct PerKey {
    pub(crate) client: Client,
    pub(crate) prefix: String,
    /// In upper case, as the nodes report regions.
    pub(crate) region: String,
}

impl PerKey {
    /// Runs statements in the database of the key with this digest. The first statement must be the one that admits.
    pub(crate) async fn run(
        &self,
        digest: &[u8],
        mut statements: Vec<Statement>,
        deadline: Duration,
    ) -> Result<Answers, Error> {
        let digits: String = digest[..16]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let name = format!("{}-{digits}", self.prefix);
        let database = self.client.database(&name);
        statements.insert(1, database.prepare(COUNT).bind(self.region.as_str()).into());
        let batch = || database.batch(statements.clone()).deadline(deadline);
        let answers = match batch().await {
            // Another limiter may have made the database, and not yet its tables.
            Err(error)
                if matches!(
                    error.kind(),
                    Some(FailureKind::NoDatabase | FailureKind::Sql)
                ) =>
            {
                let new = NewDatabase::named(&name).location_hint(&self.region);
                // No replication: only the leader ever reads this database.
                crate::create(&self.client, new.replicated(false)).await?;
                database.exec([crate::SCHEMA, SCHEMA].concat()).await?;
                batch().await?
            }
            answers => answers?,
        };

        let counted = answers
            .results
            .get(1)
            .cloned()
            .unwrap_or_default()
            .typed::<u64>()?;
        let streak = counted.rows.first().copied().unwrap_or(0);
        let is_far = counted.meta.served_by_region.as_ref() != Some(&self.region);
        // The move fails if this region has no cell, so back off exponentially.
        if is_far && streak >= MOVE_AFTER && streak.is_power_of_two() {
            let Self { client, region, .. } = self.clone();
            // Move in the background: the request does not depend on it.
            tokio::spawn(async move { client.move_database(&name, region).await });
        }
        Ok(answers)
    }
}
