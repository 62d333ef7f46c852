//! What each kind of request needs.

use tidemark_protocol::Right;

use crate::metrics::Route;

/// The least right that a request needs of the database that it names. What its statements need beyond that is for SQLite
/// to find out. Those that name none are shown what is about databases of which their token has any right.
pub(crate) fn needed(route: Route) -> Right {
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
        | Route::Status => Right::Read,
        Route::Import => Right::Write,
        Route::Create
        | Route::Delete
        | Route::Edit
        | Route::Verify
        | Route::Tokens
        | Route::Audit => Right::Administer,
        // Whoever has the link may do what it is for.
        Route::Upload | Route::Download => Right::Read,
        Route::Other => Right::Administer,
    }
}
