//! Spells the headers of responses as S3 does: HTTP's own with capitals, and `x-amz-` in lowercase.
//! Some clients look for `ETag` exactly, and boto3 returns the names of metadata as it gets them.

use std::convert::Infallible;

use http::Extensions;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;

const SAMPLE: &str = "GET / HTTP/1.1\r\n\
    Accept-Ranges: \r\nCache-Control: \r\nConnection: close\r\nContent-Disposition: \r\n\
    Content-Encoding: \r\nContent-Language: \r\nContent-Length: 0\r\nContent-Range: \r\n\
    Content-Type: \r\nDate: \r\nETag: \r\nExpires: \r\nLast-Modified: \r\nLocation: \r\n\
    Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n";

/// Returns the extensions that give a response these spellings. hyper offers them only to proxies,
/// as those of a message that it has read. So it reads a sample here, in memory.
pub async fn extensions() -> Extensions {
    let (mut client, server) = tokio::io::duplex(4096);
    client.write_all(SAMPLE.as_bytes()).await.expect("room for the sample");
    let found = Mutex::new(Extensions::new());
    let keep = hyper::service::service_fn(|request: http::Request<Incoming>| {
        *found.lock() = request.into_parts().0.extensions;
        std::future::ready(Ok::<_, Infallible>(http::Response::new(String::new())))
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    let served = builder.preserve_header_case(true).serve_connection(TokioIo::new(server), keep);
    served.await.expect("a valid sample");
    found.into_inner()
}
