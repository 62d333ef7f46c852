//! Data directories of the first release open, and answer what that release did.
//!
//! Each is of a primary alone: one that was killed right after its last writes, and one that stopped in order.
//! `tests/released/README.md` says what is in them.

use tidemark_tests::Node;

use super::examiner::Examiner;
use super::{FIRST, tidemark, unpacked};
use crate::node_program;

#[tokio::test(flavor = "multi_thread")]
async fn data_of_the_first_release_answers_as_it_did() {
    for end in ["killed", "clean"] {
        let (directory, expected) = unpacked(FIRST, end);
        tidemark(directory.path(), &["verify", "--full", "--data", "data"]);

        let words = vec!["primary".to_owned()];
        let mut node = Node::new(end, node_program().as_ref(), directory.path(), words);
        node.start();
        node.ready().await;
        let examiner = Examiner::of(&node);
        examiner.present(&expected).await;
        examiner.repeat(&expected["repeat"]).await;
        let (written, _) = examiner.write().await;
        // What this build has written, it reads again.
        node.kill_and_restart().await;
        Examiner::of(&node).query(&written, &[]).await;
        node.stop().await;
    }
}
