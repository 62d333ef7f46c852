//! Detects virtual tables of unsupported modules, such as `fts4`.

use tidemark_protocol::sql::{tokens, unquoted};

use crate::ffi::{Code, Connection, Step};
use crate::sql::authorizer::is_permitted_module;

/// Names the first virtual table in the schema whose module is not supported, and says what to do.
pub(super) fn first_unsupported(connection: &Connection) -> Result<Option<String>, Code> {
    let mut tables = connection.prepare_internal(
        c"SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND rootpage = 0 ORDER BY rowid",
    )?;
    while tables.step()? == Step::Row {
        let [name, sql] = [0, 1].map(|column| tables.text(column).unwrap_or_default());
        if let Some(reason) = unsupported(&sql) {
            return Ok(Some(format!("virtual table {name}: {reason}")));
        }
    }
    Ok(None)
}

/// Explains why the module in a `CREATE VIRTUAL TABLE` is unsupported. Returns `None` if it is supported.
pub(crate) fn unsupported(creation: &str) -> Option<String> {
    let words = tokens(creation).map(|token| token.text);
    let mut from_using = words.skip_while(|word| !word.eq_ignore_ascii_case("USING"));
    let module = unquoted(from_using.nth(1)?);
    let is_full_text = ["fts3", "fts4"].contains(&&*module.to_ascii_lowercase());
    let advice = match is_full_text {
        true => "make the table anew with fts5, or drop it",
        false => "copy its rows into an ordinary table, and drop it",
    };
    (!is_permitted_module(&module))
        .then(|| format!("its module {module} is not supported; {advice} before the import"))
}
