//! Serves the user and account endpoints that D1's tools call first. Tidemark has no real accounts, so each node returns placeholder data.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tidemark_gateway::http::paths::NamePath;
use tidemark_gateway::http::{envelope, paths};
use tidemark_gateway::metrics::Route;
use tidemark_protocol::Failure;
use tidemark_protocol::d1::{ACCOUNT, Account, Membership, ResultInfo, TokenStatus, User};

use crate::api::{D1Gateway, Shared};

/// `page` is kept as text, so that a non-numeric value yields an empty page instead of an error.
#[derive(Deserialize)]
pub(crate) struct PageQuery {
    page: Option<String>,
}

type Page = Result<Query<PageQuery>, QueryRejection>;

pub(crate) async fn accounts(gateway: Shared, page: Page, request: Request) -> Response {
    answer(&gateway, request, async {
        Ok(single_page(&page, &Account::new(ACCOUNT)))
    })
    .await
}

pub(crate) async fn account(gateway: Shared, path: NamePath, request: Request) -> Response {
    answer(&gateway, request, async {
        let account = paths::account(path)?;
        Ok(envelope::success(&Account::new(account), None))
    })
    .await
}

pub(crate) async fn memberships(gateway: Shared, page: Page, request: Request) -> Response {
    answer(&gateway, request, async {
        Ok(single_page(&page, &Membership::default()))
    })
    .await
}

pub(crate) async fn user(gateway: Shared, request: Request) -> Response {
    answer(&gateway, request, async {
        Ok(envelope::success(&User::default(), None))
    })
    .await
}

pub(crate) async fn token(gateway: Shared, request: Request) -> Response {
    answer(&gateway, request, async {
        Ok(envelope::success(&TokenStatus::default(), None))
    })
    .await
}

async fn answer(
    gateway: &D1Gateway,
    request: Request,
    work: impl Future<Output = Result<Response, Failure>>,
) -> Response {
    let (head, _) = request.into_parts();
    let caller = &gateway.caller(Route::Account, &head);
    gateway.answer(caller, &head, work).await
}

/// Returns a list with one item on its first page. Clients continue until a page is empty.
fn single_page(page: &Page, item: &impl Serialize) -> Response {
    let page = match page {
        Ok(Query(PageQuery { page: Some(page) })) => page.parse().unwrap_or(u64::MAX),
        Ok(Query(PageQuery { page: None })) | Err(_) => 1,
    };
    let items = if page <= 1 { vec![item] } else { Vec::new() };
    let info = ResultInfo {
        page,
        per_page: 20,
        count: items.len() as u64,
        total_count: 1,
    };
    envelope::success(&items, Some(&info))
}
