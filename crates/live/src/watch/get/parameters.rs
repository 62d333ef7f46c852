//! Parses a GET query from its URL and its headers.
//!
//! An unknown parameter is refused: a misspelt `after` would silently return stale data.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

use axum::http::Uri;
use axum::http::request::Parts;
use tidemark_gateway::Limits;
use tidemark_gateway::http::crc;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::d1::{invalid_property, parse_params};
use tidemark_protocol::live::ETag;
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{
    Bookmark, Failure, FailureKind, Freshness, ReadContract, Statement, headers,
};

/// The limit on the path and query string, chosen so that proxies and CDNs accept them.
const URL_BYTES_MAX: usize = 8000;

/// A request with any of these headers gets a response that shared caches must not store.
const PRIVATE_HEADERS: [&str; 5] = [
    "authorization",
    headers::BOOKMARK,
    headers::READ,
    headers::ON_MISS,
    headers::VALUES,
];

type Text<'u> = Option<Cow<'u, str>>;

/// The decoded parameters of a URL.
#[derive(Default)]
pub(super) struct Parameters<'u> {
    pub(super) token: Text<'u>,
    sql: Text<'u>,
    params: Text<'u>,
    values: Text<'u>,
    after: Text<'u>,
    at: Text<'u>,
    unless: Text<'u>,
    /// A parameter is unknown, or is there twice. The token is checked before this is reported.
    first_error: Option<Failure>,
}

/// A parsed GET query.
pub(super) struct Query {
    pub(super) statement: Statement,
    pub(super) options: RequestOptions,
    pub(super) unless: Option<ETag>,
    /// The token is in the URL, and no header affects the response.
    pub(super) is_all_in_url: bool,
    /// The request names no bookmark and no freshness, so the database's setting `reads` decides.
    pub(super) is_plain_read: bool,
}

impl<'u> Parameters<'u> {
    pub(super) fn of(uri: &'u Uri) -> Self {
        let mut all = Self::default();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            let place = match &*name {
                "token" => &mut all.token,
                "sql" => &mut all.sql,
                "params" => &mut all.params,
                "values" => &mut all.values,
                "after" => &mut all.after,
                "at" => &mut all.at,
                "unless" => &mut all.unless,
                _ => {
                    let reason = "is none of sql, params, values, after, at, unless and token";
                    all.first_error
                        .get_or_insert_with(|| invalid_property(&name, reason));
                    continue;
                }
            };
            if place.replace(value).is_some() {
                all.first_error
                    .get_or_insert_with(|| invalid_property(&name, "is given twice"));
            }
        }
        all
    }

    pub(super) fn parse(mut self, head: &Parts, limits: &Limits) -> Result<Query, Failure> {
        let bytes = crc::target(&head.uri).len();
        if bytes > URL_BYTES_MAX {
            let text = format!(
                "the URL has {bytes} bytes, and the limit is {URL_BYTES_MAX}: use POST, or a view"
            );
            return Err(Failure::too_large(text));
        }
        self.first_error.take().map_or(Ok(()), Err)?;
        let mut options = self.options(head, limits)?;
        let after = parse_param("after", &self.after);
        let after = after.map_err(|it| Failure::new(FailureKind::BadBookmark, it.message))?;
        let is_plain_read = options.read == ReadContract::Primary
            && options.freshness == Freshness::Any
            && after.is_none();
        options.read = contract(options.read, after)?;
        let unless = parse_param("unless", &self.unless)?;
        if unless.is_some() && matches!(options.freshness, Freshness::At(_)) {
            return Err(invalid_property(
                "unless",
                "Not allowed with at: a past state does not change",
            ));
        }
        let sql = self
            .sql
            .ok_or_else(|| invalid_property("sql", "Required"))?
            .into_owned();
        let params = match self.params {
            Some(params) => parse_params(params.as_bytes(), options.form, &limits.query)?,
            None => Vec::new(),
        };
        Ok(Query {
            statement: Statement { sql, params },
            options,
            unless,
            is_plain_read,
            is_all_in_url: self.token.is_some() && !has_private_header(head),
        })
    }

    /// Merges the options in the headers with those in the URL.
    fn options(&self, head: &Parts, limits: &Limits) -> Result<RequestOptions, Failure> {
        let mut options = RequestOptions::read_within(limits.statements_deadline, &head.headers)?;
        options.request = None;
        options.form = match self.values.as_deref() {
            None => options.form,
            Some("d1") => ValueForm::D1,
            Some("exact") => ValueForm::Exact,
            Some(_) => return Err(invalid_property("values", "is neither 'exact' nor 'd1'")),
        };
        if let Some(at) = parse_param("at", &self.at)? {
            if options.freshness != Freshness::Any {
                return Err(invalid_property(
                    "at",
                    "Not allowed with the header tidemark-read",
                ));
            }
            options.freshness = Freshness::At(at);
        }
        Ok(options)
    }
}

/// Whether a header of the request may affect its answer.
pub(crate) fn has_private_header(head: &Parts) -> bool {
    let mut names = head.headers.keys();
    names.any(|name| PRIVATE_HEADERS.contains(&name.as_str()))
}

/// Returns the read consistency of a GET, from the session in its headers and `after=` in its URL.
pub(crate) fn contract(
    session: ReadContract,
    after: Option<Bookmark>,
) -> Result<ReadContract, Failure> {
    Ok(match (session, after.map(ReadContract::Bookmark)) {
        // Under `session` reads, the receiving node answers a GET without a session.
        (ReadContract::Primary, None) => ReadContract::FirstUnconstrained,
        (session, None) => session,
        (ReadContract::Primary | ReadContract::FirstUnconstrained, Some(after)) => after,
        (session, Some(after)) if session == after => after,
        (ReadContract::FirstPrimary | ReadContract::Bookmark(_), Some(_)) => {
            return Err(invalid_property(
                "after",
                "differs from the session in the headers",
            ));
        }
    })
}

fn parse_param<T: FromStr<Err: Display>>(
    name: &str,
    text: &Text<'_>,
) -> Result<Option<T>, Failure> {
    let parsed = text.as_deref().map(str::parse).transpose();
    parsed.map_err(|error| invalid_property(name, error))
}
