//! The objects that say how far the histories in a backup go ([`Ends`]).
//!
//! Each round of the uploader ends with one for the databases that it has uploaded, and each pass with one for all. They lie
//! apart from the batches, so a backup that has lost its last batch still says what was in it.

use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_archive::Ends;

use super::BackupError;
use super::download::{AT_ONCE, ObjectReader};
use super::object_names::{ENDS, split_jurisdiction};

/// The name of an object that lists all databases has this after its number.
const ALL: &str = "-all";

/// Returns the name of an object. The names of a run sort by `number`.
pub(super) fn name(run: &str, number: u64, ends: &Ends) -> String {
    let all = if ends.is_whole { ALL } else { "" };
    format!("{ENDS}{run}-{number:08x}{all}")
}

/// Reads the newest list of all databases among these objects, and the changes after it. Also returns a sentence for each
/// object that is damaged.
pub(super) async fn read(
    backup: &ObjectReader,
    mut names: Vec<String>,
) -> Result<(Ends, Vec<String>), BackupError> {
    // The first store has the ends of all databases. Those in a jurisdiction's store serve when it is read alone.
    names.retain(|name| split_jurisdiction(name).0.is_none());
    names.sort_unstable();
    let first = names.iter().rposition(|name| name.contains(ALL));
    let get = |name: String| async move {
        match backup.get(&name).await {
            Err(BackupError::Damaged { reason, .. }) => Ok((name, Err(reason))),
            content => content.map(|content| (name, Ok(content))),
        }
    };
    let needed = stream::iter(names.split_off(first.unwrap_or(0)));
    let mut objects = needed.map(get).buffered(AT_ONCE);
    let (mut ends, mut damage) = (Ends::default(), Vec::new());
    while let Some((name, content)) = objects.try_next().await? {
        if let Err(reason) = content.and_then(|bytes| Ok(ends.read(&bytes)?)) {
            ends.is_whole = false;
            damage.push(format!("'{name}' is damaged: {reason}"));
        }
    }
    Ok((ends, damage))
}
