//! Gives voters a backup, and restores databases from it with `tidemark recover`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use tempfile::TempDir;
use tidemark_model::{Restored, claimed_time};
use tidemark_tests::{Node, Point, program, wait};

use crate::history::bucket::Bucket;
use crate::node_program;

/// Makes a voter back up to the bucket, below its own name.
pub(super) fn turn_on(voter: &mut Node, bucket: &Bucket) {
    voter.variables.extend(bucket.variables("http"));
    voter.add_arguments([format!("--backup=s3://backups/{}", voter.name())]);
    voter.set_point_at_start(&Point::Set {
        name: "assume::frequent_uploads",
        actions: "return",
    });
}

/// Returns a folder with the objects that the voter of this name has uploaded so far.
pub(super) fn copy_objects(bucket: &Bucket, voter: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("make a temporary directory");
    for (name, content) in bucket.objects_below(voter) {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("make an object's folder");
        fs::write(path, content).expect("write an object");
    }
    folder
}

/// Restores the databases with these UUIDs from a folder of objects.
///
/// A recovery ends at the first database that it refuses. Like an operator, this function then repeats it without that database.
pub(super) async fn restore(objects: &Path, databases: &[String]) -> anyhow::Result<Restored> {
    let (mut wanted, mut files) = (databases.to_vec(), BTreeMap::new());
    let mut claimed_ms = None;
    while !wanted.is_empty() {
        let data = tempfile::tempdir()?;
        let file_of = |database: &str| data.path().join(format!("{database}.db"));
        let mut command = Command::new(node_program());
        command.args(["recover", &format!("file://{}", objects.display())]);
        command.arg("--data").arg(data.path());
        command.args(wanted.iter().map(|it| format!("--database={it}")));
        let ran = program::run(&mut command, wait::SOON).await?;
        if ran.success() {
            claimed_ms = claim_in(&ran.err)?;
            for database in wanted.drain(..) {
                let file = fs::read(file_of(&database))?;
                files.insert(database, Ok(file));
            }
        } else {
            let refused = wanted.iter().position(|it| !file_of(it).exists());
            let refused = refused.filter(|_| ran.code() == Some(1));
            let refused = refused.with_context(|| format!("{ran:?}"))?;
            files.insert(wanted.remove(refused), Err(ran.err));
        }
    }
    Ok(Restored { claimed_ms, files })
}

/// Returns the time up to which a recovery's notes call the backup complete, in milliseconds since 1970.
fn claim_in(notes: &str) -> anyhow::Result<Option<u64>> {
    let Some(time) = claimed_time(notes).map_err(anyhow::Error::msg)? else {
        return Ok(None);
    };
    let time = humantime::parse_rfc3339(time)?.duration_since(UNIX_EPOCH)?;
    Ok(Some(time.as_millis().try_into()?))
}
