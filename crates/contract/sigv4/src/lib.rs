//! AWS Signature Version 4 ("Create a signed AWS API request" in the IAM User Guide), without I/O
//! or clocks.
//!
//! # Files
//! * `parse.rs` reads the signature of a request.
//! * `canonical.rs` builds the text that a signature covers, and `key.rs` derives the key that
//!   signs it.

mod canonical;
mod date;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz_head.rs"]
mod fuzz_head;
mod key;
mod parse;
mod text;

use http::HeaderName;
use http::header::{AUTHORIZATION, InvalidHeaderValue};
use http::request::Parts;

pub use canonical::{
    Query, canonical_query, canonical_request, encode_path, parse_query, sha256_digits,
    string_to_sign,
};
pub use date::{basic_date, http_date, parse_http_date};
pub use key::SigningKey;
pub use parse::{Authorization, Credential, ParseError, find_parameters};
pub use text::visible;

/// The last part of a credential scope.
pub const TERMINATOR: &str = "aws4_request";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const X_AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");

/// Signs requests to one service in one Region.
pub struct Signer<'a> {
    /// The id of the access key.
    pub access_key_id: &'a str,
    /// The secret of the access key.
    pub secret: &'a str,
    /// The Region in the credential scope.
    pub region: &'a str,
    /// The service in the credential scope.
    pub service: &'a str,
}

impl Signer<'_> {
    /// Signs a request to the path `/` with all of its headers, which must include `Host`.
    pub fn sign(
        &self,
        head: &mut Parts,
        body: &[u8],
        seconds: i64,
    ) -> Result<(), InvalidHeaderValue> {
        self.sign_resource(head, ("/", ""), &sha256_digits(body), seconds)
    }

    /// Like [`Self::sign`], for any path and query, in their canonical forms.
    pub fn sign_resource(
        &self,
        head: &mut Parts,
        (path, query): (&str, &str),
        payload_hash: &[u8],
        seconds: i64,
    ) -> Result<(), InvalidHeaderValue> {
        let Self { access_key_id, secret, region, service } = self;
        let date = basic_date(seconds);
        head.headers.insert(X_AMZ_DATE, date.parse()?);
        let mut names: Vec<_> = head.headers.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        let names = names.join(";");
        let scope = format!("{date:.8}/{region}/{service}/{TERMINATOR}");
        let request = canonical_request(head, path, query, &names, payload_hash);
        let key = SigningKey::derive(secret.as_bytes(), &scope);
        let signature = key.sign(&string_to_sign(&date, &scope, &request));
        let header = format!(
            "{ALGORITHM} Credential={access_key_id}/{scope}, SignedHeaders={names}, \
             Signature={signature}"
        );
        head.headers.insert(AUTHORIZATION, header.parse()?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The case post-vanilla of `aws-sig-v4-test-suite`.
    #[test]
    fn a_signature_matches_awss_test_case() {
        let request = http::Request::post("/").header("host", "example.amazonaws.com");
        let mut head = request.body(()).unwrap().into_parts().0;
        let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
        let signer = Signer {
            access_key_id: "AKIDEXAMPLE",
            secret,
            region: "us-east-1",
            service: "service",
        };
        signer.sign(&mut head, b"", 1_440_938_160).unwrap();
        assert_eq!(
            Authorization::from_headers(&head.headers).unwrap().signature,
            "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b"
        );
    }

    #[test]
    fn paths_and_queries_have_one_canonical_form() {
        assert_eq!(encode_path("/a//../b c+%~"), "/a//../b%20c%2B%25~");
        let query = parse_query("a-b=%7e/&a=x+y%2b&uploads&X-Amz-Signature=0").unwrap();
        assert_eq!(canonical_query(&query), "a=x%20y%2B&a-b=~%2F&uploads=");
        assert_eq!(parse_query("a=1&%61=2"), None);
        assert_eq!(parse_query("a=%ff"), None);
    }

    #[test]
    fn fuzz_signatures_of_requests() {
        let samples = [
            "POST /\nhost: a\nx-amz-date: 20260102T030405Z\nauthorization: AWS4-HMAC-SHA256 \
             Credential=A/20260102/eu-west-1/kms/aws4_request, SignedHeaders=host;x-amz-date, \
             Signature=00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff",
            "PUT /a\nhost: a\nb: c  d\nb: e\ndate: Fri, 02 Jan 2026 03:04:05 GMT\nauthorization: \
             AWS4-HMAC-SHA256 Credential=A/b/c/d/e,SignedHeaders=b;date;host,Signature=0",
            "GET /a%20b?c=d+%C3%A9&e&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=A%2Fb/c/d/e\
             &X-Amz-Date=20260102T030405Z&X-Amz-SignedHeaders=host&X-Amz-Signature=0\nhost: a",
        ];
        fuzz::fuzz(&samples, |bytes| {
            let Some(head) = fuzz_head::head(bytes) else { return false };
            let Some(query) = parse_query(head.uri.query().unwrap_or_default()) else {
                return false;
            };
            let (canonical, mut signed) = (canonical_query(&query), query.clone());
            signed.remove("X-Amz-Signature");
            assert_eq!(parse_query(&canonical), Some(signed));
            let found = Authorization::from_headers(&head.headers);
            let Ok(found) = found.or_else(|_| Authorization::from_query(&query)) else {
                return false;
            };
            assert_eq!(date::parse_basic_date(&found.date), Some(found.seconds));
            if let Some(signature) = found.signature_bytes() {
                assert_eq!(hex::encode(signature), found.signature.to_ascii_lowercase());
            }
            let request = canonical_request(&head, "/", &canonical, found.signed_headers, b"hash");
            assert!(request.ends_with(b"\nhash"));
            let Ok(credential) = found.credential() else { return false };
            assert_eq!(credential.scope_parts.join("/"), credential.scope);
            true
        });
    }
}
