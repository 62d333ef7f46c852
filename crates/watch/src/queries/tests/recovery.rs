//! A bookmark from before a recovery is older than the present, but its state may be lost.

use async_trait::async_trait;
use tidemark_engine::Listeners;
use tidemark_protocol::{DatabaseId, Execute, Executed, FailureKind};

use super::*;
use crate::{Copies, CopyInfo, OpenCopy};

struct Recovered {
    node: Arc<TestNode>,
    lost: Bookmark,
}

#[async_trait]
impl Copies for Recovered {
    fn listeners(&self) -> &Arc<Listeners> {
        self.node.listeners()
    }

    fn find(&self, database: DatabaseId) -> Option<CopyInfo> {
        self.node.find(database)
    }

    fn name_of(&self, database: DatabaseId) -> Option<String> {
        self.node.name_of(database)
    }

    async fn open(&self, database: DatabaseId) -> Option<OpenCopy> {
        self.node.open(database).await
    }

    async fn read(&self, request: Execute) -> Result<Executed, Failure> {
        if request.read == ReadContract::Bookmark(self.lost) {
            return Err(Failure::new(FailureKind::LostBookmark, "lost"));
        }
        self.node.read(request).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_bookmark_of_an_earlier_epoch_gets_no_answer_unless_its_state_was_kept() {
    let mut fixture = Fixture::new();
    let node = Arc::clone(&fixture.node);
    let [kept, lost] = [SET_FIRST, SET_LAST].map(|sql| {
        let mut position = node.write(sql).claimed();
        position.epoch.0 -= 1;
        node.find(node.id).unwrap().bookmark(position)
    });
    node.write(SET_LAST);
    fixture.queries = Arc::new(Queries::new(
        Arc::new(Recovered { node, lost }),
        fixture.threads.clone(),
        &Default::default(),
        fixture.queries.0.config,
        &mut Registry::default(),
        Box::new(|_| {}),
    ));
    let mut client = fixture.client(&[]);
    let after = |id, bookmark| Watch {
        after: Some(bookmark),
        ..watch(id, FIRST)
    };
    client.socket.watch(after(0, kept)).unwrap();
    assert_eq!(client.state().await.len(), 1);

    // The answer is cached now, so only the bookmark check keeps it from being sent.
    let failure = Failure::new(FailureKind::LostBookmark, "lost");
    client.socket.watch(after(1, lost)).unwrap();
    assert_eq!(client.refusal().await, (1, failure.clone()));
    let read = Read {
        read: ReadContract::Bookmark(lost),
        ..fixture.request(FIRST)
    };
    assert_eq!(fixture.read(read).await, Err(failure.clone()));
    client.socket.reach(lost).unwrap();
    assert_eq!(client.next().await, Update::Failed(failure));
}
