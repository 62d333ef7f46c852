//! Types shared by clients and nodes: identifiers, positions, bookmarks, SQL values and tokens, D1's JSON, the transaction record,
//! and the trait [`Node`].
//!
//! This crate has no I/O, no async runtime and no database engine. The formats of the Raft log, the replica stream and the archive
//! are in the crates that write them.

#![warn(missing_docs)]

pub mod attributes;
pub mod bookmark;
pub mod catalogue;
pub mod cell;
pub mod changes;
pub mod checked_json;
pub mod clock;
pub mod cluster;
mod compact_map;
pub mod connection_state;
pub mod contract;
pub mod convert;
pub mod crc;
pub mod d1;
pub mod difference;
pub mod dump;
pub mod embedded;
pub mod env;
pub mod erasure;
pub mod error;
pub mod exact_json;
pub mod failure_texts;
mod feature;
pub mod headers;
pub mod history_search;
pub mod id;
pub mod index_advice;
pub mod integers;
pub mod interactive;
pub mod layout;
pub mod lease;
pub mod live;
pub mod load;
mod loopback;
mod moment;
pub mod node;
pub mod pattern;
pub mod placement;
pub mod position;
mod reads;
pub mod regions;
pub mod render;
mod retry;
pub mod revert;
mod rights;
pub mod sql;
mod string_conversions;
pub mod table_rights;
pub mod template;
pub mod terminal;
mod tls;
pub mod trace;
pub mod transaction;
pub mod usage;
pub mod value;

pub use bookmark::{Bookmark, BookmarkError, BookmarkKey};
pub use catalogue::CatalogueEntry;
pub use compact_map::CompactMap;
pub use connection_state::ConnectionState;
pub use contract::{Delivered, Freshness, OnMiss, ReadContract, Why};
pub use error::{Cause, Failure, FailureKind, rounded_limit, with_causes};
pub use feature::Feature;
pub use id::{
    ClusterId, DatabaseId, Incarnation, IncarnationError, LocalId, NodeId, Region, RequestId, Term,
};
pub use loopback::is_loopback_host;
pub use moment::{Moment, MomentError, ShortBookmark};
pub use node::{
    Admin, Call, Execute, Executed, Exported, Health, Lists, Names, Node, Operation, Rules, Sql,
};
pub use placement::CellId;
pub use position::{Epoch, FILE_HEADER_BYTES, PAGE_SIZE, PageNo, Position, Seq, StateChecksum};
pub use reads::Reads;
pub use regions::Regions;
pub use retry::Retry;
pub use rights::{Right, RightError, Rights};
pub use table_rights::{TableAction, TableRights};
pub use tls::steps_down_from_tls;
pub use transaction::{Transaction, TransactionBuilder, TransactionHeader};
pub use value::{Statement, Value, ValueRef};
