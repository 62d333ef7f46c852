//! Which states a history lacks, and which files of another history have some of them.

use tidemark_protocol::{Epoch, Position, Seq, StateChecksum};

use crate::error::ArchiveError;
use crate::files::{self, IMAGE, SEGMENT};
use crate::history::{History, is_empty};

/// The states between two stretches of a history, before the first, or after the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hole {
    /// The last state before the hole, and its time. `None`: the history has nothing older.
    pub(crate) after: Option<(Position, u64)>,
    /// The first state after the hole. `None`: the hole has no end.
    pub(crate) until: Option<Position>,
}

/// Which states after the newest one of a history count as missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Later {
    /// None: somebody appends to the history.
    None,
    /// Those of epochs before this one.
    Before(Epoch),
    /// All of them.
    All,
}

/// A file of a history, and the states that it covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The first state. The file is named by it.
    pub first: Position,
    /// The last state of a segment. `None`: the file is an image.
    pub last: Option<Position>,
    /// How many of its bytes are whole.
    pub bytes: u64,
}

impl Part {
    /// The name of the file.
    pub fn name(&self) -> String {
        let kind = self.last.map_or(IMAGE, |_| SEGMENT);
        let path = files::path("".as_ref(), &self.first, kind);
        path.to_string_lossy().into_owned()
    }

    /// Whether a file of a history can have this name.
    pub fn is_name(name: &str) -> bool {
        let is_of = |kind| files::age(name.as_ref(), kind).is_some();
        !name.contains('/') && (is_of(IMAGE) || is_of(SEGMENT))
    }
}

impl Hole {
    /// Whether some of the way from `first` to `last` lies in this hole.
    pub fn overlaps(&self, first: Position, last: Position) -> bool {
        self.after.is_none_or(|(after, _)| !after.reached(&last))
            && self.until.is_none_or(|until| !first.reached(&until))
    }
}

impl History {
    /// What this history lacks of the time since `horizon_ms`, oldest first.
    pub fn holes(&self, horizon_ms: u64, later: Later) -> Vec<Hole> {
        let mut holes = Vec::new();
        let mut after: Option<(Position, u64)> = None;
        for stretch in self.stretches() {
            let is_apart = after.is_none_or(|(after, _)| !after.reached(&stretch.first));
            if is_apart && !is_empty(&stretch.first) && stretch.first_ms > horizon_ms {
                let until = Some(stretch.first);
                holes.push(Hole { after, until });
            }
            if after.is_none_or(|(after, _)| stretch.last.reached(&after)) {
                after = Some((stretch.last, stretch.last_ms));
            }
        }
        let until = match later {
            Later::None => return holes,
            Later::Before(epoch) => Some(Position {
                epoch,
                seq: Seq::ZERO,
                checksum: StateChecksum::default(),
            }),
            Later::All => None,
        };
        holes.push(Hole { after, until });
        holes
    }

    /// Lists its segments, then its images, each oldest first.
    pub fn parts(&self) -> Result<Vec<Part>, ArchiveError> {
        let segments = self.segments.iter();
        let segments = segments.map(|segment| (segment.start.base, Some(segment.last())));
        let images = self.images.iter().map(|(_, image)| (image.position, None));
        let parts = segments.chain(images).zip(self.files()?);
        let parts = parts.map(|((first, last), (_, bytes))| Part { first, last, bytes });
        Ok(parts.collect())
    }
}
