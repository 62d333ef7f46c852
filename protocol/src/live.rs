//! Queries whose results a node watches for changes: cacheable HTTP reads with an ETag, and live queries over a WebSocket.
//!
//! | for | see |
//! |---|---|
//! | the messages of a socket | [`ClientMessage`], [`ServerMessage`] |
//! | the node's interface for the HTTP layer | [`QuerySource`], [`Subscription`] |
//! | a query result and its hash | [`Body`], [`ETag`] |

mod body;
mod message;
mod source;

pub use self::body::{Body, ETag, ETagError};
pub use self::message::{
    Answer, ClientMessage, MESSAGE_BYTES_MAX, PatchError, Row, ServerMessage, Splice, WatchMessage,
    apply_patch,
};
pub use self::source::{
    Payer, Precondition, QuerySource, Read, ReadAnswer, ReadOutcome, State, Subscription, Update,
    Watch,
};
