//! The text that a signature covers.

use std::collections::BTreeMap;

use hex_simd::{AsOut, AsciiCase};
use http::header::HOST;
use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::digest;

use crate::ALGORITHM;
use crate::text::split;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_PATH: &AsciiSet = &RESERVED.remove(b'/');

/// The decoded parameters of a query or a form.
pub type Query = BTreeMap<String, String>;

/// Decodes a query. Returns `None` if it is not UTF-8 or repeats a name.
pub fn parse_query(text: &str) -> Option<Query> {
    let decode = |text: &str| {
        Some(percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned())
    };
    let mut query = Query::new();
    for pair in text.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if query.insert(decode(name)?, decode(value)?).is_some() {
            return None;
        }
    }
    Some(query)
}

/// Encodes and sorts a query, without the signature of a presigned URL.
pub fn canonical_query(query: &Query) -> String {
    let encode = |text| utf8_percent_encode(text, RESERVED).to_string();
    let signed = query.iter().filter(|(name, _)| *name != "X-Amz-Signature");
    let sorted: Query = signed.map(|(name, value)| (encode(name), encode(value))).collect();
    sorted.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// Encodes a path by S3's rules: once, and without removing dots or repeated slashes.
pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, RESERVED_IN_PATH).to_string()
}

/// Returns the canonical request. `path` and `query` must be in their canonical forms.
pub fn canonical_request(
    head: &Parts,
    path: &str,
    query: &str,
    signed_headers: &str,
    payload_hash: &[u8],
) -> Vec<u8> {
    let mut request = Vec::with_capacity(1024);
    for line in [head.method.as_str(), path, query] {
        request.extend_from_slice(line.as_bytes());
        request.push(b'\n');
    }
    for name in split(signed_headers, b';') {
        request.extend_from_slice(name.as_bytes());
        request.push(b':');
        add_values(head, &mut request, name);
        request.push(b'\n');
    }
    request.push(b'\n');
    request.extend_from_slice(signed_headers.as_bytes());
    request.push(b'\n');
    request.extend_from_slice(payload_hash);
    request
}

/// Returns the text that the signing key signs.
pub fn string_to_sign(date: &str, scope: &str, canonical_request: &[u8]) -> Vec<u8> {
    let hash = sha256_digits(canonical_request);
    [ALGORITHM.as_bytes(), date.as_bytes(), scope.as_bytes(), &hash].join(&b'\n')
}

/// Adds the values of a header, separated by commas.
fn add_values(head: &Parts, request: &mut Vec<u8>, name: &str) {
    let mut values = head.headers.get_all(name).iter().peekable();
    // In HTTP/2, the pseudo-header `:authority` replaces the header `host`.
    if values.peek().is_none()
        && name == HOST
        && let Some(authority) = head.uri.authority()
    {
        request.extend_from_slice(authority.as_str().as_bytes());
    }
    for (number, value) in values.enumerate() {
        if number > 0 {
            request.push(b',');
        }
        // A header can have no other white space.
        if memchr::memchr2(b' ', b'\t', value.as_bytes()).is_none() {
            request.extend_from_slice(value.as_bytes());
            continue;
        }
        // A run of spaces and tabs counts as one space. Those at the ends do not count.
        let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        for (number, word) in words.enumerate() {
            if number > 0 {
                request.push(b' ');
            }
            request.extend_from_slice(word);
        }
    }
}

/// Returns the SHA-256 hash in hexadecimal digits.
pub fn sha256_digits(data: &[u8]) -> [u8; 64] {
    let mut digits = [0; 64];
    let hash = digest::digest(&digest::SHA256, data);
    let _ = hex_simd::encode(hash.as_ref(), digits.as_mut_slice().as_out(), AsciiCase::Lower);
    digits
}
