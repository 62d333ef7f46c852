//! Finds libSQL's source, applies the files of `patches/` to it, and compiles the result.

#![allow(clippy::disallowed_methods, reason = "a build script is not simulated")]

mod patch;
mod source;

use std::error::Error;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::{env, fs};

/// SQLite's compile-time options. They are those of `libsql-ffi`, except `SQLITE_ENABLE_MEMORY_MANAGEMENT`, with which
/// every read takes a lock that all connections of the process share. The pre-update hook is added, which sees what a REPLACE deletes.
const OPTIONS: &[&str] = &[
    "HAVE_USLEEP",
    "SQLITE_CORE",
    "SQLITE_DEFAULT_FOREIGN_KEYS",
    "SQLITE_ENABLE_API_ARMOR",
    "SQLITE_ENABLE_COLUMN_METADATA",
    "SQLITE_ENABLE_DBSTAT_VTAB",
    "SQLITE_ENABLE_FTS3",
    "SQLITE_ENABLE_FTS3_PARENTHESIS",
    "SQLITE_ENABLE_FTS5",
    "SQLITE_ENABLE_LOAD_EXTENSION",
    "SQLITE_ENABLE_PREUPDATE_HOOK",
    "SQLITE_ENABLE_RTREE",
    "SQLITE_ENABLE_STAT4",
    "SQLITE_SOUNDEX",
    "SQLITE_THREADSAFE",
    "SQLITE_USE_URI",
    "_POSIX_THREAD_SAFE_FUNCTIONS",
];

/// Functions that libSQL lacks. `src/lib.rs` describes them.
const ADDITIONS: &str = concat!(include_str!("additions.c"), include_str!("vector_links.c"));

fn main() -> ExitCode {
    if let Err(error) = build() {
        eprintln!("libSQL could not be built: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn build() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=patches");
    println!("cargo:rerun-if-env-changed=LIBSQLITE3_FLAGS");
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo did not set OUT_DIR")?);
    let bundled = source::find(&out.join("source"))?.join("bundled");
    let bindings = fs::read_to_string(bundled.join("bindings/bindgen.rs"))?;
    // The bindings were generated for an older edition of Rust.
    let bindings = bindings.replace(r#"extern "C" {"#, r#"unsafe extern "C" {"#);
    fs::write(out.join("bindings.rs"), bindings)?;

    let mut patches = Vec::new();
    for entry in fs::read_dir("patches")? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "patch") {
            patches.push((path.display().to_string(), fs::read_to_string(path)?));
        }
    }
    patches.sort();
    let original = fs::read_to_string(bundled.join("src/sqlite3.c"))?;
    let patched = out.join("sqlite3.c");
    let source = patch::apply(&original, &patches)? + ADDITIONS;
    let mut hasher = DefaultHasher::new();
    hasher.write(source.as_bytes());
    println!("cargo:rustc-env=LIBSQL_SOURCE_HASH={:x}", hasher.finish());
    fs::write(&patched, source)?;

    let mut compiler = cc::Build::new();
    compiler.file(patched).include(bundled.join("src"));
    compiler.std("c11").warnings(false);
    for option in OPTIONS {
        compiler.define(option, None);
    }
    let flags = env::var("LIBSQLITE3_FLAGS").unwrap_or_default();
    for flag in flags.split_whitespace() {
        if flag.starts_with('-') {
            compiler.flag(flag);
        } else {
            compiler.define(flag, None);
        }
    }
    Ok(compiler.try_compile("tidemark_libsql")?)
}
