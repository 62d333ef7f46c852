//! At stake: a move that did not happen is never reported as a success.

use std::time::Duration;

use tidemark_client::{CellId, Error, FailureKind, MoveState, MoveTo};

use crate::mock_server::{MockServer, Reply};

const LIMIT: Duration = Duration::from_secs(60);

fn status(state: &str, copied_bytes: u64, reason: Option<&str>) -> Reply {
    let result = serde_json::json!({
        "state": state, "cell": 0, "region": "ENAM", "to_cell": 1, "to_region": "WEUR",
        "copied_bytes": copied_bytes, "total_bytes": 9, "reason": reason,
    });
    Reply::foreign(200, &format!(r#"{{"result":{result}}}"#))
}

#[tokio::test]
async fn move_names_a_region_or_a_cell_and_can_be_cancelled() {
    let server =
        MockServer::start(["queued", "copying", "refused"].map(|it| status(it, 0, None))).await;
    let client = server.client();
    let unsound = client.move_database("shop", "no region").await;
    assert!(matches!(unsound, Err(Error::Config { .. })), "{unsound:?}");
    client.move_database("shop", "weur").await.unwrap();
    client
        .move_database("shop", MoveTo::Cell(CellId(2)))
        .await
        .unwrap();
    assert_eq!(
        client.cancel_move("shop").await.unwrap().state,
        MoveState::Refused
    );

    let asked = server.requests();
    assert!(asked.iter().all(|it| it.uri.path().ends_with("/shop/move")));
    let asked = Vec::from_iter(asked.iter().map(|it| format!("{} {}", it.method, it.body)));
    assert_eq!(
        asked,
        [r#"POST {"to":"WEUR"}"#, r#"POST {"cell":2}"#, "DELETE "]
    );
}

#[tokio::test]
async fn waiting_reports_progress_and_outlasts_an_outage() {
    let outage = Reply::failure(503, "unavailable", 7903, "no leader").with("retry-after", "3600");
    let script = [
        status("queued", 0, None),
        outage,
        status("copying", 4, None),
        status("done", 9, None),
    ];
    let server = MockServer::start(script).await;
    let known = server.client().move_status("shop").await.unwrap();
    let mut seen = Vec::new();
    let ended = server
        .client()
        .wait_for_move("shop", known, LIMIT, |it| seen.push(it.copied_bytes))
        .await;
    assert_eq!((ended.unwrap().state, seen), (MoveState::Done, vec![0, 4]));
}

#[tokio::test]
async fn waiting_fails_at_a_refusal_and_at_its_limit() {
    let endless = (0..9).map(|_| status("copying", 0, None));
    let server = MockServer::start(
        [status("refused", 0, Some("it is too large"))]
            .into_iter()
            .chain(endless),
    )
    .await;
    let client = server.client();
    let known = client.move_status("shop").await.unwrap();
    let refused = client
        .wait_for_move("shop", known, LIMIT, |_| ())
        .await
        .unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("stays in ENAM: it is too large"),
        "{refused}"
    );
    let known = client.move_status("shop").await.unwrap();
    let late = client
        .wait_for_move("shop", known, Duration::from_millis(30), |_| ())
        .await;
    assert_eq!(late.unwrap_err().kind(), Some(FailureKind::Deadline));
}
