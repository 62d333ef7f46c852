//! The HTTP server of every voter and replica: connections, tokens, admission control and metrics, over a [`tidemark_protocol::Node`].
//!
//! A query takes these steps:
//!
//! 1. [`serve()`] accepts the connection, and [`Dispatch`] finds the handler.
//! 2. `gateway` checks the token (`access`) and the limits. It turns any failure, even a panic, into an error response.
//! 3. `http` reads the headers and the body, and `sql_request` parses the statements.
//! 4. [`tidemark_router`] runs them at this node, or forwards the request unchanged to the database's leader.
//! 5. `http::envelope` wraps the result in the *envelope*, the JSON object around each response of Cloudflare D1's REST API.
//!
//! The handlers are in the crates `tidemark-d1`, `tidemark-hrana` and `tidemark-live`. Each implements [`Api`], and [`router`] joins
//! them. This crate itself serves only the health checks, the metrics, the console and the OpenAPI description.
//!
//! To save compile time, large async functions off the hot path return a boxed future. Otherwise each calling crate would recompile them.
//!
//! Invariants:
//! - Responses under `/client/` and `/tidemark/v1/`, and to unknown paths or methods, are envelopes, even after an error. Exempt are
//!   a Worker's binding, libSQL's clients, exported files, `/health`, `/metrics`, a successful `/ready`, invalid HTTP, responses
//!   relayed from another node, and merged routers.
//! - A 5xx status means that the request had no effect, because D1's clients retry it blindly. If a write was submitted or forwarded
//!   and no result came back, the failure is [`tidemark_protocol::FailureKind::Unknown`] instead.
//! - A forwarded request is not forwarded again, unless its database has moved to another cell. Then the rest of a Hrana request, or
//!   a poll for an import or export, may be.

#![allow(
    missing_debug_implementations,
    reason = "most types here hold a client's token or request, which must not reach a log"
)]
#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the documentation is for those who read the source"
)]

pub mod access;
mod config;
pub mod console;
mod dispatch;
#[doc(hidden)]
pub mod fuzzing;
mod gateway;
pub mod http;
mod limits;
pub mod metrics;
mod monitoring;
mod openapi;
pub mod placement;
pub mod routing;
mod running;
mod serve;
pub mod sql_request;
pub mod start_queue;
pub mod statistics;
pub mod templates;
pub mod transfer;
pub mod usage;

pub use access::{
    AuditEntry, AuditTrail, Claims, KeyError, Keyring, QueryClaim, SigningKey, TokenKeys,
};
pub use config::{GatewayConfig, Identity};
pub use dispatch::{Api, DirectAnswer, Dispatch, StartApi};
pub use gateway::{Answer, Gateway};
pub use http::cors::Origin;
pub use limits::Limits;
pub use openapi::DESCRIPTION;
pub use routing::{router, routes};
pub use serve::{ServeConfig, serve};
pub use transfer::{Spool, SpoolConfig};
