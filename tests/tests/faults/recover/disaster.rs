//! Any voters, replicas and backups are lost, stale, moved, emptied or damaged. `tidemark recover` gets the rest, and a replica comes
//! back afterwards. The checker demands:
//!
//! 1. every write that an intact survivor has is there, and no row is wrong;
//! 2. a write that only a damaged survivor has is there too, or the recovery is refused and names a loss;
//! 3. the bookmark of every other write is refused as lost, at the new voter and at the replica;
//! 4. no source has changed, and the replica has not dropped a write that only it has;
//! 5. if a second cell lives, the database that moved there has no other owner.
//!
//! The cluster runs once ([`World`]). Each seed writes its files to a directory of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use tidemark_tests::{Node, Seed, rounds, wait};

use super::world::{DATABASES, Kind, Snapshot, World, value};
use super::{files, node, start, text, tidemark, write_files};

/// Seeds that run at a time.
const AT_ONCE: usize = 3;
const SECRET: [&str; 2] = ["--cluster-secret", "secret-of-the-new-cell"];
const LOST_BOOKMARK: u64 = 7901;

/// The damage done to a surviving directory, which may also be stale.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    Sound,
    /// The files were written in another order, and a backup is passed as a plain folder.
    Moved,
    Emptied,
    Flipped,
}

/// A survivor that `recover` is given.
struct Source {
    kind: Kind,
    fate: Fate,
    has: usize,
    folder: PathBuf,
    argument: String,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_has_all_that_survived_and_names_the_rest() {
    disasters(World::build(false).await, 9).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_beside_a_second_cell_has_all_that_survived_and_nothing_twice() {
    disasters(World::build(true).await, 3).await;
}

async fn disasters(world: World, count: usize) {
    let first = Seed::of("disaster").number();
    let world = Arc::new(world);
    let seeds = (0..rounds(count) as u64).map(|round| first.wrapping_add(round));
    let run = |seed| {
        let (world, runtime) = (Arc::clone(&world), tokio::runtime::Handle::current());
        tokio::task::spawn_blocking(move || runtime.block_on(disaster(&world, Seed::given(seed))))
    };
    let mut ends = stream::iter(seeds).map(run).buffered(AT_ONCE);
    let mut counts = BTreeMap::new();
    while let Some(end) = ends.next().await {
        *counts
            .entry(end.expect("the judge is content"))
            .or_insert(0) += 1;
    }
    eprintln!("disasters: {counts:?}");
}

/// Returns how the recovery ended.
async fn disaster(world: &World, seed: Seed) -> &'static str {
    let home = tempfile::tempdir().expect("a directory");
    let mut random = seed.stream(0);
    let mut story = format!("TIDEMARK_SEED={}\n", seed.number());
    let given = inject(world, &mut random, home.path(), &mut story);
    let has = |fates: &[Fate]| {
        let given = given.iter().filter(|given| fates.contains(&given.fate));
        given.map(|given| given.has).max().unwrap_or(0)
    };
    let sound = has(&[Fate::Sound, Fate::Moved]);

    let mut voter = node(home.path(), "new", &[&["primary"][..], &SECRET].concat());
    let data = voter.data();
    let mut words = vec!["recover", "--data", text(&data)];
    words.extend(given.iter().map(|given| given.argument.as_str()));
    let plain = tidemark(&words).await;
    story += &plain.said;
    let mut is_made = plain.is_ok;
    if !plain.is_ok {
        assert_eq!(files(&data).len(), 0, "a refusal writes nothing: {story}");
        // A replica cannot tell an empty database from one that it lacks.
        let knows_all = |it: &Source| it.kind != Kind::Replica && it.fate != Fate::Emptied;
        let is_damaged = given.iter().any(|given| given.fate == Fate::Flipped);
        let knows_all = given.iter().any(|it| it.has > 0 && knows_all(it));
        assert!(is_damaged || !knows_all, "refused without a cause: {story}");
        words.push("--accept-loss");
        let forced = tidemark(&words).await;
        is_made = forced.is_ok;
        let is_named = plain.said.contains("MISSING") && forced.said.contains("MISSING");
        assert!(is_named || !is_made, "no loss is named: {story}");
        story += &forced.said;
    }
    for given in &given {
        let is_same = files(&given.folder) == given.files;
        assert!(is_same, "{} has changed: {story}", given.argument);
    }
    if !is_made {
        assert_eq!(sound, 0, "no cell was made: {story}");
        return "nothing left";
    }

    voter.start();
    // A catalogue from before the second cell makes a cluster of its own.
    let _other = match world
        .other_cell
        .as_ref()
        .filter(|_| story.contains("cells rejoin"))
    {
        Some(files) => Some(rejoin(&voter, files, home.path(), &mut story).await),
        None => None,
    };
    voter.ready().await;
    let kept = kept_writes(world, &voter, &story).await;
    let damaged = has(&[Fate::Flipped]);
    let least = sound.max(if plain.is_ok { damaged } else { 0 });
    let lost = (0..least).find(|number| !kept[*number]);
    assert_eq!(lost, None, "a write is not there: {story}");
    check_sessions(world, &voter, &kept, &story).await;
    let remembering = given.iter().filter(|it| it.kind != Kind::Replica);
    let remembered = remembering.filter(|it| it.fate == Fate::Sound);
    if let Some(last) = remembered.filter_map(|it| it.has.checked_sub(1)).max() {
        let write = &world.writes[last];
        let again = voter.api().query(write.database, &write.sql);
        let again = again.header("tidemark-request-id", &write.request);
        again.ok().await;
        assert_eq!(kept_writes(world, &voter, &story).await, kept, "{story}");
    }
    let replica = &world.survivors[random.usize(3..5)].last;
    replica_comes_back(world, replica, &voter, &kept, home.path(), &story).await;
    match (plain.is_ok, kept.contains(&false)) {
        (true, false) => "all writes",
        (true, true) => "all that any source knew of",
        (false, _) => "a named loss",
    }
}

/// Starts the second cell, and has the recovered one rejoin it.
async fn rejoin(
    voter: &Node,
    files: &BTreeMap<PathBuf, Vec<u8>>,
    home: &Path,
    story: &mut String,
) -> Node {
    let mut other = node(
        home,
        "other",
        &[&["primary", "--region", "APAC"][..], &SECRET].concat(),
    );
    write_files(&other.data(), files);
    start(&mut other).await;
    let (url, peer) = (voter.url(), format!("1={}", other.url()));
    let ran = tidemark(
        [
            &["cells", "rejoin", "--url", &url, "--peer", &peer][..],
            &SECRET,
        ]
        .concat(),
    )
    .await;
    *story += &ran.said;
    assert!(ran.is_ok, "{story}");
    let read = voter.api().query("gone", "SELECT n FROM t").ok().await;
    assert_eq!(read.rows().len(), 1, "{story}");
    other
}

/// Writes what the disaster leaves. At least one survivor is given, if only as an empty directory.
fn inject(
    world: &World,
    random: &mut fastrand::Rng,
    home: &Path,
    story: &mut String,
) -> Vec<Source> {
    use Fate::{Emptied, Flipped, Moved, Sound};

    let mut survivors: Vec<_> = world.survivors.iter().enumerate().collect();
    random.shuffle(&mut survivors);
    // Few survivors are the hard case.
    let most = random.usize(1..=survivors.len());
    survivors.truncate(random.usize(1..=most));
    let mut all = Vec::new();
    for (number, survivor) in survivors {
        let kind = survivor.kind;
        let fate = [Sound, Sound, Moved, Emptied, Flipped, Flipped, Flipped][random.usize(..7)];
        let is_stale = random.u8(..4) == 0;
        let snapshot = [&survivor.last, &survivor.stale][usize::from(is_stale)];
        let (mut files, mut has) = (snapshot.files.clone(), snapshot.has);
        *story += &format!("{number}: {kind:?}, {fate:?}, stale: {is_stale}, has {has} writes\n");
        if fate == Emptied {
            (files, has) = (BTreeMap::new(), 0);
        }
        if fate == Flipped {
            let filled = files.iter_mut().filter(|(_, bytes)| !bytes.is_empty());
            let (name, bytes) = random.choice(filled.collect::<Vec<_>>()).expect("a file");
            // Prefer bytes near the start and end: headers and trailers are small, but matter most.
            let length = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
            let near = random.usize(..length.min(200));
            let at = [near, length - 1 - near, random.usize(..length)][random.usize(..3)];
            bytes[at] ^= 1 << random.u8(..8);
            *story += &format!("   byte {at} of {length} in {}\n", name.display());
        }
        let folder = home.join(number.to_string());
        let mut order: Vec<_> = files.iter().collect();
        if fate == Moved {
            random.shuffle(&mut order);
        }
        write_files(&folder, order);
        let is_url = kind == Kind::Copy && fate != Moved;
        let scheme = if is_url { "file://" } else { "" };
        all.push(Source {
            kind,
            fate,
            has,
            argument: format!("{scheme}{}", folder.display()),
            folder,
            files,
        });
    }
    all
}

/// For each write, whether the node has it. Each database must have its first writes, once each and unchanged.
async fn kept_writes(world: &World, node: &Node, story: &str) -> Vec<bool> {
    let mut kept = vec![false; world.writes.len()];
    for database in DATABASES {
        let read = node
            .api()
            .query(&world.uuids[database], "SELECT n, v FROM t");
        let read = read.send().await.expect("the node answers");
        if read.status == 404 || read.error().1.contains("no such table") {
            continue;
        }
        assert_eq!(read.status, 200, "{}: {story}", read.text);
        let mut expected = (0..kept.len()).filter(|it| world.writes[*it].database == database);
        for row in read.rows() {
            let number = expected.next();
            let number = number.filter(|it| row["n"] == *it && row["v"] == value(*it));
            kept[number.unwrap_or_else(|| panic!("a wrong row in {database}: {story}"))] = true;
        }
    }
    kept
}

/// Checks that each write's bookmark either reads the write or is rejected as lost.
async fn check_sessions(world: &World, node: &Node, kept: &[bool], story: &str) {
    let api = node.api();
    for (number, write) in world.writes.iter().enumerate() {
        let sql = format!("SELECT n FROM t WHERE n = {number}");
        let read = api.query(write.database, &sql).bookmark(&write.bookmark);
        let read = read.send().await.expect("the node answers");
        let is_right = match read.status {
            200 => kept[number] && read.rows().len() == 1,
            404 => !kept[number],
            _ => !kept[number] && read.error().0 == LOST_BOOKMARK,
        };
        let (name, said) = (node.name(), &read.text);
        assert!(is_right, "write {number} at node {name}: {said}\n{story}");
    }
}

/// A replica that was away follows the new cell, and keeps the writes that the cell lacks.
async fn replica_comes_back(
    world: &World,
    snapshot: &Snapshot,
    voter: &Node,
    kept: &[bool],
    home: &Path,
    story: &str,
) {
    let url = voter.url();
    let words = ["replica", "--region", "WEUR", "--upstream", &url];
    let mut replica = node(home, "replica", &[&words[..], &SECRET].concat());
    write_files(&replica.data(), &snapshot.files);
    start(&mut replica).await;
    wait::soon(&format!("the replica follows: {story}"), async || {
        (world.positions(voter).await? == world.positions(&replica).await?).then_some(())
    })
    .await;
    check_sessions(world, &replica, kept, story).await;
    replica.kill();
    let (data, into) = (replica.data(), home.join("files"));
    for database in DATABASES {
        let mut own = (0..snapshot.has).filter(|it| world.writes[*it].database == database);
        let Some(last) = own.next_back().filter(|last| !kept[*last]) else {
            continue;
        };
        let uuid = world.uuids[database].as_str();
        let aside = std::fs::read_dir(data.join("set-aside"));
        let aside = aside.ok().and_then(|mut folders| folders.next()?.ok());
        let aside = aside.unwrap_or_else(|| panic!("nothing is set aside: {story}"));
        let (from, to) = (aside.path(), text(&into));
        let ran = tidemark([
            "restore",
            "--from",
            text(&from),
            "--data",
            to,
            "--database",
            uuid,
        ])
        .await;
        let file = std::fs::read(into.join(format!("{uuid}.db"))).unwrap_or_default();
        let has_it = String::from_utf8_lossy(&file).contains(&format!("<{last}>"));
        assert!(
            has_it,
            "the replica has dropped write {last}: {ran:?}\n{story}"
        );
    }
}
