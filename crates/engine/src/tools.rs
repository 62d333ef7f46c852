//! Database tools: exports, index advice, and integrity checks.

mod client_schema;
pub(crate) mod export;
pub(crate) mod index_advice;
pub(crate) mod inspect;
pub(crate) mod integrity;
pub(crate) mod layout;
pub(crate) mod unused_space;
pub(crate) mod verify;
