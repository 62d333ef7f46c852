//! Converts an uploaded file that is not SQL, and checks who may ask for that.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tidemark_gateway::access::{Caller, Purpose};
use tidemark_gateway::transfer::spool;
use tidemark_gateway::transfer::spool::SpoolFile;
use tidemark_host::Deadline;
use tidemark_protocol::contract::DEADLINE_DEFAULT;
use tidemark_protocol::convert::{
    Allowed, COLUMNS, ColumnRow, Content, Conversion, ConversionReport, HEAD_BYTES, SourceFile,
    table_for,
};
use tidemark_protocol::{
    DatabaseId, Execute, Executed, Failure, FailureKind, Right, Statement, Value,
};
use tidemark_router::outcome::await_outcome;

use super::encoding::unreadable;
use crate::api::D1Gateway;

/// The largest text file that is converted. The converter holds it in memory, on the node's machine.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// Converts the file to SQL for this database.
pub(super) async fn to_sql(
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    database: DatabaseId,
    file: Arc<SpoolFile>,
    source: SourceFile,
    within: Duration,
) -> Result<(Arc<SpoolFile>, ConversionReport), Failure> {
    let bytes = file.bytes();
    // Only administrators may upload SQLite files: a crafted one could exploit SQLite and read all the node's files.
    let administers = caller.check_everywhere(Right::Administer);
    // The converter must enforce these limits too, since only it sees inside a compressed file.
    let allowed = Allowed {
        sqlite: administers.is_ok(),
        text_bytes_max: TEXT_BYTES_MAX,
    };
    let head = head(&file).await.map_err(|error| unreadable(&error))?;
    if Content::of(&head) == Content::Sqlite {
        administers.map_err(|refusal| {
            let text = format!("a node opens SQLite files for administrators of the cluster alone; use `tidemark import`: {refusal}");
            Failure::new(refusal.kind, text)
        })?;
    } else if bytes > TEXT_BYTES_MAX {
        let text = format!(
            "the file has {bytes} bytes, a node converts at most {TEXT_BYTES_MAX}: use `tidemark import`"
        );
        return Err(Failure::too_large(text));
    }
    let table = table_for(Path::new(&source.name), source.table.as_deref());
    let columns = match columns(caller, database, table).await {
        // The target name may belong to a broken view. Ignore the error: an import that needs the table fails later.
        Err(failure) if failure.kind == FailureKind::Sql => Vec::new(),
        columns => columns?,
    };
    let conversion = Conversion::ToSql(source, columns, allowed);
    let (converter, spool) = (&gateway.transfers.converter, gateway.transfers.spool()?);
    converter.convert(spool, file, conversion, within).await
}

/// Returns a `SourceFile` for an SQL upload that is compressed.
pub(super) async fn implied_source(gateway: &D1Gateway, file: &SpoolFile) -> Option<SourceFile> {
    gateway.transfers.spool().ok()?.config.converter.as_ref()?;
    let head = head(file).await.ok()?;
    let is_needed = matches!(Content::of(&head), Content::Gzip | Content::Zstd);
    is_needed.then(|| SourceFile {
        name: "upload.sql".to_owned(),
        ..SourceFile::default()
    })
}

async fn head(file: &SpoolFile) -> std::io::Result<Vec<u8>> {
    let opened = spool::open(file.path()).await?;
    spool::read(&opened, 0, HEAD_BYTES.min(file.bytes())).await
}

/// The answer to [`COLUMNS`].
#[derive(Deserialize)]
struct ColumnsResult {
    results: Rows,
}

#[derive(Deserialize)]
struct Rows {
    rows: Vec<ColumnRow>,
}

async fn columns(
    caller: &Caller<'_>,
    database: DatabaseId,
    table: String,
) -> Result<Vec<ColumnRow>, Failure> {
    let statement = Statement {
        sql: COLUMNS.to_owned(),
        params: vec![Value::Text(table)],
    };
    let call = caller.call(database, Deadline::after(DEADLINE_DEFAULT), None);
    let read = caller.execute_for(
        Purpose::Gateway,
        Execute::new(call, database, vec![statement]),
    );
    let Executed::Answer(answer) = await_outcome(DEADLINE_DEFAULT, read).await? else {
        let text = "this node does not lead its cell any more; nothing was imported";
        return Err(Failure::unavailable(text));
    };
    let [listed]: [ColumnsResult; 1] = serde_json::from_slice(&answer.results)
        .map_err(|error| Failure::internal(format!("read the columns of the table: {error}")))?;
    Ok(listed.results.rows)
}
