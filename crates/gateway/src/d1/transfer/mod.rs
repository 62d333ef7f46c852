//! Import and export in D1's way: a database as a file of SQL, in and out, by polling.
//!
//! 1. `import` with `init` names a file by its md5 and gets a link; [`mod@upload`] takes the file under it, into
//!    the [`Spool`]; `ingest` has it run, as one transaction; `poll` tells how it goes ([`mod@import`]).
//! 2. `export` starts writing the database into the spool and tells how it goes; in the end it has a link, under
//!    which [`mod@download`] gives the file ([`mod@export`]).
//! 3. A [`Link`] leads back to the host that the client used, whichever node that is: one that does not know
//!    its secret asks the node that leads.
//!
//! All of it happens at the node that leads, in its memory and its spool: after a change of leader, or a start,
//! nothing of it is known any more. That is safe, since an import is one transaction that is there or is not.
//!
//! An upload is good for one import, which runs under one request id: the client's `tidemark-request-id` if the
//! request that begins it has one, else one that the upload got as it arrived. Thus:
//!
//! - A client that asks again at the same leader, having lost an answer, finds its import done or running; the end
//!   is told again for a while, and a file whose outcome is unknown may be tried again for [`RETRIED_MAX`].
//! - After a change of leader the upload is gone, and its request id with it. Only under a request id of the
//!   client's own is the same file, uploaded again, sure to count once; without, whoever lost the answer has to look
//!   whether the import took effect. So does a client that begins anew with `init` once an end was told.
//!
//! Once it is done, the file goes. D1 keeps it, and runs it again for a client that repeats a request.
//!
//! Reads and other writes go on meanwhile. Bounds: [`SpoolConfig`](crate::SpoolConfig) on files, [`RUNNING_MAX`] on what runs,
//! [`shelf`] on links.

pub(crate) mod download;
pub(crate) mod export;
pub(crate) mod import;
mod link;
mod opening;
mod report;
mod source;
#[cfg(test)]
mod tests;
mod text;
pub(crate) mod upload;

use std::time::Duration;

use tidemark_protocol::DatabaseId;

use crate::transit::Etag;

/// Reads the bodies of `import` and `export` as if something were to be done.
#[cfg(feature = "fuzzing")]
pub(crate) fn understood(body: &[u8]) {
    let _ = import::Action::parse(body);
    let _ = export::Wish::parse(body);
}

/// Longest that an import or an export may take.
const RUN_MAX: Duration = Duration::from_secs(600);
/// A job whose work went away without a word.
const BROKEN: &str = "the node failed during the work; whether it took effect is unknown";

/// Does this when it is dropped, be it by a panic.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// D1's name of the file with this content.
fn file_name(database: DatabaseId, etag: Etag) -> String {
    format!("{database}.{etag}.sql")
}
