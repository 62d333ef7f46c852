//! Serves the file of an export at its download link.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::Response;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::http::paths::NamePath;
use tidemark_gateway::metrics::Route;
use tidemark_gateway::transfer::spool::SpoolFile;
use tidemark_host::BootInstant;
use tidemark_protocol::Failure;
use tidemark_router::forwarder::Outgoing;

use super::upload::{link_not_found, parsed, unknown_link};
use crate::api::Shared;
use crate::transfer_state::links::Download;

pub(crate) async fn download(gateway: Shared, secret: NamePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.link_caller(Route::Download);
    let work = async {
        let Some((secret, route)) = parsed(&gateway, caller, secret) else {
            return Ok(unknown_link());
        };
        let options = RequestOptions::read(&head.headers)?;
        let now = BootInstant::now();
        let download = gateway.transfers.state.lock().links.download(secret, now);
        if let Some(download) = download {
            return sent(download).await;
        }
        if route.remote_cell().is_some()
            && let Some(response) = route.forward_read(&head, &options).await?
        {
            return Ok(response);
        }
        let node = &*gateway.health;
        if options.forwarded || node.upstream().is_none() {
            return link_not_found(node);
        }
        let outgoing = Outgoing::read(Cow::Borrowed(&head), options.request);
        let forwarder = &gateway.forwarder;
        forwarder.forward_once(route, &outgoing, &options).await
    };
    gateway.answer(caller, &head, work).await
}

async fn sent(download: Download<Arc<SpoolFile>>) -> Result<Response, Failure> {
    let name = download.name;
    let mut response = download.file.sent().await?;
    let headers = response.headers_mut();
    let media_type = if name.ends_with(".sql") {
        "application/sql"
    } else {
        "application/octet-stream"
    };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    let encoded = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let title: String = download.title.bytes().map(encoded).collect();
    // Browsers use `filename*`, and curl uses `filename`.
    let disposition = format!("attachment; filename=\"{name}\"; filename*=UTF-8''{title}");
    let disposition = HeaderValue::try_from(disposition).expect("both names are printable ASCII");
    headers.insert(CONTENT_DISPOSITION, disposition);
    Ok(response)
}
