//! Checks a closed database's files for damage, without changing them.
//!
//! It reads the content that SQLite would see: the main file plus the WAL up to its last valid commit. The checksum of that content
//! must match an entry in the positions journal. Superseded pages and frames from before the last WAL restart are not checked.
//!
//! A killed process loses at most its last WAL write, which is not damage. If more journal entries are missing from the WAL, that is
//! reported as damage, although a power loss can also cause it: the files look the same in both cases.

use std::io::{self, Read};
use std::sync::Arc;

use data_encoding::HEXLOWER;
use tidemark_host::{DiskFile, DiskPath, if_exists};
use tidemark_protocol::node::Integrity;
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use super::integrity::check_offline;
use crate::files::finding::{Finding, Severity};
use crate::files::genesis;
use crate::files::hash::{LOCK_PAGE, page_hash};
use crate::files::positions_journal::{self, JournalReport};
use crate::files::{DAMAGED, MAIN, POSITIONS, WAL, is_marked_damaged};
use crate::read::branch_view::StatePages;

mod stored;
mod wal;

pub use stored::Stored;
use wal::Frames;

/// How thoroughly the content is checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// Only checksums are compared.
    Checksums,
    /// SQLite's integrity check runs too.
    Full,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    /// The position that matches the content's checksum, if any.
    pub position: Option<Position>,
    /// The journal's last position, which may differ from the content's.
    pub noted: Option<Position>,
    pub pages: u32,
    /// The number of pages in the main file that are not checked, because the WAL has newer versions.
    pub covered: u32,
    /// The problems found, file by file.
    pub findings: Vec<Finding>,
    /// The result of SQLite's integrity check. It runs only on content that matches a position, so it holds for all copies.
    pub integrity: Option<Integrity>,
}

/// Inspects the database in `directory`, which must be closed. Reads all of it.
pub fn inspect(directory: &DiskPath, id: LocalId, depth: Depth) -> Inspection {
    let mut report = Inspection {
        position: None,
        noted: None,
        pages: 0,
        covered: 0,
        findings: Vec::new(),
        integrity: None,
    };
    let main_path = directory.join(MAIN);
    if let Err(error) = inspect_files(directory, id, depth, &mut report) {
        report.findings.push(Finding::unread(&main_path, &error));
    }
    report
}

/// Runs SQLite's integrity check on a database file that has no WAL.
pub fn check_file(path: &DiskPath) -> io::Result<Integrity> {
    let main = path.open()?;
    let content = Content {
        pages: u32::try_from(main.size()? / PAGE_SIZE as u64).map_err(io::Error::other)?,
        main,
        frames: Frames::default(),
    };
    Ok(check_offline(path, Arc::new(content)))
}

fn inspect_files(
    directory: &DiskPath,
    id: LocalId,
    depth: Depth,
    report: &mut Inspection,
) -> io::Result<()> {
    let main_path = directory.join(MAIN);
    let journal_path = directory.join(POSITIONS);
    let wal_path = directory.join(WAL);
    if is_marked_damaged(directory) {
        let found = "marked: what lies beside it is not to be believed";
        let expected = "no mark; the node fetches the copy when it runs";
        let finding = Finding::damage(&directory.join(DAMAGED), 0, found, expected);
        report.findings.push(finding);
        return Ok(());
    }

    let journal = read_if_there(&journal_path)?;
    let survey = journal
        .as_deref()
        .map(|bytes| positions_journal::inspect_journal(id, bytes));
    if let Some(survey) = &survey {
        report.findings.extend(survey.findings(&journal_path));
        report.noted = survey.entries.last().copied();
    }
    let main = match main_path.open() {
        Ok(main) => main,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if journal.is_some() {
                let finding = Finding::damage(&main_path, 0, "no file", "a database file");
                report.findings.push(finding);
            } else {
                report.position = Some(genesis::position()); // not made yet
            }
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    let frames = match if_exists(wal_path.open())? {
        Some(file) => Frames::read(&file, &wal_path)?,
        None => Frames::default(),
    };
    let length = main.size()?;
    let whole = u32::try_from(length / PAGE_SIZE as u64).unwrap_or(u32::MAX);
    if length % PAGE_SIZE as u64 != 0 {
        let expected = format!("whole pages of {PAGE_SIZE} bytes");
        let finding = Finding::damage(&main_path, length, format!("{length} bytes"), expected);
        // If the WAL has frames, an interrupted checkpoint can explain the partial page.
        report.findings.push(if frames.newest.is_empty() {
            finding
        } else {
            finding.unfinished()
        });
    }
    let mut header = [0; 20];
    let has_header = main.read_exact_at(&mut header, 0).is_ok();
    if !has_header || header != genesis::PAGE[..20] {
        let [found, expected] = [&header[..], &genesis::PAGE[..20]].map(|it| HEXLOWER.encode(it));
        report
            .findings
            .push(Finding::damage(&main_path, 0, found, expected));
    }

    let content = Content {
        pages: frames.pages.unwrap_or(whole),
        main,
        frames,
    };
    report.pages = content.pages;
    let covered = content.frames.newest.keys().filter(|page| page.0 <= whole);
    report.covered = u32::try_from(covered.count()).unwrap_or(u32::MAX);
    let checksum = match content.checksum() {
        Ok(checksum) => checksum,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            let found = format!("{whole} pages");
            let expected = format!("{} pages", content.pages);
            report
                .findings
                .push(Finding::damage(&main_path, length, found, expected));
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    identify(
        report,
        survey.as_ref(),
        checksum,
        &content.frames,
        (&main_path, &wal_path),
    );
    if depth == Depth::Full && report.position.is_some() {
        report.integrity = Some(check_offline(directory, Arc::new(content)));
    }
    Ok(())
}

/// Finds the content's position in the journal, and reports if there is none or transactions are missing.
fn identify(
    report: &mut Inspection,
    survey: Option<&JournalReport>,
    checksum: StateChecksum,
    frames: &Frames,
    (main_path, wal_path): (&DiskPath, &DiskPath),
) {
    let genesis = [genesis::position()];
    let entries = survey.map_or(&genesis[..], |survey| &survey.entries);
    let at = entries.iter().rposition(|entry| entry.checksum == checksum);
    report.position = at.map(|at| entries[at]);
    let Some(at) = at else {
        report.findings.extend(frames.tail.clone());
        let list = |entry: Option<&Position>| entry.map_or("none".to_owned(), Position::to_string);
        let expected = format!(
            "the checksum of one of {} positions from {} to {}",
            entries.len(),
            list(entries.first()),
            list(entries.last())
        );
        let found = format!("checksum {checksum} of {} pages", report.pages);
        report
            .findings
            .push(Finding::damage(main_path, 0, found, expected));
        return;
    };
    let missing = entries.len() - 1 - at;
    let Some(tail) = &frames.tail else {
        // One missing entry is normal: the journal is written before the WAL.
        if missing > 1 {
            report
                .findings
                .push(missing_frames_finding(wal_path, frames.end, entries, at));
        }
        return;
    };
    match missing {
        // No transaction is missing, so the invalid tail is only the remnant of an earlier interrupted write.
        0 => report.findings.push(tail.clone().unfinished()),
        // Only the last write to the WAL is missing.
        1 => report.findings.push(tail.clone()),
        _ => {
            report.findings.push(Finding {
                severity: Severity::Damage,
                ..tail.clone()
            });
            report
                .findings
                .push(missing_frames_finding(wal_path, frames.end, entries, at));
        }
    }
}

fn missing_frames_finding(
    wal_path: &DiskPath,
    end: u64,
    entries: &[Position],
    at: usize,
) -> Finding {
    let last = entries.last().unwrap_or(&entries[at]);
    Finding::damage(
        wal_path,
        end,
        format!("the end of what can be read, at position {}", entries[at]),
        format!("frames up to position {last}"),
    )
}

/// The pages of the state that the files hold.
#[derive(Debug)]
struct Content {
    main: DiskFile,
    frames: Frames,
    pages: u32,
}

impl Content {
    fn for_each_page(
        &self,
        mut take: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut image = [0; PAGE_SIZE];
        for page in (1..=self.pages).map(PageNo) {
            self.page(page, &mut image)?;
            take(page, &image)?;
        }
        Ok(())
    }

    fn checksum(&self) -> io::Result<StateChecksum> {
        let mut sum = StateChecksum::default();
        self.for_each_page(|page, image| {
            sum.0 ^= page_hash(page, image);
            Ok(())
        })?;
        Ok(sum)
    }
}

impl StatePages for Content {
    fn page_count(&self) -> u32 {
        self.pages
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        if let Some(offset) = self.frames.newest.get(&page) {
            return self.frames.page(*offset, into);
        }
        let offset = u64::from(page.0 - 1) * PAGE_SIZE as u64;
        match self.main.read_exact_at(into, offset) {
            // The lock-byte page is never written, so the file may end before it.
            Err(error) if page == LOCK_PAGE && error.kind() == io::ErrorKind::UnexpectedEof => {
                into.fill(0);
                Ok(())
            }
            read => read,
        }
    }
}

fn read_if_there(path: &DiskPath) -> io::Result<Option<Vec<u8>>> {
    let Some(mut file) = if_exists(path.open())? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}
