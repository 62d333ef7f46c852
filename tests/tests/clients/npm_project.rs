//! A copy of sources that need packages from npm, so that nothing is installed in the repository itself.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tidemark_skip::skipped;
use tidemark_tests::program;
use tokio::sync::Mutex;

/// Serializes installations within this process.
static INSTALLING: Mutex<()> = Mutex::const_new(());
/// Longest that an installation may take.
const INSTALL_WAIT: Duration = Duration::from_secs(300);
/// The files that list a project's dependencies.
const LISTS: [&str; 2] = ["package.json", "package-lock.json"];

/// A temporary copy of a repository folder, with its npm packages installed.
pub(crate) struct NpmProject {
    home: PathBuf,
    _repository: TempDir,
}

impl NpmProject {
    /// Copies `parts` of `folder`. `folder` is relative to the repository; `parts` are relative to `folder`, and may lie outside it.
    pub(crate) async fn open(folder: &str, parts: &[&str]) -> Option<Self> {
        let sources = sources(folder);
        let packages = packages(&sources).await?;
        let repository = tempfile::tempdir().expect("make a temporary directory");
        let home = repository.path().join(folder);
        fs::create_dir_all(&home).expect("make the project");
        for part in parts {
            copy(&sources.join(part), &home.join(part));
        }
        symlink(packages, home.join("node_modules")).expect("link the packages");
        Some(Self {
            home,
            _repository: repository,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.home
    }
}

/// A folder of the repository.
pub(crate) fn sources(folder: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .join(folder)
}

/// The packages that `package-lock.json` pins, in a folder beside cargo's own files.
async fn packages(sources: &Path) -> Option<PathBuf> {
    let _installing = INSTALLING.lock().await;
    let mut hasher = DefaultHasher::new();
    for list in LISTS {
        let list = fs::read(sources.join(list));
        list.expect("read a list of packages").hash(&mut hasher);
    }
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("npm");
    let home = cache.join(format!("pinned-{:016x}", hasher.finish()));
    let installed = home.join("node_modules");
    if installed.exists() {
        return Some(installed);
    }
    fs::create_dir_all(&cache).expect("make the cache of packages");
    // Install into a temporary folder and rename it: another process may be installing the same packages.
    let making = tempfile::tempdir_in(&cache).expect("make a temporary directory");
    for list in LISTS {
        copy(&sources.join(list), &making.path().join(list));
    }
    let mut install = Command::new("npm");
    install.current_dir(making.path());
    install.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]);
    let why = match program::run(&mut install, INSTALL_WAIT).await {
        Ok(ran) if ran.success() => {
            let moved = fs::rename(making.path(), &home);
            assert!(moved.is_ok() || installed.exists(), "{moved:?}");
            return Some(installed);
        }
        Ok(ran) => ran.err,
        Err(error) => error.to_string(),
    };
    let sources = sources.display();
    skipped(&format!("npm cannot install what {sources} needs: {why}"));
    None
}

/// Copies a file, or a folder recursively.
pub(crate) fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).expect("make a folder of the project");
        for entry in fs::read_dir(from).expect("list the sources") {
            let name = entry.expect("list the sources").file_name();
            copy(&from.join(&name), &to.join(&name));
        }
    } else {
        fs::copy(from, to).unwrap_or_else(|error| panic!("copy {}: {error}", from.display()));
    }
}
