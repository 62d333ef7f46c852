//! The Chinook sample database, which is not part of the repository, comes back from a replica as the sqlite3 program
//! has it.

use std::path::Path;

/// Names the directory that holds `chinook.sql`.
const DATA_VARIABLE: &str = "TIDEMARK_TEST_DATA";

#[tokio::test(flavor = "multi_thread")]
async fn chinook_read_back_from_a_replica_equals_sqlite3() {
    let Some(directory) = std::env::var_os(DATA_VARIABLE) else {
        return tidemark_skip::skipped(&format!(
            "{DATA_VARIABLE} names no directory with chinook.sql"
        ));
    };
    let path = Path::new(&directory).join("chinook.sql");
    let text = std::fs::read_to_string(&path);
    let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    crate::data_set::is_read_back(&text).await;
}
