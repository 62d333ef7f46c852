//! The notifications that listeners receive about a local copy of a database.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidemark_engine::{Batch, Database, Listener, ListenerGuard, Listeners, Position};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::support::{Node, id};

#[derive(Default)]
struct Recorder {
    database: Weak<Database>,
    batches: Mutex<Vec<Arc<Batch>>>,
    published: Mutex<Vec<Option<Position>>>,
}

impl Listener for Recorder {
    fn applying(&self, batch: &Arc<Batch>) {
        if let Some(database) = self.database.upgrade() {
            assert_eq!(
                database.position(),
                Some(batch.base()),
                "readers came first"
            );
        }
        self.batches.lock().push(Arc::clone(batch));
    }

    fn published(&self, position: Option<Position>) {
        self.published.lock().push(position);
    }
}

fn listen(node: &Node, listeners: &Arc<Listeners>) -> (Arc<Recorder>, ListenerGuard) {
    node.database.set_listeners(listeners);
    let heard = Arc::new(Recorder {
        database: Arc::downgrade(&node.database),
        ..Recorder::default()
    });
    (heard.clone(), listeners.listen(id(), heard))
}

#[test]
fn old_pages_over_the_new_state_give_the_old_state_on_leader_and_follower() {
    let (mut leader, mut follower) = (Node::new(), Node::new());
    let listening = [&leader, &follower].map(|node| listen(node, &Arc::default()));
    let steps = [
        ("CREATE TABLE t(v)", false),
        ("INSERT INTO t VALUES (randomblob(50000))", false),
        ("DELETE FROM t", false),
        ("VACUUM", false),
        ("INSERT INTO t VALUES (zeroblob(17000000))", false),
        ("UPDATE t SET v = randomblob(17000000)", true),
    ];
    for (sql, is_pinned) in steps {
        let before = leader.bytes();
        let transaction = leader.commit(sql);
        follower.owner.apply(&[transaction]).unwrap();
        for (node, (heard, _)) in [&leader, &follower].into_iter().zip(&listening) {
            let (batch, view) = (
                heard.batches.lock().pop().unwrap(),
                node.database.view().unwrap(),
            );
            assert_eq!(
                (batch.next(), batch.pins_snapshot()),
                (view.position(), is_pinned)
            );
            assert_eq!(batch.base_page_count() as usize * PAGE_SIZE, before.len());
            for (page, expected) in (1..).map(PageNo).zip(before.chunks(PAGE_SIZE)) {
                let mut image = [0; PAGE_SIZE];
                if !batch.old_page(page, &mut image).unwrap() {
                    view.page(page, &mut image).unwrap();
                }
                assert!(image == expected, "page {page} before {sql}");
            }
        }
    }
}

#[test]
fn a_listener_hears_nothing_uncommitted_and_outlives_the_files() {
    let (mut node, listeners) = (Node::new(), Arc::default());
    let (heard, listening) = listen(&node, &listeners);
    node.execute("CREATE TABLE never(v)");
    node.owner.discard().unwrap();
    assert!(heard.batches.lock().is_empty());

    let mut node = node.reopen();
    let unheard = node.commit("CREATE TABLE t(v)").header().next;
    node.database.set_listeners(&listeners);
    let next = node.commit("INSERT INTO t VALUES (1)").header().next;
    drop(listening);
    node.commit("INSERT INTO t VALUES (2)");

    assert_eq!(*heard.published.lock(), [Some(unheard), Some(next)]);
    assert_eq!(heard.batches.lock().len(), 1);
    assert!(listeners.is_empty());
}
