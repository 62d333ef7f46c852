//! A rebuild by a client that opens a stream for each request. Whatever fault comes between them, no row of another table is lost.

use std::rc::Rc;

use super::Client;
use super::writes::Way;
use crate::credentials::tenant;
use crate::database::{Database, Work};
use crate::entrance::{Entrance, KEYS_OFF, hrana_results};
use crate::sql::Topic;
use crate::{Violation, ensure};

const FILL: [&str; 8] = [
    "DROP TABLE IF EXISTS pets",
    "DROP TABLE IF EXISTS owners",
    "DROP TABLE IF EXISTS new_owners",
    "CREATE TABLE owners (id INTEGER PRIMARY KEY)",
    "CREATE TABLE pets (owner REFERENCES owners ON DELETE CASCADE)",
    "CREATE TABLE new_owners (id INTEGER PRIMARY KEY, b)",
    "INSERT INTO owners VALUES (1), (2)",
    "INSERT INTO pets SELECT id FROM owners ORDER BY id",
];
const COPY: [&str; 1] = ["INSERT INTO new_owners (id) SELECT id FROM owners"];
const REPLACE: [&str; 2] = [
    "DROP TABLE owners",
    "ALTER TABLE new_owners RENAME TO owners",
];

impl Client<'_> {
    pub(super) async fn rebuild_apart(&self, database: &Rc<Database>) -> Result<(), Violation> {
        // A suspended database has only the owner's token, and the others keep their common schema.
        // Without protection, the drop cascades if a fault or a jump of the clock has ended the PRAGMA.
        let is_protected = database.setting("drop_protection") == true;
        if database.is_suspended() || self.plan.topics == [Topic::Rows] || !is_protected {
            return self.write(database).await;
        }
        let write = async |setting, statements: &[&str]| {
            let work = Work::Sql(
                setting,
                statements.iter().map(|it| (*it).to_owned()).collect(),
            );
            self.write_alone(database, Way::By(Entrance::Hrana), work)
                .await
        };
        // A write may be refused, or given up.
        let has_rows = |table: &str| {
            let found = self.draft(database).run(&format!("SELECT * FROM {table}"));
            found.ok().map(|it| !it.rows.is_empty())
        };
        self.requests_before_fault.set(self.random.below(4));
        write(None, &FILL).await?;
        if has_rows("new_owners") != Some(false) {
            return Ok(());
        }
        // A try of the PRAGMA may arrive late, so each rebuild has a token of its own.
        let token = tenant(&self.random.request_id().to_string());
        self.note(&format!("{} alone: {KEYS_OFF}", database.name));
        let off = Entrance::Hrana.request(&database.uuid, None, &[KEYS_OFF.to_owned()]);
        let off = off.token(&token);
        let attempt =
            async |url: &str| hrana_results(&self.send(url, &off).await?.json["results"][0]);
        self.settle(None, attempt).await?.result?;
        self.rebuilder.replace(Some(token));
        write(None, &COPY).await?;
        if has_rows("new_owners") == Some(true) {
            // Only the judge's connection gets the setting.
            write(Some(KEYS_OFF), &REPLACE).await?;
        }
        self.rebuilder.take();
        ensure!(
            has_rows("pets") == Some(true),
            "the judge has lost the pets"
        );
        Ok(())
    }
}
