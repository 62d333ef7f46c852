//! Asks cargo where the source of the crate `libsql-ffi` is.
//!
//! That crate exports no path, and cargo downloads only what it builds. `cargo metadata` downloads a package's dependencies
//! and says where they are. It runs on a small package of its own here, so that the dependencies of our tests are not
//! downloaded too. That package gets a copy of our lock file, whose checksum cargo verifies.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The version of `libsql-ffi` that the patches are written for.
const VERSION: &str = "0.10.1";

/// Returns the crate's directory. The small package is written to `scratch`.
pub(crate) fn find(scratch: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let manifest = scratch.join("Cargo.toml");
    let package = format!(
        "package = {{ name = 'source', edition = '2024' }}\nlib.path = 'lib.rs'\nworkspace = {{}}\n\
         dependencies.libsql-ffi = '={VERSION}'\n"
    );
    fs::create_dir_all(scratch)?;
    fs::write(&manifest, package)?;
    let lock = fs::read("../../Cargo.lock")
        .map_err(|error| format!("the workspace's Cargo.lock cannot be read: {error}"))?;
    fs::write(scratch.join("Cargo.lock"), lock)?;

    let json = metadata(&manifest, &["--offline"]).or_else(|_| metadata(&manifest, &[]))?;
    // A parser of JSON would have to be compiled first, and SQLite's long compilation would begin later.
    json.split(r#""manifest_path":""#)
        .skip(1)
        .filter_map(|rest| Path::new(rest.split('"').next()?).parent())
        .find(|directory| directory.join("bundled/src/sqlite3.c").exists())
        .map(Path::to_path_buf)
        .ok_or_else(|| format!("cargo lists no source of libsql-ffi {VERSION}").into())
}

fn metadata(manifest: &Path, options: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new(env::var("CARGO")?)
        .args(["metadata", "--format-version=1", "--filter-platform"])
        .arg(env::var("HOST")?)
        .arg("--manifest-path")
        .arg(manifest)
        .args(options)
        .output()?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "cargo could not get libsql-ffi {VERSION}. Run `cargo fetch` before a build without a network.\n{reason}"
        )
        .into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
