//! The HTTP API of a Tidemark node: D1's REST API, libSQL's Hrana and Tidemark's additions, over any
//! [`tidemark_protocol::Node`].
//!
//! A query takes these steps:
//!
//! 1. [`serve()`] accepts the connection, and [`Dispatch`] finds the handler.
//! 2. `gateway` counts the request, checks its token (`access`) and admits it. It turns any failure, even a panic, into an
//!    envelope.
//! 3. `http` reads the headers and the body, and `sql_request` parses the statements.
//! 4. [`tidemark_router`] runs them at this node, or forwards the request unchanged to the leader of the database's cell.
//! 5. `http::envelope` wraps the node's bytes in D1's envelope. A Worker's binding gets them bare.
//!
//! The handlers are in `d1`, `hrana`, `apps` and `admin`. They use `gateway`, which holds the forwarder, `transfer` and `access`, and those
//! use `http`. No import points the other way.
//!
//! Invariants:
//! - Every answer of this crate under `/client/` and `/tidemark/v1/` is an envelope, whatever went wrong, and so is the answer
//!   to an unknown path or method. These are not envelopes: answers to a Worker's binding and to libSQL's clients, exported
//!   files, `/health`, `/metrics`, a successful `/ready`, the HTTP library's answer to bytes that are not HTTP, another node's
//!   answer to a forwarded request, and the paths of merged routers.
//! - A 5xx means that nothing happened, because D1's clients retry it blindly. Once a write has reached the node or left for
//!   another, only that node's own answer may claim so. Without one, the failure is
//!   [`tidemark_protocol::FailureKind::Unknown`].
//! - A request is forwarded only by the node that the client asked. A move makes two exceptions: the rest of a Hrana
//!   request, and the poll of a job that stayed behind.
//! - The same code serves voters and replicas.

mod access;
mod admin;
mod apps;
mod bookmark_cache;
mod config;
mod d1;
mod database_call;
mod dispatch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gateway;
mod hrana;
mod http;
mod limits;
mod metrics;
mod platform;
mod router;
mod serve;
mod sql_request;
mod statistics;

mod templates;
mod transfer;
mod usage;
mod watch;

pub use access::{
    AuditEntry, AuditTrail, Claims, KeyError, Keyring, QueryClaim, SigningKey, TokenKeys,
};
pub use admin::openapi::DESCRIPTION;
pub use config::{GatewayConfig, Identity};
pub use dispatch::Dispatch;
pub use http::cors::Origin;
pub use limits::Limits;
pub use router::{router, routes};
pub use serve::{ServeConfig, serve};
pub use transfer::{Spool, SpoolConfig};
