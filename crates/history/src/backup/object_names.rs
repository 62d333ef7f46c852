//! The names of a backup's objects, and the ranges of files that they hold.

use std::ops::Range;

use tidemark_protocol::LocalId;

/// The prefix of objects that hold a range of one file.
pub(super) const FILES: &str = "files/";
/// The prefix of batches.
pub(super) const BATCHES: &str = "log/";
/// The prefix of objects that list each history's last position.
pub(super) const ENDS: &str = "ends/";
/// The prefix of markers which say that a jurisdiction has a store of its own.
pub(super) const SEPARATE_STORE_PREFIX: &str = "elsewhere/";
/// An object name that starts with this prefix and a jurisdiction's name is routed to that jurisdiction's store.
pub(super) const JURISDICTIONS: &str = "jurisdictions/";
/// This object marks that the first upload of every database has finished.
pub(super) const COMPLETE: &str = "complete";
/// This file says since when the history has missed no transaction.
pub(super) const COVERAGE_FILE: &str = "reach";
/// An object has at most about this many bytes.
pub(super) const OBJECT_BYTES_MAX: u64 = 8 << 20;

/// Returns the name of the object that holds this range of a file.
pub(super) fn part_name(file: &str, Range { start, end }: &Range<u64>) -> String {
    format!("{FILES}{file}/{start:016x}-{end:016x}")
}

/// Splits a name into the jurisdiction whose store has the object, and its name there.
pub(super) fn split_jurisdiction(name: &str) -> (Option<&str>, &str) {
    let inside = name.strip_prefix(JURISDICTIONS);
    let inside = inside.and_then(|name| name.split_once('/'));
    inside.map_or((None, name), |(jurisdiction, name)| {
        (Some(jurisdiction), name)
    })
}

/// Returns the prefix of all objects in the store of this jurisdiction.
pub(super) fn name_prefix(jurisdiction: Option<&str>) -> String {
    let name_prefix = |jurisdiction| format!("{JURISDICTIONS}{jurisdiction}/");
    jurisdiction.map(name_prefix).unwrap_or_default()
}

pub(super) fn is_batch(name: &str) -> bool {
    split_jurisdiction(name).1.starts_with(BATCHES)
}

pub(super) fn is_ends(name: &str) -> bool {
    split_jurisdiction(name).1.starts_with(ENDS)
}

/// Whether this is [`COMPLETE`], with or without the name of a key.
pub(super) fn is_complete_marker(name: &str) -> bool {
    name.split('.').next() == Some(COMPLETE)
}

/// Returns the file and the range that an object holds, or `None` for any other object.
pub(super) fn parse_part_name(name: &str) -> Option<(&str, Range<u64>)> {
    let (_, name) = split_jurisdiction(name);
    let (file, range) = name.strip_prefix(FILES)?.rsplit_once('/')?;
    let (range, _key) = range.split_once('.').unwrap_or((range, ""));
    let (start, end) = range.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    Some((file, number(start)?..number(end)?)).filter(|(_, range)| range.start < range.end)
}

/// The name of the key that an object is encrypted with. `None`: it is not encrypted.
pub(super) fn key_of(name: &str) -> Option<&str> {
    let last = name.rsplit('/').next()?;
    last.split_once('.').map(|(_, key)| key)
}

/// Returns the database that a file belongs to, or `None` if the path is not a valid name for a history file.
pub(super) fn database_of(file: &str) -> Option<LocalId> {
    let (database, name) = file.split_once('/')?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let (stem, kind) = name.split_once('.')?;
    let known = stem.bytes().all(plain) && matches!(kind, "image" | "origin" | "log");
    database.parse().ok().filter(|_| known)
}

/// Whether `file` is an image, or a branch's link that stands in for one.
pub(super) fn is_image(file: &str) -> bool {
    file.ends_with(".image") || file.ends_with(".origin")
}

/// Splits ranges of a file into objects, in upload order. An image is uploaded last part first, so the presence of its first part
/// shows that the upload finished. A segment is uploaded in order, because any prefix of it is valid.
pub(super) fn upload_order(
    file: &str,
    ranges: impl IntoIterator<Item = Range<u64>>,
) -> Vec<Range<u64>> {
    let ranges = ranges.into_iter();
    let mut parts: Vec<_> = ranges
        .flat_map(|range| parts(range, OBJECT_BYTES_MAX))
        .collect();
    if is_image(file) {
        parts.reverse();
    }
    parts
}

fn parts(range: Range<u64>, bytes_max: u64) -> impl Iterator<Item = Range<u64>> {
    let count = (range.end - range.start).div_ceil(bytes_max);
    (0..count).map(move |index| {
        let from = range.start + index * bytes_max;
        from..range.end.min(from + bytes_max)
    })
}

/// Returns the parts of `0..length` that none of these ranges covers.
pub(super) fn missing<'r>(
    have: impl IntoIterator<Item = &'r Range<u64>>,
    length: u64,
) -> Vec<Range<u64>> {
    let mut have: Vec<_> = have.into_iter().collect();
    have.sort_unstable_by_key(|range| range.start);
    let (mut missing, mut covered) = (Vec::new(), 0);
    for range in have {
        let end = range.start.min(length);
        if covered < end {
            missing.push(covered..end);
        }
        covered = covered.max(range.end);
    }
    if covered < length {
        missing.push(covered..length);
    }
    missing
}

/// Returns the uploader's run name `run`, with its timestamp raised if necessary to sort after the runs of the `stored` objects.
/// Readers order runs by name, and the clock may have been set back.
pub(super) fn next_run_name<'a>(run: &str, stored: impl Iterator<Item = &'a str>) -> String {
    let time_of = |name: &str| {
        let (time, _) = name.rsplit('/').next()?.split_once('-')?;
        u64::from_str_radix(time, 16).ok()
    };
    let later = stored.filter_map(|name| time_of(name)?.checked_add(1));
    let time_ms = later.chain(time_of(run)).max().unwrap_or(0);
    let unique = run.rsplit('-').next().unwrap_or(run);
    format!("{time_ms:016x}-{unique}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::single_range_in_vec_init)] // a range is what is meant

    use super::*;

    #[test]
    fn what_is_missing_is_what_no_range_has() {
        assert_eq!(missing(&[], 0), []);
        assert_eq!(missing(&[], 5), [0..5]);
        assert_eq!(missing(&[2..4, 0..1, 3..6], 9), [1..2, 6..9]);
        assert_eq!(missing(&[0..20], 9), []);
        assert_eq!(missing(&[4..20], 3), [0..3]);
    }

    #[test]
    fn parts_are_the_range_again() {
        assert_eq!(parts(3..10, 4).collect::<Vec<_>>(), [3..7, 7..10]);
        assert_eq!(parts(3..3, 4).count(), 0);
        let name = part_name("a/b.log", &(3..10));
        assert_eq!(parse_part_name(&name), Some(("a/b.log", 3..10)));
        assert_eq!(key_of(&name), None);
        let encrypted = format!("{name}.0f");
        assert_eq!(parse_part_name(&encrypted), Some(("a/b.log", 3..10)));
        assert_eq!(key_of(&encrypted), Some("0f"));
        let european = format!("{}{name}", name_prefix(Some("eu")));
        assert_eq!(parse_part_name(&european), Some(("a/b.log", 3..10)));
        assert_eq!(split_jurisdiction(&european), (Some("eu"), &*name));
    }

    #[test]
    fn only_files_of_a_history_get_into_a_folder() {
        let uuid = "00000000-0000-0000-0000-000000000000";
        assert!(database_of(&format!("{uuid}/0000000a-0b.log")).is_some());
        for name in ["../x.log", "..", "a/b.log", "reach"] {
            assert_eq!(database_of(name), None, "{name}");
        }
        for name in ["../../x.log", "x.log/..", "/x.log", "x.sh", "x"] {
            assert_eq!(database_of(&format!("{uuid}/{name}")), None, "{name}");
        }
    }

    #[test]
    fn a_run_sorts_after_one_whose_clock_was_ahead() {
        let (run, earlier) = ("0000000000000020-aa", "log/0000000000000010-ff-00000003");
        assert_eq!(next_run_name(run, [earlier].into_iter()), run);
        let stored = [earlier, "ends/0000000000000090-ff-00000001-all"];
        assert_eq!(
            next_run_name(run, stored.into_iter()),
            "0000000000000091-aa"
        );
    }
}
