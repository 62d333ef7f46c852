//! The permission that each route requires.

use tidemark_protocol::Right;

use crate::metrics::Route;

/// Returns the minimum permission that a route needs on its database. SQLite's authorizer may require more for a statement.
pub(crate) fn required_right(route: Route) -> Right {
    match route {
        Route::Query
        | Route::Raw
        | Route::Binding
        | Route::Hrana
        | Route::List
        | Route::Get
        | Route::TimeTravel
        | Route::Export
        | Route::Account
        | Route::Analytics
        | Route::Changes
        | Route::Live
        | Route::CachedQuery
        | Route::Call
        | Route::Status => Right::Read,
        Route::Import => Right::Write,
        Route::Create
        | Route::Delete
        | Route::Edit
        | Route::Verify
        | Route::Tokens
        | Route::Audit => Right::Administer,
        // The upload or download link itself authorizes the transfer.
        Route::Upload | Route::Download => Right::Read,
        Route::Other => Right::Administer,
    }
}
