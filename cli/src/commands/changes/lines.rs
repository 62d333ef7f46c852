//! JSON lines on standard output.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};

use anyhow::Context as _;
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::terminal;

/// Prints each value on a line. It blocks, so that a signal cannot end it halfway.
pub(super) fn print(values: &[impl Serialize]) -> anyhow::Result<()> {
    let mut text = Vec::new();
    for value in values {
        serde_json::to_writer(&mut text, value)?;
        text.push(b'\n');
    }
    let mut out = terminal::stdout();
    let written = out.write_all(&text).and_then(|()| out.flush());
    written.context("write to standard output")
}

/// Adds a newline if a crash left a partial last line in the output file, so that the next message starts its own line.
pub(super) fn end_partial_line() -> io::Result<()> {
    let mut out = standard_output()?;
    let metadata = out.metadata()?;
    if metadata.is_file() && metadata.len() > 0 {
        // Reopen standard output to read its last byte: the shell opened it write-only.
        let mut last = [0];
        let read = File::open("/dev/stdout")
            .and_then(|file| file.read_exact_at(&mut last, metadata.len() - 1));
        if read.is_err() || last != *b"\n" {
            out.write_all(b"\n")?;
        }
    }
    Ok(())
}

/// Whether the lines go to a pipe or a socket, where they are lost if the reader ends.
pub(super) fn is_pipe() -> io::Result<bool> {
    let kind = standard_output()?.metadata()?.file_type();
    Ok(kind.is_fifo() || kind.is_socket())
}

/// Makes the lines durable, if they go to a file.
pub(super) fn sync() -> io::Result<()> {
    let out = standard_output()?;
    if out.metadata()?.is_file() {
        out.sync_data()?;
    }
    Ok(())
}

/// Waits until the reader closes the output pipe. If the OS does not report that, the next write fails instead.
pub(super) async fn closed() -> io::Error {
    // `from_file` would make standard output non-blocking. This handle is only polled, never written to.
    if let Ok(out) = standard_output().and_then(pipe::Sender::from_file_unchecked)
        && out.ready(Interest::ERROR).await.is_ok()
    {
        return ErrorKind::BrokenPipe.into();
    }
    std::future::pending().await
}

fn standard_output() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}
