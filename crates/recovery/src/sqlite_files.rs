//! Recovers single databases as ordinary SQLite files, at their newest state or at a past one.
//!
//! The sources are only read, so their node may still be running. A name refers to the database that had it at the requested time. If
//! a database has moved between cells, only the states from its time in the sources' cell are available. An erased database is
//! refused, even if a source still has its data.

use anyhow::{Context as _, ensure};
use tidemark_catalogue::Catalogue;
use tidemark_engine::check_file;
use tidemark_host::{DiskPath, timestamp};
use tidemark_protocol::{Bookmark, DatabaseId, LocalId, Moment, Seq};

use crate::losses::DOUBTFUL_TIME;
use crate::moves::Moves;
use crate::options::Keys;
use crate::{Goal, IntegrityReport, Recovery, SearchResult, SourceSet};

/// Writes each of `databases` as a SQLite file into the folder `data`. A bookmark in `at` overrides `recovery.goal`.
pub fn write_files(
    recovery: Recovery<'_>,
    data: &DiskPath,
    databases: &[String],
    at: Option<Moment>,
) -> anyhow::Result<()> {
    ensure!(
        !recovery.options.rehearsal,
        "--rehearsal makes a cell, and --database writes files: leave out one of them"
    );
    data.create_dir_all()
        .with_context(|| format!("make '{}'", data.display()))?;
    let keys = Keys::read(recovery.options)?;
    if keys.all.is_some() {
        recovery
            .output
            .note("note: the SQLite files are not encrypted");
    }
    recovery.open(data, &keys, |remains| {
        write_each(remains, recovery, data, databases, at)
    })
}

fn write_each(
    remains: &SourceSet<'_>,
    recovery: Recovery<'_>,
    data: &DiskPath,
    databases: &[String],
    at: Option<Moment>,
) -> anyhow::Result<()> {
    let (options, goal, out) = (recovery.options, recovery.goal, recovery.output);
    let (names, catalogue) = remains.catalogue(goal)?;
    let catalogue = catalogue.as_ref();
    let moves = Moves::read(remains).context("read the catalogue's record of moves")?;
    let mut checked = IntegrityReport::default();
    let mut written = Vec::new();
    for name in databases {
        let path = data.join(format!("{name}.db"));
        ensure!(!path.exists(), "'{}' is there already", path.display());
        let (uuid, mut losses) = match resolve(name, remains, &names, catalogue) {
            Ok(resolved) => resolved,
            Err(unknown) => (
                moves.find_moved_away(name, goal).ok_or(unknown)?,
                Vec::new(),
            ),
        };
        let draft = remains.workspace.new_path();
        let state = |uuid: DatabaseId, goal: Goal| {
            ensure!(
                !remains.is_erased(LocalId::first(uuid), &names),
                "database {uuid} was erased, so nothing can bring it back"
            );
            remains.state(moves.local(uuid, goal)?, catalogue, goal, Some(&draft))
        };
        let found = match at {
            Some(Moment::Bookmark(bookmark)) => {
                let uuid = bookmark_uuid(bookmark, uuid, catalogue, &moves)?;
                let wanted = bookmark.claimed();
                let found = state(uuid, Goal::Exactly(wanted.into()))?;
                // The bookmark of a branch that has no content yet stands for its first state.
                ensure!(
                    found.proved.position == wanted || wanted.seq == Seq::ZERO,
                    "no source leads to position {wanted} of database {name}; the nearest state before it is {}",
                    found.proved.position
                );
                losses.clear();
                found
            }
            Some(Moment::Short(wanted)) => {
                let found = state(uuid, Goal::Exactly(wanted))?;
                let nearest = found.proved.position;
                ensure!(
                    wanted == nearest.into(),
                    "no source leads to position {wanted} of database {name}; the nearest state before it is {nearest}"
                );
                found
            }
            Some(Moment::Time(_) | Moment::Ago(_)) | None => state(uuid, goal)?,
        };
        let own = remains.losses(&found);
        // Report a wrong clock only once, even if it affects both the catalogue and the database.
        if own.iter().any(|it| it == DOUBTFUL_TIME) {
            losses.retain(|it| !it.ends_with(DOUBTFUL_TIME));
        }
        losses.extend(own);
        let lacking = losses.join("; ");
        ensure!(
            losses.is_empty() || found.proved.position.seq != Seq::ZERO,
            "no state of database {name} can be restored: {lacking}"
        );
        ensure!(
            losses.is_empty() || options.accept_loss,
            "database {name}: {lacking}. With --accept-loss it is restored to position {}",
            found.proved.position
        );
        assert!(
            found.is_as_new_as_wanted() || options.accept_loss,
            "database {name} would be written at position {}, without later writes that are known",
            found.proved.position
        );
        draft
            .rename_durably(&path)
            .with_context(|| format!("write '{}'", path.display()))?;
        written.push(found.evidence.database);
        writeln!(out, "{}: {}", path.display(), found.proved)?;
        for loss in losses {
            writeln!(out, "{name}: MISSING: {loss}")?;
        }
        if !options.checksums_only {
            let integrity = check_file(&path).with_context(|| format!("read '{}'", path.display()));
            checked.add(name, &integrity?, out)?;
        }
    }
    if let Some(summary) = checked.summary() {
        out.note(format_args!("warning: {summary}"));
    }
    let is_exact = matches!(at, Some(Moment::Bookmark(_) | Moment::Short(_)));
    if let Some(limit) = remains
        .detection_caveat(goal, &written)
        .filter(|_| !is_exact)
    {
        out.note(format_args!("note: {limit}"));
    }
    Ok(())
}

/// Resolves a name or UUID. Also returns warnings if the catalogue may be stale, so that the name may have been reassigned.
fn resolve(
    name: &str,
    remains: &SourceSet<'_>,
    names: &SearchResult<'_>,
    catalogue: Option<&Catalogue>,
) -> anyhow::Result<(DatabaseId, Vec<String>)> {
    if catalogue.is_none()
        && let Some(local) = remains.listed_copy(name)?
    {
        return Ok((local.uuid_if_first(), Vec::new()));
    }
    if let Ok(database) = name.parse()
        && catalogue.is_none_or(|it| it.find(name).is_none_or(|found| found.uuid == database))
    {
        return Ok((database, Vec::new()));
    }
    let loss = remains
        .certain_loss(names)
        .or_else(|| remains.doubtful_time(names));
    let loss = loss.map(|loss| format!("the catalogue, which has the names: {loss}"));
    let database = catalogue.and_then(|catalogue| Some(catalogue.find(name)?.uuid));
    let database = database.with_context(|| match (&loss, names.earliest_time_hint()) {
        (Some(loss), _) => format!("no database '{name}' is known ({loss}): name it by its UUID"),
        (None, Some(earliest)) => format!("there was no database '{name}' then: {earliest}"),
        (None, None) => explain_unknown(name, remains, names),
    })?;
    Ok((database, Vec::from_iter(loss)))
}

/// Says why the catalogue in `names` has no database of this name.
fn explain_unknown(name: &str, remains: &SourceSet<'_>, names: &SearchResult<'_>) -> String {
    let deleted = names.deletions.iter().filter(|it| {
        it.entry.name == name && !remains.is_erased(LocalId::first(it.entry.uuid), names)
    });
    match deleted.max_by_key(|it| it.deleted_ms) {
        Some(deletion) => format!(
            "database '{name}' was deleted at {}: name it by its UUID, {}, or give an earlier time with --at",
            timestamp(deletion.deleted_ms),
            deletion.entry.uuid
        ),
        None if remains.has_erased(name) => format!(
            "the catalogue lists no database '{name}'. One of that name was erased, so nothing can bring it back"
        ),
        None => format!("there was no database '{name}' then"),
    }
}

/// The UUID under which the state of a bookmark is kept: a former one, if the database was undeleted since.
fn bookmark_uuid(
    bookmark: Bookmark,
    database: DatabaseId,
    catalogue: Option<&Catalogue>,
    moves: &Moves,
) -> anyhow::Result<DatabaseId> {
    // Without a catalogue the checksum alone shows that the state is the right one.
    let Some(catalogue) = catalogue else {
        return Ok(database);
    };
    let verify = |uuid| {
        bookmark
            .verify(catalogue.bookmark_key(), uuid)
            .map(|_| uuid)
    };
    let before = |uuid: &DatabaseId| {
        let former = catalogue.former(LocalId::first(*uuid)).next()?;
        Some(moves.uuid_of(former.id))
    };
    let former = std::iter::successors(before(&database), before);
    let mut former = former.take(catalogue.undeleted().count()).map(verify);
    Ok(verify(database).or_else(|error| former.find_map(Result::ok).ok_or(error))?)
}
