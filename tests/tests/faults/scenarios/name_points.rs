//! A leader crashes at each commit by which a cell joins or a database gets its name.

#![allow(clippy::unwrap_used)]

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::headers::REQUEST_ID;
use tidemark_tests::{Api, Cells, Node, Point, wait};

use super::PATIENCE;
use crate::node_program;

/// Fail points while a cell joins. The last is on that cell, the others on the home cell.
pub(super) const JOINING: &[&str] = &[
    "cells::before_begin",
    "cells::after_begin",
    "cells::before_admit",
    "cells::after_admit",
    "cells::after_join",
];
/// Fail points on the home cell while another cell creates a database.
pub(super) const GRANTING: &[&str] = &[
    "cells::before_grant",
    "cells::after_grant",
    "cells::before_notices",
    "cells::after_notices",
];
/// Fail points on a cell that creates a database.
pub(super) const CLAIMING: &[&str] = &[
    "cells::before_claim",
    "cells::after_claim",
    "cells::before_tell",
    "cells::after_tell",
];

async fn crash_at(node: &mut Node, name: &'static str) {
    node.set_point(&Point::Crash { name, nth: 1 }).await;
}

/// Sends the request for the database of this number, which goes to the cell of the node that is asked.
/// Returns its UUID, or `None` if a client would try again.
async fn create(api: &Api, number: usize) -> Option<Value> {
    let (path, request) = (
        Api::path(""),
        format!("00000000-0000-4000-8000-{number:012}"),
    );
    let headers = [("content-type", "application/json"), (REQUEST_ID, &request)];
    let body = json!({ "name": format!("d{number}") });
    let reply = api
        .send(Method::POST, &path, &headers, body.to_string())
        .await
        .ok()?;
    assert!([200, 424, 503].contains(&reply.status), "{}", reply.text);
    (reply.status == 200).then(|| reply.json["result"]["uuid"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_joins_once_and_a_database_is_created_once_wherever_a_leader_dies() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let mut created = vec![json!(cells.api(0).await.create("d0").await)];
    cells.plan_cell("WEUR", 1, &[]);
    let (last, of_home) = JOINING.split_last().unwrap();
    for name in of_home {
        crash_at(&mut cells.voters[0][0], name).await;
        cells.voters[1][0].start();
        cells.voters[0][0].dies_at(name, PATIENCE).await;
        cells.kill_cell(1);
        cells.start_cell(0).await;
    }
    cells.voters[0][0].freeze();
    cells.voters[1][0].start();
    crash_at(&mut cells.voters[1][0], last).await;
    cells.voters[0][0].thaw();
    cells.voters[1][0].dies_at(last, PATIENCE).await;
    cells.start_cell(1).await;

    let apis = [cells.api(0).await, cells.api(1).await];
    for (cell, points) in [GRANTING, CLAIMING].into_iter().enumerate() {
        for name in points {
            let number = created.len();
            crash_at(&mut cells.voters[cell][0], name).await;
            let (first, ()) = tokio::join!(create(&apis[1], number), async {
                cells.voters[cell][0].dies_at(name, PATIENCE).await;
                cells.start_cell(cell).await;
            });
            let retry = async |at: usize| {
                wait::soon("the retry succeeds", async || {
                    create(&apis[at], number).await
                })
                .await
            };
            let uuid = retry(0).await;
            assert_eq!(retry(1).await, uuid, "{name}");
            assert!(first.is_none_or(|first| first == uuid), "{name}");
            apis[0].query(uuid.as_str().unwrap(), "SELECT 1").ok().await;
            created.push(uuid);
        }
    }
    let list = apis[0].get(&Api::path("")).await.unwrap().json;
    let listed = list["result"].as_array().unwrap().iter();
    assert_eq!(Vec::from_iter(listed.map(|it| it["uuid"].clone())), created);
}
