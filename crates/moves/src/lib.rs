//! Moves a database to another cell while it is in use.
//!
//! The database gets a new local id in the *target* cell. Its name, UUID, positions and bookmarks stay. One row in the
//! catalogue of the *source* decides each attempt, once ([`tidemark_catalogue::moves`]).
//!
//! 1. The source commits the attempt as *leaving*, and offers it until the target has committed a hidden, empty copy.
//! 2. The target asks for *more*, with the hashes of its pages. It commits the pages that differ and their requests as one
//!    record, which leads to the source's position. These rounds repeat while they get shorter.
//! 3. The target asks to *finish*. The source holds the writer, once all earlier writes are committed.
//! 4. The source commits *given* and hides its row. No cell owns the database now.
//! 5. The source reads its catalogue, lets the waiting writes fail over to the target, and sends the last pages.
//! 6. The target commits them, and then the name. It is the owner now.
//! 7. The target says *done*, and the source deletes its copy.
//!
//! | event | what follows |
//! |---|---|
//! | a message is lost | its sender asks again |
//! | a question comes late or twice | it names its attempt, whose row changes only from the state that the question expects |
//! | a record is committed late or twice | its base is no longer the copy's position, so it changes nothing |
//! | either leader is replaced | the next one continues from the rows. What was in memory only saved work |
//! | the outcome of step 4 is unknown | the writer stays held and the step repeats, until the term ends |
//! | the move is cancelled, or the database deleted | the source commits *refused*. Only that answer makes the target delete its copy |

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
