//! The `ends` objects, which list the last position of each history in a backup ([`Ends`]).
//!
//! They are stored apart from the data, so that a restore can detect that the newest data is missing. After each incremental upload,
//! the uploader writes one for the changed databases. After a full upload pass, it writes one for all databases.
//!
//! Each object also has the time up to which the backup is complete. An object without any position only advances that time.
//! One with the time zero was written while the uploader was catching up, and leaves the time as it is.
//!
//! Releases before 0.5.0 wrote the present time even then. Of their times, only those count that follow a pass of the same run.

use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_archive::Ends;

use super::BackupError;
use super::download::{CONCURRENCY, ObjectReader};
use super::object_names::{ENDS, is_ends, split_jurisdiction};

/// The name suffix of an `ends` object that lists all databases.
const FULL_LIST_SUFFIX: &str = "-all";

/// Returns the name of an `ends` object. Within one run of the uploader, names sort by `number`.
pub(super) fn name(run: &str, number: u64, ends: &Ends) -> String {
    let all = if ends.is_whole { FULL_LIST_SUFFIX } else { "" };
    format!("{ENDS}{run}-{number:08x}{all}")
}

/// Whether the `ends` object of this name lists all databases.
pub(super) fn is_full_list(name: &str) -> bool {
    is_ends(name) && split_jurisdiction(name).1.contains(FULL_LIST_SUFFIX)
}

/// Reads the newest list of all databases among these objects, and the changes after it. Also returns a message for each object that
/// is damaged. `is_first_upload` says that no pass has ended yet, so that the list is the one from before the first.
///
/// The result is confirmed and has the time zero if the backup was never complete, and its voter would have recorded that.
pub(super) async fn read(
    backup: &ObjectReader,
    mut names: Vec<String>,
    is_first_upload: bool,
) -> Result<(Ends, Vec<String>), BackupError> {
    // Use only the main store's lists, which cover all databases. A jurisdiction's lists are for reading its store alone.
    names.retain(|name| split_jurisdiction(name).0.is_none());
    names.sort_unstable();
    let (mut ends, damage) = read_last_list(backup, &mut names, is_first_upload).await?;
    // A restarted voter may end a pass before it knows a time. The time of an earlier pass still holds.
    while ends.complete_ms == 0 && ends.is_confirmed && !names.is_empty() {
        let (earlier, _) = read_last_list(backup, &mut names, is_first_upload).await?;
        if earlier.is_whole && earlier.complete_ms > 0 {
            (ends.complete_ms, ends.is_confirmed) = (earlier.complete_ms, earlier.is_confirmed);
        }
    }
    Ok((ends, damage))
}

/// Reads the last list of all databases and the changes after it, and removes them from the sorted `names`.
async fn read_last_list(
    backup: &ObjectReader,
    names: &mut Vec<String>,
    is_first_upload: bool,
) -> Result<(Ends, Vec<String>), BackupError> {
    let first = names.iter().rposition(|name| is_full_list(name));
    let passed = first.filter(|_| !is_first_upload);
    let passed = passed.map(|first| run_of(&names[first]).to_owned());
    let get = |name: String| async move {
        match backup.get(&name).await {
            Err(BackupError::Damaged { reason, .. }) => Ok((name, Err(reason))),
            content => content.map(|content| (name, Ok(content))),
        }
    };
    let needed = stream::iter(names.split_off(first.unwrap_or(0)));
    let mut objects = needed.map(get).buffered(CONCURRENCY);
    let (mut ends, mut damage) = (Ends::default(), Vec::new());
    while let Some((name, content)) = objects.try_next().await? {
        let date = (ends.complete_ms, ends.is_confirmed);
        if let Err(reason) = content.and_then(|bytes| Ok(ends.read(&bytes)?)) {
            ends.is_whole = false;
            damage.push(format!("'{name}' is damaged: {reason}"));
        }
        let has_passed = is_full_list(&name) || passed.as_deref() == Some(run_of(&name));
        let loses_date = ends.complete_ms == 0 && date.0 > 0;
        if loses_date || !(ends.is_confirmed || has_passed) {
            (ends.complete_ms, ends.is_confirmed) = date;
        }
    }
    Ok((ends, damage))
}

/// Returns the part of an object's name that names the uploader's run: a time and a random number.
fn run_of(name: &str) -> &str {
    let end = name.match_indices('-').nth(1);
    end.map_or(name, |(end, _)| &name[..end])
}
