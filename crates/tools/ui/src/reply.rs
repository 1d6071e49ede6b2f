//! What a page returns.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use maud::Html;

use crate::guard;
use crate::html::{Link, Page, Tone, notice, verbatim};
use crate::problem::Problem;

pub(crate) type Outcome = Result<Reply, Problem>;

pub(crate) enum Reply {
    Page(Box<Page>),
    Redirect { to: Link, done: Option<Html> },
    File { disposition: &'static str, content: String },
}

impl Reply {
    /// Goes to another page after a change. That page says what was done.
    pub fn done(to: Link, what: impl Into<String>) -> Self {
        Self::with_notice(to, notice(Tone::Good, verbatim(&what.into())))
    }

    /// Like [`Self::done`], for a change that has succeeded only in part.
    pub fn with_notice(to: Link, notice: Html) -> Self {
        Self::Redirect { to, done: Some(notice) }
    }

    pub fn go(to: Link) -> Self {
        Self::Redirect { to, done: None }
    }
}

impl From<Page> for Reply {
    fn from(page: Page) -> Self {
        Self::Page(Box::new(page))
    }
}

pub(crate) fn with_type(kind: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub(crate) fn html(status: StatusCode, document: Html) -> Response<Bytes> {
    let mut response = with_type("text/html; charset=utf-8", document.into_string().into());
    *response.status_mut() = status;
    response
}

pub(crate) fn redirect(to: &str) -> Response<Bytes> {
    let location = to.parse().ok().filter(|_| guard::is_own_path(to));
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response
        .headers_mut()
        .insert(header::LOCATION, location.unwrap_or(HeaderValue::from_static("/")));
    response
}

pub(crate) fn file(disposition: &'static str, content: String) -> Response<Bytes> {
    let mut response = with_type("application/octet-stream", content.into());
    response
        .headers_mut()
        .insert(header::CONTENT_DISPOSITION, HeaderValue::from_static(disposition));
    response
}
