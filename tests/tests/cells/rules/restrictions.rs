//! The row of suspensions and rotations at a node that accepts no signed tokens.

use serde_json::{Value, json};
use tidemark_tests::Cells;

use crate::node_program;
use crate::project::Project;
use crate::service::ask;

const PLATFORM: &str = "/v1/organizations/any/databases";

#[tokio::test(flavor = "multi_thread")]
async fn a_suspension_or_a_rotation_that_could_stop_no_client_is_refused() {
    const TOKEN: &str = "the-token-of-every-client";
    for flags in [&[][..], &["--token", TOKEN]] {
        let cells = Cells::with_flags(node_program(), &[("ENAM", 1)], flags).await;
        let node = &cells.voters[0][0];
        let send =
            async |line: &str, body| ask(node, TOKEN, &line.replace('@', PLATFORM), body).await;
        send("POST ~", json!({ "name": "t-1" })).await;
        for (line, body, is_refused) in [
            ("PATCH ~/t-1", json!({ "access": "none" }), true),
            ("PATCH ~/t-1", json!({ "access": "read" }), true),
            (
                "PATCH @/t-1/configuration",
                json!({ "block_reads": true }),
                true,
            ),
            (
                "PATCH @/t-1/configuration",
                json!({ "block_writes": true }),
                true,
            ),
            ("POST @/t-1/auth/rotate", Value::Null, true),
            (
                "PATCH @/t-1/configuration",
                json!({ "block_reads": false }),
                false,
            ),
            ("PATCH ~/t-1", json!({ "access": "full" }), false),
        ] {
            let reply = send(line, body).await;
            let found = (reply.status, reply.text.contains("would stop no client"));
            let expected = (if is_refused { 400 } else { 200 }, is_refused);
            assert_eq!(found, expected, "{line}: {}", reply.text);
        }
        let project = Project::new(node);
        let refused = project
            .fails("db edit t-1 --access none --token", &[TOKEN])
            .await;
        assert!(refused.err.contains("--token-key-file"), "{refused:?}");
    }
}
