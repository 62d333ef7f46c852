//! The JSON requests and responses of Cloudflare D1's REST API and Worker binding, for both client and server.
//!
//! Result rows and their `meta` are serialized separately, by [`crate::render`].

mod account;
mod binding;
mod database;
mod envelope;
mod query;
#[cfg(test)]
mod tests;

pub use account::{ACCOUNT, Account, Membership, TokenStatus, User};
pub use binding::{parse_binding, write_binding_failure, write_exec_failure};
pub use database::{
    BranchBody, CreateBody, Database, DatabaseSummary, EditBody, NAME_BYTES_MAX, ReadReplication,
    ReplicationMode, UndeleteBody, check_name, invalid_property, is_name_or_id, malformed, parsed,
};
pub use envelope::{
    ENVELOPE_HEAD, ENVELOPE_TAIL, Envelope, ErrorItem, Meta, ResultInfo, StatementResult, Timings,
    write_failure, write_success,
};
pub use query::{BadQuery, ParamLocation, QueryBounds, parse_params, parse_query};

/// D1's error code for an unknown route.
pub const NO_ROUTE: u32 = 7000;
