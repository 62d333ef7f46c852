//! A model of databases that are written to, restored, branched, deleted and undeleted while the retention window advances.

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::TempDir;
use tidemark_protocol::env::Clock;
use tidemark_protocol::node::Moment;
use tidemark_protocol::{Bookmark, Execute, Executed, Failure, Freshness, LocalId, Sql};

use super::archive;
use crate::calls::{Operations, sent};
use crate::testing::{TABLE, TickingClock, database, request, start_with_clock};
use crate::voter::Primary;

/// Time between two rounds of changes. Long enough for each round to start a new segment.
const DAY: Duration = Duration::from_secs(25 * 3600);
const WINDOW: Duration = Duration::from_secs(3 * 24 * 3600);

/// A state that a database had.
struct State {
    bookmark: Bookmark,
    /// A time at which this state was current.
    seen_ms: u64,
}

async fn run(primary: &Primary, request: Execute) -> Result<Bookmark, Failure> {
    match primary.execute(sent(request)).await? {
        Executed::Answer(answer) => Ok(answer.bookmark),
        Executed::Forward(_) => panic!("the only voter forwards to nobody"),
    }
}

async fn restore(primary: &Primary, database: LocalId, to: Bookmark) -> Bookmark {
    let restored = primary
        .restore(database.uuid_if_first(), Moment::Bookmark(to), None)
        .await;
    let restored = restored.unwrap_or_else(|failure| panic!("{to}: {failure}"));
    // The schema never changes, so not even its version differs.
    assert_eq!(restored.bookmark.claimed().checksum, to.claimed().checksum);
    restored.previous
}

/// Retention must not remove what a state of the window needs, on either side of a branch or a deletion.
#[tokio::test(flavor = "multi_thread")]
async fn every_bookmark_of_the_window_restores_to_its_checksum() {
    let home = TempDir::new().unwrap();
    let clock = Arc::new(TickingClock::default());
    let primary = start_with_clock(home.path(), Arc::clone(&clock)).await;
    let mut random = fastrand::Rng::with_seed(17);
    let state = async |database, sql| State {
        bookmark: run(&primary, request(database, sql)).await.unwrap(),
        seen_ms: clock.unix_ms(),
    };
    let root = database(&primary).await.id();
    let first = state(root, TABLE).await;
    let oldest = first.bookmark;
    let mut databases = vec![(root, vec![first])];
    let (insert, look) = ("INSERT INTO t SELECT randomblob(3000)", "SELECT 1");
    let mut undeleted = 0;
    for day in 0..9 {
        clock.pass(DAY);
        let horizon_ms = clock.unix_ms() - u64::try_from(WINDOW.as_millis()).unwrap();
        archive(&primary).pins.clear_temporary_pins();
        let swept = archive(&primary).sweep_older(&*primary.history, WINDOW);
        swept.await;
        for (id, states) in &mut databases {
            states.retain(|state| state.seen_ms > horizon_ms + 1000);
            states.push(state(*id, insert).await);
        }
        for step in 0..5 {
            let chosen = random.usize(..databases.len());
            let (id, states) = &mut databases[chosen];
            let past = states[random.usize(..states.len())].bookmark;
            match random.u8(..6) {
                0 => {
                    let (at, name) = (Some(Moment::Bookmark(past)), format!("branch-{day}-{step}"));
                    let branch = primary.branch(id.uuid_if_first(), at, &name, None);
                    let branch = LocalId::first(branch.await.unwrap().uuid);
                    let first = state(branch, look).await;
                    assert_eq!(first.bookmark.claimed().checksum, past.claimed().checksum);
                    databases.push((branch, vec![first]));
                    continue;
                }
                1 if *id != root => {
                    primary.delete(id.uuid_if_first(), None).await.unwrap();
                    *id = LocalId::first(primary.undelete(id.uuid_if_first()).await.unwrap().uuid);
                    undeleted += 1;
                }
                2 => _ = restore(&primary, *id, past).await,
                3 => {
                    let previous = restore(&primary, *id, past).await;
                    restore(&primary, *id, previous).await;
                }
                _ => _ = state(*id, insert).await,
            }
            states.push(state(*id, look).await);
        }
    }
    assert!(
        databases.len() > 2 && undeleted > 1,
        "{} databases, {undeleted} undeleted",
        databases.len()
    );
    for (id, states) in &databases {
        for state in states {
            restore(&primary, *id, state.bookmark).await;
        }
    }
    let too_old = Execute {
        freshness: Freshness::At(Moment::Bookmark(oldest)),
        ..request(root, look)
    };
    let refused = run(&primary, too_old).await.unwrap_err();
    assert!(refused.message.contains("not in its history"), "{refused}");
    primary.stop().await;
}
