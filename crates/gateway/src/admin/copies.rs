//! Verifies a copy of a database, and reports on its replicas.

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use tidemark_protocol::{DatabaseId, FailureKind, Right};

use crate::gateway::Shared;
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::http::paths::{NamePath, check_database, variables};
use crate::metrics::Route;
use crate::route::forwarder::Effect;

/// The name under which the catalogue can be verified.
const CATALOGUE: &str = "catalogue";

/// Verifies this node's copy of a database. Only a node that holds none has the leader verify its own.
pub(crate) async fn verify(gateway: Shared, path: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let name = variables(path)?;
        let options = RequestOptions::read(&head.headers)?;
        let verify = || async {
            let database = match name.as_str() {
                CATALOGUE => DatabaseId::CATALOGUE,
                name => gateway.node.resolved(name)?,
            };
            let verification = options.within_deadline(gateway.node.verify(database));
            match verification.await {
                Ok(verification) => Ok(envelope::success(&verification, None)),
                // A replica has dropped the copy meanwhile.
                Err(_) if name != CATALOGUE && gateway.node.held(&name).is_none() => {
                    Err(gateway.node.missing(&name))
                }
                Err(failure) => Err(failure),
            }
        };
        if name == CATALOGUE {
            return verify().await;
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
        route.at_copy(&head, &Bytes::new(), &options, verify).await
    };
    gateway.answer(Route::Verify, &head, work).await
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
