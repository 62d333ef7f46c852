//! The commands that show tables, the schema, query plans, the bookmark and the node's status.

use tidemark_client::NodeStatus;
use tidemark_protocol::table_rights::LISTING;

use super::Interpreter;
use crate::output;
use crate::shell::{plan, render};
use crate::terminal;
use crate::terminal::Out;

const TABLES: &str = "SELECT name, type FROM sqlite_schema \
    WHERE type IN ('table', 'view') AND substr(name, 1, 7) <> 'sqlite_' ORDER BY name";
const SCHEMA: &str = "SELECT sql FROM sqlite_schema \
    WHERE sql IS NOT NULL AND (?1 IS NULL OR name = ?1 COLLATE NOCASE OR tbl_name = ?1 COLLATE NOCASE) \
    ORDER BY type = 'trigger', tbl_name, type = 'index', name";

impl Interpreter {
    /// Prints the newest state that the session has seen. Without a session, that is the present one.
    pub(super) async fn bookmark(&self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let open = self.current_db()?;
        let bookmark = match &open.session {
            Some(session) => session.bookmark(),
            None => open.database.prepare("SELECT 1").raw().await?.bookmark,
        };
        match bookmark {
            Some(bookmark) => writeln!(out, "{bookmark}")?,
            None => writeln!(out, "nothing was read or written yet")?,
        }
        Ok(())
    }

    pub(super) async fn tables(&mut self, out: &mut Out<'_>) -> anyhow::Result<()> {
        // Only a token that is limited to tables gets rows.
        let rights = self.current_db()?.prepare(LISTING);
        let mut result = self.run_internal(rights).await?;
        if result.rows.is_empty() {
            let tables = self.current_db()?.prepare(TABLES);
            result = self.run_internal(tables).await?;
        }
        let table = render::table(Some(&result.columns), &result.rows);
        writeln!(out, "{}", output::render_table(table))?;
        Ok(())
    }

    pub(super) async fn schema(
        &mut self,
        name: Option<String>,
        out: &mut Out<'_>,
    ) -> anyhow::Result<()> {
        let query = self.current_db()?.prepare(SCHEMA).bind(name);
        let schema = self.run_internal(query).await?.typed::<String>()?;
        for sql in schema.rows {
            writeln!(out, "{};", terminal::escape(&sql))?;
        }
        Ok(())
    }

    pub(super) async fn explain(&mut self, sql: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
        let sql = format!("EXPLAIN QUERY PLAN {sql}");
        let query = self.current_db()?.prepare(&sql);
        let steps = self.run_internal(query).await?.typed::<plan::Step>()?;
        write!(out, "{}", terminal::escape(&plan::tree(&steps.rows)))?;
        Ok(())
    }

    pub(super) async fn status(&self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let NodeStatus {
            node,
            role,
            region,
            leading,
            term,
            primary_url,
            databases,
            replicas,
            // `tidemark voters status` shows the cell.
            cell: _,
        } = self.client.node_status().await?;
        writeln!(
            out,
            "node {node}, {role:?} in {region}, {}, term {term}, primary at {}",
            if leading { "leading" } else { "not leading" },
            primary_url.as_deref().unwrap_or("an unknown place")
        )?;
        let mut table = output::blank_table();
        table.set_header(["database", "position", "damaged"]);
        for database in databases {
            let name = match database.name.as_str() {
                "" => "(catalogue)",
                name => name,
            };
            let damaged = database.damaged.unwrap_or_default();
            table.add_row([name, &database.position.to_string(), &damaged]);
        }
        writeln!(out, "{}", output::render_table(table))?;
        if !replicas.is_empty() {
            let mut table = output::blank_table();
            table.set_header(["replica", "region", "databases", "behind", "confirm lag"]);
            for replica in replicas {
                table.add_row([
                    replica.node.to_string(),
                    replica.region.to_string(),
                    replica.databases.to_string(),
                    output::counted(replica.behind, "transaction"),
                    format!("{} ms", replica.confirm_lag_ms),
                ]);
            }
            writeln!(out, "{}", output::render_table(table))?;
        }
        Ok(())
    }
}
