//! The link over which the voters of a test send images. It counts their bytes, and breaks or stalls on demand.

use std::collections::HashMap;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use tidemark_protocol::DatabaseId;
use tokio::sync::watch;

use crate::voters::eventually;

#[derive(Clone, Default)]
pub(crate) struct ImageLink(watch::Sender<HashMap<DatabaseId, Images>>);

/// The injected faults and byte counts for the images of one database.
#[derive(Clone, Default)]
pub(crate) struct Images {
    /// Each answer ends once it has this many bytes.
    pub(crate) break_after: Option<usize>,
    /// `(index, bytes)`: the response with this index, from 0, stalls after this many bytes.
    pub(crate) stall: Option<(usize, usize)>,
    /// Simulates a sender of an earlier release, by removing the newer request headers.
    pub(crate) is_released: bool,
    /// The bytes of each answer so far.
    pub(crate) sent: Vec<usize>,
}

impl Images {
    fn stalls(&self, answer: usize) -> bool {
        self.stall
            .is_some_and(|(number, bytes)| number == answer && self.sent[answer] >= bytes)
    }
}

impl ImageLink {
    pub(crate) fn around(self, routes: Router) -> Router {
        routes.layer(from_fn_with_state(self, carry))
    }

    pub(crate) fn set(&self, database: DatabaseId, change: impl FnOnce(&mut Images)) {
        self.0
            .send_modify(|all| change(all.entry(database).or_default()));
    }

    pub(crate) fn get(&self, database: DatabaseId) -> Images {
        self.0.borrow().get(&database).cloned().unwrap_or_default()
    }

    pub(crate) async fn stalled(&self, database: DatabaseId) {
        eventually("the image stalls", async || {
            let images = self.get(database);
            (0..images.sent.len()).find(|answer| images.stalls(*answer))
        })
        .await;
    }
}

async fn carry(State(link): State<ImageLink>, mut request: Request, next: Next) -> Response {
    let path = request.uri().path().strip_suffix("/image");
    let Some(database) = path.and_then(|path| path.rsplit('/').next()?.parse().ok()) else {
        return next.run(request).await;
    };
    if link.get(database).is_released {
        request.headers_mut().remove("tidemark-resumes");
        request.headers_mut().remove("tidemark-requests-after");
    }
    let response = next.run(request).await;
    if !response.status().is_success() {
        return response;
    }
    let mut answer = 0;
    link.set(database, |images| {
        answer = images.sent.len();
        images.sent.push(0);
    });
    response.map(|body| {
        let state = (link, body.into_data_stream());
        Body::from_stream(stream::unfold(state, move |(link, mut body)| async move {
            let mut changes = link.0.subscribe();
            drop(changes.wait_for(|all| !all[&database].stalls(answer)).await);
            let images = link.get(database);
            if images
                .break_after
                .is_some_and(|bytes| images.sent[answer] >= bytes)
            {
                return None;
            }
            let chunk = body.next().await?;
            let bytes = chunk.as_ref().map_or(0, |chunk| chunk.len());
            link.set(database, |images| images.sent[answer] += bytes);
            Some((chunk, (link, body)))
        }))
    })
}
