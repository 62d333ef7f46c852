//! Moves a database from one cell (the *source*) to another (the *target*) while it is in use.
//!
//! The database keeps its name, UUID, positions and bookmarks, and gets a new local id. Both cells track the move in a catalogue row
//! ([`tidemark_catalogue::moves`]). The source's row decides the outcome.
//!
//! 1. The source marks the move as `leaving`, and sends an offer. The target creates a hidden, empty copy.
//! 2. The target sends its page hashes, and receives the differing pages with the ids of recent writes. It commits them as one
//!    transaction. It repeats this as long as the rounds keep shrinking.
//! 3. The target requests the handover. The source pauses new writes, and waits for earlier ones to commit.
//! 4. The source marks the move as `given`, and hides its copy. No cell owns the database now.
//! 5. The source redirects the paused writes to the target, and sends the last pages.
//! 6. The target commits them, and makes its copy visible. It is the owner now.
//! 7. The target reports `done`, and the source deletes its copy.
//!
//! | fault | handling |
//! |---|---|
//! | a message is lost | the sender retries |
//! | a request is delayed or repeated | it changes its move's row only if that is in the expected state |
//! | a transaction commits late or twice | it no longer builds on the copy's position, so it has no effect |
//! | either leader is replaced | the new leader resumes from the row |
//! | the outcome of step 4 is unknown | writes stay paused and the step is retried, until the term ends |
//! | the move is cancelled, or the database deleted | the source marks it as `refused`. Only then does the target delete its copy |

mod control;
mod copies;
mod frame;
mod incoming;
mod link;
mod locate;
mod message;
mod metrics;
mod moves;
pub mod past;
mod sabotage;
mod source;
mod target;
#[cfg(test)]
mod tests;

pub use copies::{HeldDatabase, Hold, MovableCopies};
pub use message::MoveRequest;
pub use moves::Moves;
