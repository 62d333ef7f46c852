//! A parent replica and its child. Each has a scripted leader of its own, and both leaders begin with the same states.

use std::future::IntoFuture;
use std::time::Instant;

use tidemark_protocol::Health;
use tokio::net::TcpListener;

use crate::world::{DB, World, eventually, first_value, unconstrained};

pub const ROW: &str = "INSERT INTO t(v) VALUES ('x')";
pub const COUNT: &str = "SELECT count(*) FROM t";

pub struct Family {
    pub parent: World,
    pub child: World,
}

impl Family {
    /// The child follows its parent, and has proved that it is current.
    pub async fn new() -> Self {
        let family = Self::of(World::without_replica().await).await;
        family.proves(0).await;
        family
    }

    /// The child has a row that has not reached its parent yet.
    pub async fn with_child_ahead() -> Self {
        Self::of(stopped_with_a_row().await).await
    }

    async fn of(mut child: World) -> Self {
        let parent = World::new().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        child.parents = vec![format!("http://{}", listener.local_addr().unwrap())];
        tokio::spawn(axum::serve(listener, parent.node().routes()).into_future());
        child.start().await;
        eventually("fed by the parent", async || {
            child.node().parent().is_some()
        })
        .await;
        Self { parent, child }
    }

    /// Returns the number of rows at the child, if it claims to have all that was committed before `since`.
    pub async fn proved_rows(&self, since: Instant) -> Option<u64> {
        self.child.status(DB).await.filter(|(at, _)| at.seq.0 > 0)?;
        let passed = since.elapsed();
        let answer = self.child.answer(unconstrained(COUNT)).await;
        let is_proved = answer.delivered.staleness? <= passed;
        first_value(&answer).as_u64().filter(|_| is_proved)
    }

    /// Waits until the child claims to be current, and asserts that it then has `rows` rows.
    pub async fn proves(&self, rows: u64) {
        let since = Instant::now();
        eventually("a proof", async || {
            let proved = self.proved_rows(since).await;
            proved.inspect(|proved| assert_eq!(*proved, rows)).is_some()
        })
        .await;
    }

    /// Asserts that the child gets no newer proof of freshness while the leader answers several probes of the parent.
    pub async fn proves_nothing(&self) {
        let answered = || self.parent.source.state().seen.answered;
        let (since, before) = (Instant::now(), answered());
        eventually("probes are answered", async || {
            assert_eq!(self.proved_rows(since).await, None);
            answered() > before + 4
        })
        .await;
    }
}

pub async fn stopped_with_a_row() -> World {
    let mut world = World::new().await;
    world.write(ROW);
    world.caught_up(DB).await;
    world.stop().await;
    world
}
