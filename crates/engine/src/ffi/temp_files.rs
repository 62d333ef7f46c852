//! Where SQLite spills what it sorts and cannot keep in its page cache.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Once;

use libsql_ffi as c;

use crate::ffi::connection::initialize;

/// What SQLite itself reads.
const VARIABLE: &str = "SQLITE_TMPDIR";

static SET: Once = Once::new();

/// Has SQLite keep its temporary files in this directory, unless the environment names one (`SQLITE_TMPDIR`). They have no
/// name there and are gone with the process. Counts for the whole process, and only the first call does: it has to come
/// before any connection is opened.
pub(crate) fn keep_temporary_files_in(directory: &Path) {
    let Ok(path) = CString::new(directory.as_os_str().as_bytes()) else {
        return; // such a directory cannot be there
    };
    if std::env::var_os(VARIABLE).is_some() {
        return;
    }
    SET.call_once(|| {
        if initialize().is_err() {
            return; // the caller that opens a connection hears of it
        }
        // SAFETY: the format takes one string, and both end in a zero byte. SQLite wants the variable to be from its own
        // allocator and written when no other thread uses it: that is once, and no connection is open yet.
        unsafe { c::sqlite3_temp_directory = c::sqlite3_mprintf(c"%s".as_ptr(), path.as_ptr()) };
    });
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;
    use crate::ffi::{Connection, Setup, Step};
    use crate::options::Limits;
    use crate::owner::overlay::Overlay;

    /// Set where the test runs for itself: in this process another one may have come first.
    const ALONE: &str = "TIDEMARK_TEST_ALONE";

    /// In a container `/tmp` may be in memory: a sort would take there what it must not take of the heap.
    #[test]
    fn a_large_sort_spills_into_the_directory_that_was_given() {
        const NAME: &str =
            "ffi::temp_files::tests::a_large_sort_spills_into_the_directory_that_was_given";
        if std::env::var_os(ALONE).is_some() {
            return sort();
        }
        let program = std::env::current_exe().expect("this program");
        let ran = Command::new(program)
            .args(["--exact", NAME])
            .env(ALONE, "1")
            .env_remove(VARIABLE)
            .output()
            .expect("started");
        let text = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success() && text.contains("1 passed"), "{text}");
    }

    fn sort() {
        let directory = tempfile::tempdir().expect("a directory");
        keep_temporary_files_in(directory.path());
        let setup = Setup {
            exclusive: true,
            limits: &Limits::default(),
            busy_timeout: Duration::from_secs(1),
        };
        let wal = Arc::new(Mutex::new(Overlay::new(
            directory.path().to_owned(),
            usize::MAX,
        )));
        let connection = Connection::open(Path::new(":memory:"), wal, &setup).expect("opened");
        let sort =
            c"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40000)
                     SELECT randomblob(500) AS b FROM n ORDER BY b";
        let mut sort = connection.prepare_internal(sort).expect("valid");
        let step = connection.internally(|| sort.step());
        assert_eq!(step, Ok(Step::Row));
        let own = std::fs::read_dir("/proc/self/fd").expect("there");
        let spilled = own
            .filter_map(|file| std::fs::read_link(file.ok()?.path()).ok())
            .any(|path| path.starts_with(directory.path()));
        let directory = directory.path().display();
        assert!(spilled, "no temporary file in {directory}");
    }
}
