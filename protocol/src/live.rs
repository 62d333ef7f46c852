//! Watched queries: reads with an ETag, and live queries.
//!
//! | for | see |
//! |---|---|
//! | the messages of a socket | [`ClientMessage`], [`ServerMessage`] |
//! | what a gateway asks of its node | [`QuerySource`], [`Subscription`] |
//! | an answer and its name | [`Body`], [`ETag`] |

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
