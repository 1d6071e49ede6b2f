//! Conditional requests (RFC 9110, section 13).

use keyward_sigv4::parse_http_date;
use s3s::{S3Error, S3Result, s3_error};

use crate::error::no_such_key;
use crate::request::Request;
use crate::store::Object;

pub fn failed() -> S3Error {
    s3_error!(PreconditionFailed, "At least one of the preconditions you specified did not hold.")
}

pub fn matches(etags: &str, object: &Object) -> bool {
    etags == "*" || etags.split(',').any(|etag| etag.trim().trim_matches('"') == object.etag)
}

/// Checks the conditions whose headers begin with `prefix`. Returns `false` for "not modified".
pub fn is_modified(request: &Request, prefix: &str, object: &Object) -> S3Result<bool> {
    let header = |name| request.header(&format!("{prefix}{name}"));
    let date = |name| match header(name).map(parse_http_date) {
        // A read ignores an invalid date, as the RFC demands. A copy would write without its guard.
        Some(None) if !prefix.is_empty() => {
            Err(s3_error!(InvalidArgument, "{prefix}{name} must be an HTTP date."))
        }
        date => Ok(date.flatten()),
    };
    let holds = match header("if-match") {
        Some(etags) => matches(etags, object),
        None => date("if-unmodified-since")?.is_none_or(|date| object.modified <= date),
    };
    if !holds {
        return Err(failed());
    }
    Ok(match header("if-none-match") {
        Some(etags) => !matches(&etags.replace("W/", ""), object),
        None => date("if-modified-since")?.is_none_or(|date| object.modified > date),
    })
}

/// Returns the check of a write or a deletion. The store runs it in the same transaction.
pub fn for_change(request: &Request) -> impl Fn(Option<&Object>) -> S3Result {
    |current| match current {
        None if request.header("if-match").is_some() => Err(no_such_key()),
        Some(object) if !is_modified(request, "", object)? => Err(failed()),
        _ => Ok(()),
    }
}
