//! Finds the rows of the migrations table that were applied from another folder.
//!
//! A project may have two folders, such as `migrations` and `seeds`, that share one migrations table. The table stores only file
//! names, so a row from the other folder looks like a file of this folder that was renamed or deleted. To distinguish these cases,
//! this module searches nearby folders, and compares their file names, order and SQL with the table.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tidemark_protocol::sql::tokens;

use crate::file_name::{FileName, Kind};
use crate::folder::{Folder, is_searched};
use crate::layout::Layout;
use crate::sections::first_tokens;

/// The maximum number of nearby folders to search, nearest first.
const NEARBY_MAX: usize = 2000;
/// A folder with one of these words in its name has files that no longer run.
const ARCHIVE: [&str; 6] = ["archive", "archived", "archives", "backup", "bak", "old"];
/// A statement that begins with one of these words may do harm if it runs twice.
const CHANGE_ROWS: [&str; 6] = ["delete", "drop", "insert", "replace", "update", "with"];
const CHANGE_SCHEMA: [&str; 2] = ["alter", "create"];

/// Recorded names, each with the other folder that has a file of that name.
#[derive(Default, Debug)]
pub struct SharedNames {
    /// Names that were applied from the other folder.
    pub theirs: BTreeMap<String, PathBuf>,
    /// Names that were applied either from the other folder, or from a file of this folder that was since renamed.
    pub in_doubt: BTreeMap<String, PathBuf>,
    /// Names that both folders use for different SQL. Only one of the two files has run.
    pub clashes: BTreeMap<String, PathBuf>,
    /// Like `clashes`, but without evidence that the other folder uses this table.
    pub namesakes: BTreeMap<String, PathBuf>,
}

impl SharedNames {
    pub fn is_empty(&self) -> bool {
        let all = [&self.theirs, &self.in_doubt, &self.clashes, &self.namesakes];
        all.into_iter().all(BTreeMap::is_empty)
    }
}

/// Finds the recorded names for which another folder than `own` has a file.
pub fn find_shared_names(own: &Folder, recorded: &[&str]) -> anyhow::Result<SharedNames> {
    let mut found = SharedNames::default();
    let files = own.files()?;
    let is_own = |name: &str| files.iter().any(|it| it.path == name);
    let Some(first) = recorded.first() else {
        return Ok(found);
    };
    let own_path = own.path.canonicalize().unwrap_or_default();
    let sql_of = |folder: &Folder, name: &str| {
        let text = folder.read(name).unwrap_or_default();
        String::from_iter(tokens(&text).map(|token| token.text))
    };
    let pending = files
        .iter()
        .filter(|it| it.kind != Kind::Elsewhere && !recorded.contains(&&*it.path));
    let pending = Vec::from_iter(pending);
    let pending_sql = Vec::from_iter(pending.iter().map(|it| sql_of(own, &it.path)));
    let mut candidates = nearby_folders(&own_path);
    candidates.retain(|path| recorded.iter().any(|name| path.join(name).is_file()));
    for path in candidates {
        let (are_seeds, are_others_seeds) =
            (has_seeds(&own_path, &path), has_seeds(&path, &own_path));
        let other = Folder::new(path, None)?;
        let is_beside = other.path.parent() == own_path.parent();
        let has_usual_name = [&own_path, &other.path]
            .iter()
            .any(|it| it.ends_with("migrations"));
        if are_seeds == are_others_seeds && !(is_beside && has_usual_name) {
            continue;
        }
        let Ok(Layout { mut migrations, .. }) = Layout::of(&other, recorded) else {
            continue;
        };
        // If `own` is a subfolder of the other folder, exclude its files from that folder's list.
        let is_above = own_path.starts_with(&other.path);
        migrations
            .retain(|it| !(is_above && other.path.join(&it.file.path).starts_with(&own_path)));
        let theirs = || migrations.iter().map(|it| &*it.name);
        let common = Vec::from_iter(theirs().filter(|name| is_own(name)));
        let in_other = |name: &str| (name.to_owned(), other.path.clone());
        // If both folders have a file with the same name and SQL, the other folder is just a copy of `own`.
        let is_no_copy = common
            .iter()
            .all(|it| sql_of(own, it) != sql_of(&other, it));
        if are_seeds == are_others_seeds {
            let namesakes = common
                .iter()
                .filter(|it| is_no_copy && recorded.contains(it));
            found.namesakes.extend(namesakes.map(|name| in_other(name)));
            continue;
        }
        if is_no_copy {
            let is_unexplained =
                |it: &str| recorded.contains(&it) && !is_own(it) && !found.theirs.contains_key(it);
            let has_records =
                theirs().any(is_unexplained) && (!are_seeds || theirs().any(|name| name == *first));
            for name in common.iter().filter(|it| recorded.contains(it)) {
                let is_seed = are_seeds && is_beside && !has_statement(own, name, &CHANGE_SCHEMA);
                if has_records || is_seed {
                    found.clashes.extend([in_other(name)]);
                } else if are_seeds || name != first {
                    found.namesakes.extend([in_other(name)]);
                }
            }
            if has_records && !common.is_empty() {
                found.in_doubt.extend(theirs().map(in_other));
            }
        }
        // Files are applied in their order, so the first ones of a folder that uses this table are recorded.
        let mut applied = Vec::from_iter(theirs().take_while(|name| recorded.contains(name)));
        let has_moved_here = |name: &&str| {
            let sql = sql_of(&other, name);
            !sql.is_empty() && pending_sql.iter().any(|it| it.contains(&sql))
        };
        // A folder with one of our names, or with SQL that we are about to run, may be a copy or an archive.
        if !common.is_empty() || applied.iter().any(has_moved_here) {
            continue;
        }
        let fits = match are_others_seeds {
            // Seed data needs a schema, so the table's first row cannot come from a folder of seeds.
            true => applied.first() != recorded.first(),
            false => applied
                .iter()
                .any(|it| has_statement(&other, it, &CHANGE_SCHEMA)),
        };
        if !fits {
            continue;
        }
        // If the seed files have their own numbering (from 1, applied in order), sharing a number with a migration is normal.
        // Otherwise, the row that matches the last seed may really be the old name of a pending migration, so it is marked as in
        // doubt.
        let has_own_numbering = migrations
            .first()
            .is_some_and(|it| it.file.version[..] <= [1][..])
            && applied.is_sorted_by_key(|name| recorded.iter().position(|it| it == name));
        let in_doubt = applied.pop_if(|last| {
            let old = FileName::of(last).filter(|_| !are_seeds && !has_own_numbering);
            let mut alike = pending
                .iter()
                .filter(|it| old.as_ref().is_some_and(|old| old.may_be_renamed_to(it)));
            alike.any(|it| has_statement(own, &it.path, &CHANGE_ROWS))
        });
        found.in_doubt.extend(in_doubt.map(in_other));
        found.theirs.extend(applied.into_iter().map(in_other));
    }
    Ok(found)
}

/// Returns the other folders below the parent of `own`, and below the current directory if `own` is there too, except archives.
fn nearby_folders(own: &Path) -> Vec<PathBuf> {
    let current = Path::new(".").canonicalize().ok();
    let roots = own.parent().map(Path::to_owned).into_iter();
    let mut found = Vec::from_iter(roots.chain(current.filter(|it| own.starts_with(it))));
    for next in 0..NEARBY_MAX {
        let Some(folder) = found.get(next) else {
            break;
        };
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let is_folder = entry.file_type().is_ok_and(|it| it.is_dir());
            let is_wanted = is_folder && is_searched(&entry.file_name().to_string_lossy());
            if is_wanted && found.len() < NEARBY_MAX && !found.contains(&entry.path()) {
                found.push(entry.path());
            }
        }
    }
    found.retain(|other| other != own && !words(other, own).any(|word| ARCHIVE.contains(&&*word)));
    found
}

fn has_seeds(folder: &Path, other: &Path) -> bool {
    words(folder, other).any(|word| word.contains("seed") || word.contains("fixture"))
}

/// Returns the lower-case words in the names of `folder` and its parent, skipping either if it contains `other`.
fn words(folder: &Path, other: &Path) -> impl Iterator<Item = String> {
    let own = folder
        .ancestors()
        .take(2)
        .filter(|it| !other.starts_with(it));
    let names = own.filter_map(|it| it.file_name()?.to_str());
    let words = names.flat_map(|name| name.split(|it: char| !it.is_alphabetic()));
    words.map(str::to_lowercase)
}

/// Whether a statement of a file begins with one of these words.
fn has_statement(folder: &Folder, name: &str, words: &[&str]) -> bool {
    first_tokens(&folder.read(name).unwrap_or_default()).any(|token| token.is_any(words))
}
