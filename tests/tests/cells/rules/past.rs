//! The row of the states from before a token was made.

use serde_json::json;
use tidemark_host::SystemClock;
use tidemark_protocol::Right;
use tidemark_protocol::env::Clock as _;
use tidemark_tests::Claims;

use super::{Rule, is_refused, row, succeeds};

/// The ends of the routes that show the past without naming a bookmark of it.
const OF_THE_PAST: [&str; 5] = [
    "/history",
    "/search",
    "/revert",
    "/revert_preview",
    "/undelete",
];

#[tokio::test(flavor = "multi_thread")]
async fn past() {
    row(Rule::Past, async |subject| {
        subject.prepare().await;
        let claims = Claims {
            tidemark: Some(Right::ALL.map(|it| (it, vec!["*".to_owned()])).into()),
            ..Claims::default()
        };
        let members = [
            ("since", json!(SystemClock.unix_ms() + 1)),
            ("template", json!(subject.name)),
        ];
        let (url, column) = (subject.site.home().url(), &subject.column);
        let is_first_use = column.route == "PUT /tidemark/v1/databases/{database}";
        let members = &members[..=usize::from(is_first_use)];
        let token = subject.site.key.sign_with(&claims, members);
        let request = subject.send_as(&url, &token, &[]);
        if column.request.contains("{earlier}")
            || OF_THE_PAST.iter().any(|it| column.route.ends_with(it))
        {
            return is_refused(subject, &["before it was made"], request).await;
        }
        succeeds(&request.await)
    })
    .await;
}
