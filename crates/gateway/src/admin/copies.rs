//! Verifies a copy of a database, and reports on its replicas.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Right};
use tokio::time::sleep;

use crate::gateway::{Gateway, Shared};
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::http::paths::{NamePath, check_database, variables};
use crate::metrics::Route;
use crate::route::forwarder::Effect;

/// The name under which the catalogue can be verified.
const CATALOGUE: &str = "catalogue";
/// After a move a replica replaces its copy, and for a moment can read neither. That is no damage.
const NEW_COPY_WAIT: Duration = Duration::from_secs(2);
const NEW_COPY_PAUSE: Duration = Duration::from_millis(100);

/// Verifies this node's copy of a database. Only a node that holds none has the leader verify its own.
pub(crate) async fn verify(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let name = variables(path)?;
        let options = RequestOptions::read(&head.headers)?;
        if name == CATALOGUE {
            let verification = options.within_deadline(gateway.node.verify(DatabaseId::CATALOGUE));
            return Ok(envelope::success(&verification.await?, None));
        }
        check_database(&name)?;
        // `tidemark verify` also names folders: a local id, or the registry.
        if gateway.directory.has_cells()
            && let Ok(id) = name.parse()
            && gateway.node.rights(id).has(Right::Administer)
        {
            match options.within_deadline(gateway.node.verify(id)).await {
                Err(failure) if failure.kind == FailureKind::NoDatabase => {}
                Err(_) if gateway.node.is_replica() && gateway.node.names(id).is_some() => {}
                verification => return Ok(envelope::success(&verification?, None)),
            }
        }
        let route = gateway.route(Some(&name));
        let verify = || verify_here(&gateway, &name, &options);
        route.at_copy(&head, &Bytes::new(), &options, verify).await
    };
    gateway.answer(Route::Verify, &head, work).await
}

async fn verify_here(
    gateway: &Gateway,
    name: &str,
    options: &RequestOptions,
) -> Result<Response, Failure> {
    let node = &gateway.node;
    let may_move = node.is_replica() && gateway.directory.has_cells();
    let wait = Deadline::after(NEW_COPY_WAIT.min(options.remaining()? / 2));
    loop {
        match options
            .within_deadline(node.verify(node.resolved(name)?))
            .await
        {
            Ok(verification) => return Ok(envelope::success(&verification, None)),
            // A replica has dropped the copy meanwhile.
            Err(_) if node.held(name).is_none() => return Err(node.missing(name)),
            Err(failure)
                if may_move && failure.kind == FailureKind::Damaged && !wait.has_passed() =>
            {
                sleep(NEW_COPY_PAUSE).await
            }
            Err(failure) => return Err(failure),
        }
    }
}

/// Reports how far each replica has applied a database, as the leader sees it.
pub(crate) async fn replicas(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let name = variables(path)?;
        check_database(&name)?;
        let options = RequestOptions::read(&head.headers)?;
        let report = |_| async {
            let replicas = gateway.node.replicas(gateway.node.resolved(&name)?);
            Ok(envelope::success(
                &options.within_deadline(replicas).await?,
                None,
            ))
        };
        let (route, body) = (gateway.route(Some(&name)), Bytes::new());
        route
            .at_leader(&head, &body, Effect::Reads, &options, report)
            .await
    };
    gateway.answer(Route::Status, &head, work).await
}
