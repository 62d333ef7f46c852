//! CORS: only pages from an allowed origin may use the API.

use reqwest::Method;
use tidemark_gateway::Origin;

use crate::Server;

const PIPELINE: &str = "/db/shop/v2/pipeline";
const ALLOWED: &str = "access-control-allow-origin";

#[tokio::test]
async fn only_pages_of_allowed_origins_are_answered() {
    let origins = vec!["HTTPS://App.example:443/".parse().unwrap()];
    let server = Server::leading_with(|config| config.origins = origins).await;
    for (origin, is_allowed) in [
        ("https://app.example", true),
        ("http://app.example", false),
        ("https://app.example.org", false),
        ("null", false),
    ] {
        let asked = server
            .ask(Method::OPTIONS, PIPELINE)
            .header("origin", origin);
        let asked = asked
            .header("access-control-request-headers", "authorization")
            .await;
        assert_eq!(asked.header(ALLOWED), is_allowed.then_some(origin));
        assert_eq!(
            asked.header("access-control-allow-headers"),
            is_allowed.then_some("authorization")
        );
        let sent = server
            .post(PIPELINE, r#"{"requests":[]}"#)
            .header("origin", origin);
        let got = sent.header("sec-fetch-site", "cross-site").await;
        assert_eq!(got.status.as_u16(), if is_allowed { 200 } else { 403 });
        assert_eq!(got.header(ALLOWED), is_allowed.then_some(origin));
        // Headers are exposed, so that a page can read the bookmark.
        assert_eq!(
            got.header("access-control-expose-headers"),
            is_allowed.then_some("*")
        );
    }
}

#[test]
fn what_no_browser_would_send_is_no_origin() {
    for text in [
        "app.example",
        "https://*.example",
        "https://app.example/shop",
        "null",
        "",
    ] {
        let refusal = text.parse::<Origin>().unwrap_err();
        assert!(refusal.starts_with(&format!("'{text}' is no origin")));
    }
}
