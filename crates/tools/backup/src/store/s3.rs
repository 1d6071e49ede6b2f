//! A bucket of S3, and its calls GetObject, PutObject and DeleteObject.

mod http;
mod listing;
pub(crate) mod options;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::time::Duration;

use ::http::Method;
use keyward_terminal::Failure;
use tempfile::NamedTempFile;

use self::http::{Endpoint, Error, Request, Sink, Upload};
use self::options::S3Options;
use crate::store::{ARCHIVED, already_exists, file_failure};

/// The largest object that S3 takes in one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;
const PAGE_BYTES_MAX: u64 = 16 << 20;
const PREFIX_BYTES_MAX: usize = 512;

pub(crate) struct Bucket {
    endpoint: Endpoint,
    name: String,
    /// Empty, or ends with `/`.
    prefix: String,
    /// What the path of each request begins with: `/BUCKET`, or nothing if the host names the bucket.
    root: String,
    /// The headers that ask the store to encrypt an object.
    encryption: Vec<(&'static str, String)>,
    /// Whether objects are read as they were first written, also behind delete markers.
    reads_versions: bool,
    /// The first version of each object that a listing of versions has shown.
    first_version_ids: RefCell<BTreeMap<String, String>>,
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
        // Stores interpret such path segments differently.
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
        Ok(Self {
            endpoint: options.endpoint(name, timeout)?,
            name: name.to_owned(),
            prefix,
            root: if options.s3_virtual_hosted { String::new() } else { format!("/{name}") },
            encryption: options.encryption()?,
            reads_versions: options.s3_versions,
            first_version_ids: RefCell::default(),
        })
    }

    pub(crate) fn url(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.name, self.prefix)
    }

    pub(crate) fn serving_region(&self) -> Option<String> {
        self.endpoint.serving_region.borrow().clone()
    }

    fn request<'a>(&self, method: Method, name: &str) -> Request<'a> {
        Request::new(method, format!("{}/{}{name}", self.root, self.prefix))
    }

    fn failure(&self, action: &str, name: &str, error: &Error) -> Failure {
        let (url, endpoint) = (self.url(name), &self.endpoint.url);
        let failure = Failure::new(format!("cannot {action} {url} at {endpoint}: {error}"));
        let failure = failure.next(error.hint());
        if error.is_code(ARCHIVED) { failure.with_code(ARCHIVED) } else { failure }
    }

    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        match self.reads_versions {
            true => Err(Failure::usage("--s3-versions is only for commands that read a store")),
            false => Ok(()),
        }
    }

    async fn get(&self, name: &str, sink: Sink<'_>) -> Result<Vec<u8>, Error> {
        let range = match sink {
            Sink::Start(bytes) => vec![("range", format!("bytes=0-{}", bytes - 1))],
            Sink::Memory(_) | Sink::File(..) => Vec::new(),
        };
        let mut request = Request { headers: &range, ..self.request(Method::GET, name) };
        if self.reads_versions {
            request.query.extend(self.version_of(name).await?.map(|id| ("versionId".into(), id)));
        }
        self.endpoint.send(&request, sink).await
    }

    pub(crate) async fn has(&self, name: &str) -> Result<bool, Failure> {
        match self.endpoint.send(&self.request(Method::HEAD, name), Sink::Memory(0)).await {
            Err(error) if error.is_status(404) => Ok(false),
            found => found.map(|_| true).map_err(|error| self.failure("find", name, &error)),
        }
    }

    pub(crate) async fn read(&self, name: &str, limit: u64) -> Result<Option<Vec<u8>>, Failure> {
        match self.get(name, Sink::Memory(limit)).await {
            Err(error) if error.is_code("NoSuchKey") => Ok(None),
            read => read.map(Some).map_err(|error| self.failure("read", name, &error)),
        }
    }

    pub(crate) async fn read_start(&self, name: &str, bytes: u64) -> Result<Vec<u8>, Failure> {
        let read = self.get(name, Sink::Start(bytes)).await;
        read.map_err(|error| self.failure("read", name, &error))
    }

    pub(crate) async fn download(&self, name: &str, file: &File) -> Result<(), Failure> {
        let read = self.get(name, Sink::File(file, OBJECT_BYTES_MAX)).await;
        read.map(drop).map_err(|error| self.failure("read", name, &error))
    }

    pub(crate) async fn put(&self, name: &str, draft: &NamedTempFile) -> Result<(), Failure> {
        let upload = Upload::of(draft.as_file()).map_err(file_failure("read", draft.path()))?;
        if upload.bytes > OBJECT_BYTES_MAX {
            let why = format!("{} has {} bytes, more than 5 GiB", self.url(name), upload.bytes);
            return Err(Failure::new(why).next("back up to a directory, and copy that"));
        }
        let mut request = self.request(Method::PUT, name);
        (request.upload, request.if_new) = (Some(&upload), true);
        request.headers = &self.encryption;
        let mut sent = self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await;
        if request.if_new && sent.as_ref().is_err_and(Error::is_not_implemented) {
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
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        s3: S3Options,
    }

    #[test]
    fn the_bucket_is_in_the_path_or_in_the_host() {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, "[default]\naws_access_key_id=a\naws_secret_access_key=b\n").unwrap();
        let url = |options: &str| {
            let line =
                format!("x --s3-credentials {} --s3-endpoint {options}", file.path().display());
            let bucket =
                Bucket::new("safe/eu", &Line::parse_from(line.split(' ')).s3, Duration::ZERO)
                    .ok()?;
            Some(format!("{}{}", bucket.endpoint.url, bucket.request(Method::GET, "a").path))
        };
        assert_eq!(url("http://localhost:9").unwrap(), "http://localhost:9/safe/eu/a");
        assert_eq!(
            url("http://localhost:9 --s3-virtual-hosted").unwrap(),
            "http://safe.localhost:9/eu/a"
        );
        assert_eq!(url("http://127.0.0.1:9 --s3-virtual-hosted"), None);
    }
}
