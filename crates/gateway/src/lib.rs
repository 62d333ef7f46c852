//! What the HTTP APIs of a node share: connections, tokens, admission and metrics, over any [`tidemark_protocol::Node`].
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
//! The handlers are in the crates `tidemark-d1`, `tidemark-hrana` and `tidemark-live`. Each implements [`Api`], and [`router`] joins
//! them. This crate itself serves only the health checks, the metrics, the console and the OpenAPI description.
//!
//! An `async fn` is compiled again in each crate that awaits it. So the large ones here return a boxed future, unless every query
//! would pay for the box.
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
mod serve;
pub mod sql_request;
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
