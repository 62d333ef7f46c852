//! Serves the user and account endpoints that D1's tools call first. Tidemark has no real accounts, so each node returns placeholder data.

use axum::body::Body;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tidemark_gateway::http::{envelope, paths};
use tidemark_protocol::Right;
use tidemark_protocol::d1::{ACCOUNT, Account, Membership, ResultInfo, TokenStatus, User};

use crate::call::{Call, Reply};

/// `page` is kept as text, so that a non-numeric value yields an empty page instead of an error.
#[derive(Deserialize)]
struct PageQuery {
    page: Option<String>,
}

/// The database on which a token's rights are asked for. It need not exist.
#[derive(Deserialize)]
struct RightsQuery {
    rights_on: String,
    uuid: Option<String>,
}

pub(crate) async fn accounts(call: Call<'_>, _: Body) -> Reply {
    Ok(single_page(call, &Account::new(ACCOUNT)))
}

pub(crate) async fn account(call: Call<'_>, _: Body) -> Reply {
    paths::check_account(call.name()?)?;
    Ok(envelope::success(&Account::new(call.name()?), None))
}

pub(crate) async fn memberships(call: Call<'_>, _: Body) -> Reply {
    Ok(single_page(call, &Membership::default()))
}

pub(crate) async fn user(_: Call<'_>, _: Body) -> Reply {
    Ok(envelope::success(&User::default(), None))
}

pub(crate) async fn token(call: Call<'_>, _: Body) -> Reply {
    let mut status = serde_json::json!(TokenStatus::default());
    if let Ok(RightsQuery { rights_on, uuid }) = call.parameters() {
        let names = Vec::from_iter([&*rights_on].into_iter().chain(uuid.as_deref()));
        for (key, names) in [("rights", &names[..]), ("rights_anywhere", &[])] {
            let granted = call.caller.granted(names);
            let rights = Right::ALL.into_iter().filter(|it| granted.has(*it));
            status[key] = rights.map(Right::name).collect();
        }
    }
    Ok(envelope::success(&status, None))
}

/// Returns a list with one item on its first page. Clients continue until a page is empty.
fn single_page(call: Call<'_>, item: &impl Serialize) -> Response {
    let page = call.parameters().ok().and_then(|it: PageQuery| it.page);
    let page = page.map_or(1, |page| page.parse().unwrap_or(u64::MAX));
    let items = if page <= 1 { vec![item] } else { Vec::new() };
    let info = ResultInfo {
        page,
        per_page: 20,
        count: items.len() as u64,
        total_count: 1,
    };
    envelope::success(&items, Some(&info))
}
