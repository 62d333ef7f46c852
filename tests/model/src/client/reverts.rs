//! A mistake, a later write, and the revert of the mistake. Whatever fault comes between them, the later write stays.

use std::rc::Rc;

use super::Client;
use super::writes::Way;
use crate::api::ApiRequest;
use crate::database::{Database, Work};
use crate::entrance::Entrance;
use crate::sql::Topic;
use crate::{Violation, ensure};

const FILL: [&str; 3] = [
    "DROP TABLE IF EXISTS prices",
    "CREATE TABLE prices (id INTEGER PRIMARY KEY, cents, sold)",
    "INSERT INTO prices VALUES (1, 10, 0), (2, 20, 0), (3, 30, 0)",
];
const MISTAKE: [&str; 3] = [
    "DELETE FROM prices WHERE id = 2",
    "UPDATE prices SET cents = 0",
    "INSERT INTO prices VALUES (9, 0, 0)",
];
const LATER: [&str; 1] = ["INSERT INTO prices VALUES (5, 50, 1)"];
const REPAIR: [&str; 3] = [
    "DELETE FROM prices WHERE id = 9",
    "UPDATE prices SET cents = id * 10",
    "INSERT INTO prices VALUES (2, 20, 0)",
];

impl Client<'_> {
    pub(super) async fn revert(&self, database: &Rc<Database>) -> Result<(), Violation> {
        // Databases that have only rows keep their common schema.
        if self.plan.topics == [Topic::Rows] || self.run.cluster.has_old_nodes() {
            return self.write(database).await;
        }
        let owned =
            |statements: &[&str]| Vec::from_iter(statements.iter().map(|it| (*it).to_owned()));
        let write = async |statements: &[&str]| {
            let work = Work::Sql(None, owned(statements));
            self.write_alone(database, Way::By(Entrance::D1), work)
                .await
        };
        // A write may be refused, or given up.
        let has = |condition: &str| {
            let found = self.draft(database).run(&format!(
                "SELECT count(*) AS n FROM prices HAVING n = 3 AND {condition}"
            ));
            found.is_ok_and(|it| !it.rows.is_empty())
        };
        self.requests_before_fault.set(self.random.below(6));
        write(&FILL).await?;
        let before = database.newest().seq();
        if !has("sum(cents = id * 10 AND sold = 0) = 3") {
            return Ok(());
        }
        write(&MISTAKE).await?;
        let made = database.newest();
        if !has("sum(cents) = 0") || database.states_from(before).len() != 2 {
            return Ok(());
        }
        write(&LATER).await?;
        let preview = ApiRequest::revert(&database.uuid, "revert_preview", made.bookmark);
        match self.ask(&preview).await?.result {
            Ok(answer) => {
                let table = &answer.json["result"]["tables"][0];
                let counts =
                    ["inserted", "updated", "deleted", "kept"].map(|it| table[it].as_u64());
                ensure!(counts == [1, 2, 1, 0].map(Some), "the preview is {table}");
            }
            Err(refusal) => return self.check_gap(refusal),
        }
        self.write_alone(database, Way::Own, Work::Revert(made, owned(&REPAIR)))
            .await
    }
}
