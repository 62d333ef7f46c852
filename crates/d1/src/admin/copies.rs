//! Verifies a copy of a database, and reports on its replicas.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::check_database;
use tidemark_host::Deadline;
use tidemark_protocol::node::{DatabaseReplicas, Integrity, Verification};
use tidemark_protocol::{DatabaseId, Failure, FailureKind, Operation, Right};
use tidemark_router::Access;
use tidemark_router::forwarder::Effect;
use tokio::time::sleep;

use crate::api::D1Gateway;
use crate::call::{Call, Reply};

/// The name under which the catalogue can be verified.
const CATALOGUE: &str = "catalogue";
/// How long to retry while a replica replaces its copy of a moved database, which briefly looks like corruption.
const NEW_COPY_TIMEOUT: Duration = Duration::from_secs(2);
const NEW_COPY_PAUSE: Duration = Duration::from_millis(100);

/// What a node examines in its copy of a database.
#[derive(Clone, Copy)]
enum Check {
    Checksum,
    Integrity,
}

/// Recomputes the checksum of this node's copy of a database.
pub(crate) async fn verify(call: Call<'_>, _: Body) -> Reply {
    serve(call, Check::Checksum).await
}

/// Runs SQLite's integrity check on this node's copy of a database.
pub(crate) async fn check_integrity(call: Call<'_>, _: Body) -> Reply {
    serve(call, Check::Integrity).await
}

/// Checks this node's copy of a database. A node without a copy forwards the request to the leader.
async fn serve(call: Call<'_>, check: Check) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let name = call.name()?;
    let options = RequestOptions::read(&head.headers)?;
    if name == CATALOGUE {
        return verify_copy(check, caller, DatabaseId::CATALOGUE, &options).await;
    }
    check_database(name)?;
    // `tidemark verify` may also pass the name of a data folder: a database's local id, or the registry's id.
    if gateway.directory.has_cells()
        && let Ok(id) = name.parse()
        && caller.rights(id).has(Right::Administer)
    {
        match verify_copy(check, caller, id, &options).await {
            Err(failure) if failure.kind == FailureKind::NoDatabase => {}
            Err(_) if gateway.health.is_replica() && gateway.names.name(id).is_some() => {}
            answer => return answer,
        }
    }
    let route = gateway.route(caller, Some(name));
    let verify = |options| verify_here(check, gateway, caller, name, options);
    route.at_copy(head, &Bytes::new(), &options, verify).await
}

async fn verify_here(
    check: Check,
    gateway: &D1Gateway,
    caller: &Caller<'_>,
    name: &str,
    options: RequestOptions,
) -> Result<Response, Failure> {
    let may_move = gateway.health.is_replica() && gateway.directory.has_cells();
    let wait = Deadline::after(NEW_COPY_TIMEOUT.min(options.remaining()? / 2));
    loop {
        match verify_copy(check, caller, caller.require_id(name, &options)?, &options).await {
            Ok(answer) => return Ok(answer),
            // A replica has dropped the copy meanwhile.
            Err(_) if gateway.names.resolve(name).is_none() => {
                return Err(caller.missing(name, &options));
            }
            Err(failure)
                if may_move && failure.kind == FailureKind::Damaged && !wait.has_passed() =>
            {
                sleep(NEW_COPY_PAUSE).await
            }
            Err(failure) => return Err(failure),
        }
    }
}

async fn verify_copy(
    check: Check,
    caller: &Caller<'_>,
    database: DatabaseId,
    options: &RequestOptions,
) -> Result<Response, Failure> {
    Ok(match check {
        Check::Checksum => {
            let found = caller.ask::<Verification>(Operation::Verify(database), options);
            envelope::success(&options.within_deadline(found).await?, None)
        }
        Check::Integrity => {
            let found = caller.ask::<Integrity>(Operation::CheckIntegrity(database), options);
            envelope::success(&options.within_deadline(found).await?, None)
        }
    })
}

/// Reports how far each replica has applied a database, as the leader sees it.
pub(crate) async fn replicas(call: Call<'_>, _: Body) -> Reply {
    let (caller, head) = (call.caller, call.head);
    let name = call.database()?;
    let options = RequestOptions::read(&head.headers)?;
    let report = |options| async move {
        let replicas = Operation::Replicas(caller.require_id(name, &options)?);
        let replicas = caller.ask::<DatabaseReplicas>(replicas, &options);
        Ok(envelope::success(
            &options.within_deadline(replicas).await?,
            None,
        ))
    };
    let (route, body) = (call.gateway.route(caller, Some(name)), Bytes::new());
    route
        .at_leader(head, &body, Effect::Reads, &options, report)
        .await
}
