//! Reads a file or a pipe once from its start, and unpacks gzip and zstd on the way.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use anyhow::{Context as _, bail};
use flate2::read::MultiGzDecoder;
use tidemark_host::TempDir;
use tidemark_protocol::convert::{Allowed, Content, HEAD_BYTES, INPUT};

/// The name that stands for standard input.
pub(super) const STDIN: &str = "-";
/// The limit on nested layers of compression. Downloads sometimes have two.
const LAYERS_MAX: usize = 2;

/// The decompressed content of an input file.
pub(super) enum Input {
    Text(Vec<u8>),
    /// A SQLite file, which is read where it is.
    Sqlite,
    /// A SQLite file that was compressed or came through a pipe. It is now [`INPUT`] in this folder.
    SqliteCopy(TempDir),
}

pub(super) fn read(path: &Path, allowed: Allowed) -> anyhow::Result<Input> {
    let (mut reader, is_file): (Box<dyn Read>, _) = if path == Path::new(STDIN) {
        (Box::new(io::stdin().lock()), false)
    } else {
        (Box::new(File::open(path)?), path.is_file())
    };
    let mut failure = "cannot be read";
    for layer in 0..=LAYERS_MAX {
        let mut head = Vec::new();
        let read = reader.by_ref().take(HEAD_BYTES).read_to_end(&mut head);
        read.context(failure)?;
        let content = Content::of(&head);
        let mut whole = Cursor::new(head.clone()).chain(reader);
        match content {
            Content::Gzip => {
                failure = "gzip cannot unpack it, so it may be cut off or damaged";
                reader = Box::new(MultiGzDecoder::new(whole));
            }
            Content::Zstd => {
                failure = "zstd cannot unpack it, so it may be cut off or damaged";
                reader = Box::new(zstd::Decoder::new(whole)?);
            }
            Content::Other(what) => bail!("the file is {what}"),
            Content::Sqlite if !allowed.sqlite => bail!(
                "a node opens SQLite files for administrators of the cluster alone; use `tidemark import`"
            ),
            Content::Sqlite if is_file && layer == 0 => {
                check_last_page(&head, path.metadata()?.len())?;
                return Ok(Input::Sqlite);
            }
            Content::Sqlite => {
                let folder = TempDir::new().context("make a temporary directory")?;
                let mut copy = File::create(folder.path().join(INPUT))?;
                let bytes = io::copy(&mut whole, &mut copy).context(failure)?;
                check_last_page(&head, bytes)?;
                return Ok(Input::SqliteCopy(folder));
            }
            Content::Text => {
                let (mut bytes, max) = (Vec::new(), allowed.text_bytes_max);
                let read = whole.take(max.saturating_add(1)).read_to_end(&mut bytes);
                if read.context(failure)? as u64 > max {
                    bail!(
                        "the file unpacks to more than the {max} bytes that a node converts: use `tidemark import`"
                    );
                }
                return Ok(Input::Text(bytes));
            }
        }
    }
    bail!("the file is compressed more than {LAYERS_MAX} times: unpack it first")
}

/// Fails if a SQLite file ends inside a page. SQLite notices missing pages, but fills a partial one with zeros.
fn check_last_page(head: &[u8], bytes: u64) -> anyhow::Result<()> {
    let Some(&[high, low, .., a, b, c, d]) = head.get(16..32) else {
        // SQLite refuses a file without a header.
        return Ok(());
    };
    let page_bytes = match u16::from_be_bytes([high, low]) {
        1 => 65_536,
        size => u64::from(size),
    };
    let expected = page_bytes * u64::from(u32::from_be_bytes([a, b, c, d]));
    if page_bytes.is_power_of_two() && bytes < expected && !bytes.is_multiple_of(page_bytes) {
        bail!("the SQLite file is malformed: it is cut off after {bytes} of {expected} bytes");
    }
    Ok(())
}
