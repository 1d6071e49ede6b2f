//! The calls of S3: ListObjectsV2, GetObject, PutObject and DeleteObject, with the bucket in the path.

mod http;
pub(crate) mod options;

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use ::http::Method;
use keyward_console::Failure;
use keyward_model::Timestamp;
use keyward_sigv4::Query;
use serde::Deserialize;
use tempfile::NamedTempFile;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::http::{Endpoint, Error, Request, Sink, Upload};
use self::options::S3Options;
use crate::{Existing, Object, already_exists, file_failure};

/// The largest object that S3 takes in one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
const PAGE_BYTES_MAX: u64 = 16 << 20;
const PAGES_MAX: usize = 10_000;
const PREFIX_BYTES_MAX: usize = 512;

pub(crate) struct Bucket {
    endpoint: Endpoint,
    name: String,
    /// Empty, or ends with `/`.
    prefix: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default)]
    contents: Vec<Listed>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    key: String,
    size: u64,
    last_modified: String,
}

impl Page {
    fn parse(body: &[u8]) -> Result<Self, &'static str> {
        quick_xml::de::from_reader(body).map_err(|_| "the response is not a list of objects")
    }

    /// Returns the objects in a folder below `prefix`. Their names begin with the folder.
    fn objects(&self, prefix: &str, folder: &str) -> Result<Vec<Object>, &'static str> {
        let start = format!("{prefix}{folder}/");
        let object = |listed: &Listed| {
            let modified = OffsetDateTime::parse(&listed.last_modified, &Rfc3339)
                .map_err(|_| "the list has an invalid LastModified")?;
            Ok(Object {
                name: listed.key[prefix.len()..].to_owned(),
                bytes: listed.size,
                modified: Timestamp(modified.unix_timestamp() * 1000),
            })
        };
        self.contents.iter().filter(|listed| listed.key.starts_with(&start)).map(object).collect()
    }
}

impl Bucket {
    /// `path` is `BUCKET` or `BUCKET/PREFIX`.
    pub(crate) fn new(path: &str, options: &S3Options, timeout: Duration) -> Result<Self, Failure> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        if !(3..=63).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Failure::usage(
                "the bucket in s3://BUCKET/PREFIX must have 3 to 63 letters, digits, dots or hyphens",
            ));
        }
        let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        // Stores differ in what they make of these.
        let is_unsafe = |part: &&str| {
            matches!(*part, "." | "..") || part.contains(char::is_control) || part.trim() != *part
        };
        if prefix.len() > PREFIX_BYTES_MAX || parts.iter().any(is_unsafe) {
            return Err(Failure::usage(format!(
                "the prefix in s3://BUCKET/PREFIX must have at most {PREFIX_BYTES_MAX} bytes, and no \
                 part that is . or .., has control characters, or begins or ends with a space"
            )));
        }
        let prefix = parts.iter().flat_map(|part| [part, "/"]).collect();
        Ok(Self { endpoint: options.endpoint(timeout)?, name: name.to_owned(), prefix })
    }

    pub(crate) fn url(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.name, self.prefix)
    }

    fn request<'a>(&self, method: Method, name: &str) -> Request<'a> {
        Request::new(method, format!("/{}/{}{name}", self.name, self.prefix))
    }

    fn failure(&self, action: &str, name: &str, error: &Error) -> Failure {
        let (url, endpoint) = (self.url(name), &self.endpoint.url);
        Failure::new(format!("cannot {action} {url} at {endpoint}: {error}")).next(error.hint())
    }

    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<Object>, Failure> {
        let failed = |error: Error| self.failure("list", folder, &error);
        let invalid = |why: &str| failed(Error::Invalid(why.to_owned()));
        let prefix = format!("{}{folder}/", self.prefix);
        let mut query = Query::from([("list-type".into(), "2".into()), ("prefix".into(), prefix)]);
        let (mut objects, mut tokens) = (Vec::new(), BTreeSet::new());
        while tokens.len() < PAGES_MAX {
            let request = Request::new(Method::GET, format!("/{}", self.name));
            let request = Request { query: query.clone(), ..request };
            let body = self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await;
            let page = Page::parse(&body.map_err(failed)?).map_err(invalid)?;
            objects.extend(page.objects(&self.prefix, folder).map_err(invalid)?);
            if !page.is_truncated {
                return Ok(objects);
            }
            let token = page.next_continuation_token.filter(|token| tokens.insert(token.clone()));
            let token =
                token.ok_or_else(|| invalid("the list is cut off, and has no next page"))?;
            query.insert("continuation-token".into(), token);
        }
        Err(invalid(&format!("the list has more than {PAGES_MAX} pages")))
    }

    pub(crate) async fn read(&self, name: &str, limit: u64) -> Result<Option<Vec<u8>>, Failure> {
        match self.endpoint.send(&self.request(Method::GET, name), Sink::Memory(limit)).await {
            Err(error) if error.is_code("NoSuchKey") => Ok(None),
            read => read.map(Some).map_err(|error| self.failure("read", name, &error)),
        }
    }

    pub(crate) async fn download(&self, name: &str, file: &File) -> Result<(), Failure> {
        let (request, sink) = (self.request(Method::GET, name), Sink::File(file, OBJECT_BYTES_MAX));
        let read = self.endpoint.send(&request, sink).await;
        read.map(drop).map_err(|error| self.failure("read", name, &error))
    }

    pub(crate) async fn put(
        &self,
        name: &str,
        draft: &NamedTempFile,
        existing: Existing,
    ) -> Result<(), Failure> {
        let upload = Upload::of(draft.as_file()).map_err(file_failure("read", draft.path()))?;
        if upload.bytes > OBJECT_BYTES_MAX {
            let why = format!("{} has {} bytes, more than 5 GiB", self.url(name), upload.bytes);
            return Err(Failure::new(why).next("back up to a directory, and copy that"));
        }
        let mut request = self.request(Method::PUT, name);
        (request.upload, request.if_new) = (Some(&upload), existing == Existing::Keep);
        let mut sent = self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await;
        if request.if_new && sent.as_ref().is_err_and(|error| error.is_status(501)) {
            // The store has no conditional writes.
            request.if_new = false;
            sent = self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await;
        }
        match sent {
            Ok(_) => Ok(()),
            // The response to an earlier attempt may have been lost.
            Err(error) if error.is_status(412) => match self.has_content(name, &upload).await? {
                true => Ok(()),
                false => Err(already_exists(&self.url(name))),
            },
            Err(error) => Err(self.failure("write", name, &error)),
        }
    }

    async fn has_content(&self, name: &str, upload: &Upload) -> Result<bool, Failure> {
        let failed = || file_failure("use a file in", &std::env::temp_dir());
        let file = tempfile::tempfile().map_err(failed())?;
        self.download(name, &file).await?;
        Ok(Upload::of(&file).map_err(failed())?.sha256 == upload.sha256)
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Failure> {
        let request = self.request(Method::DELETE, name);
        match self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await {
            Err(error) if !error.is_code("NoSuchKey") => Err(self.failure("delete", name, &error)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_listings_of_object_stores() {
        let sample = "<?xml version=\"1.0\"?><ListBucketResult><IsTruncated>true</IsTruncated>\
            <Contents><Key>é/audit/a&amp;b</Key><Size>7</Size>\
            <LastModified>2026-01-02T03:04:05.000Z</LastModified></Contents>\
            <NextContinuationToken>t</NextContinuationToken></ListBucketResult>";
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(2000), &[sample], |bytes| {
            let listed = Page::parse(bytes).and_then(|page| page.objects("é/", "audit"));
            let Ok(objects) = listed else { return false };
            assert!(objects.iter().all(|object| object.name.starts_with("audit/")));
            !objects.is_empty()
        });
    }
}
