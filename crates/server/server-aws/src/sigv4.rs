//! Verification of AWS Signature Version 4 ("Create a signed AWS API request" in the IAM User
//! Guide), in the headers of requests for `/`.
//!
//! Errors have AWS's names and messages. If a request has several errors, the client gets the one
//! that AWS would return.

use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use keyward_api::AwsService;
use keyward_model::{ErrorCode, KmsError, Reason, Region, Text, Timestamp};
use keyward_sigv4::{
    Authorization, Credential, ParseError, Query, SigningKey, TERMINATOR, basic_date,
    canonical_query, canonical_request, find_parameters, parse_query, sha256_digits,
    string_to_sign, visible,
};

use crate::proxied::looks_proxied;

/// The header that names the operation of a KMS request.
pub(crate) const X_AMZ_TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const X_AMZ_CONTENT_SHA256: HeaderName = HeaderName::from_static("x-amz-content-sha256");
const X_AMZ_SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// The services that this server provides, by their names in credential scopes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    Kms,
    Sts,
    Iam,
}

impl From<Service> for AwsService {
    fn from(service: Service) -> Self {
        match service {
            Service::Kms => Self::Kms,
            Service::Sts => Self::Sts,
            Service::Iam => Self::Iam,
        }
    }
}

impl Service {
    /// Returns the most minutes by which the date of a request can differ from the Region's time.
    const fn clock_skew_minutes_max(self) -> i64 {
        match self {
            Self::Kms => 5,
            Self::Sts | Self::Iam => 15,
        }
    }

    fn named(name: &str) -> Option<Self> {
        match name {
            "kms" => Some(Self::Kms),
            "sts" => Some(Self::Sts),
            "iam" => Some(Self::Iam),
            _ => None,
        }
    }

    /// Like [`Self::of`], but takes a URL's parameters for a form.
    pub(crate) fn of_request(head: &Parts) -> Self {
        let is_form = head.uri.query().is_some()
            && ![AUTHORIZATION, X_AMZ_TARGET].iter().any(|name| head.headers.contains_key(name));
        let of_url = || Self::named(presigned(head)?.get("X-Amz-Credential")?.split('/').nth(3)?);
        if is_form { of_url().unwrap_or(Self::Sts) } else { Self::of(&head.headers) }
    }

    /// Returns the service in the credential scope of a request. Without one, a form is taken as a
    /// request to STS, and anything else as a request to KMS.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let text = |name| headers.get(name).and_then(visible).unwrap_or_default();
        let parameters = text(AUTHORIZATION).trim().split_once(' ').unwrap_or_default().1;
        let [credential] = find_parameters(parameters, ["Credential"]);
        let name = credential.and_then(|value| value.split('/').nth(3));
        name.and_then(Self::named).unwrap_or_else(|| {
            let is_form = text(CONTENT_TYPE).starts_with("application/x-www-form-urlencoded");
            if is_form && !headers.contains_key(X_AMZ_TARGET) { Self::Sts } else { Self::Kms }
        })
    }
}

/// The parameters with which a URL is signed. As at AWS, it is valid as long as any other signature.
pub(crate) const URL_SIGNATURE: [&str; 7] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Security-Token",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];

/// Returns the query of a presigned URL.
pub(crate) fn presigned(head: &Parts) -> Option<Query> {
    let query = head.uri.query().filter(|_| !head.headers.contains_key(AUTHORIZATION))?;
    parse_query(query).filter(|query| query.contains_key("X-Amz-Signature"))
}

/// A signed request. Its signature is not verified yet.
pub(crate) struct SignedRequest<'a> {
    head: &'a Parts,
    /// The id of the access key.
    pub(crate) access_key_id: &'a str,
    /// The whole credential scope: `DATE/REGION/SERVICE/aws4_request`.
    pub(crate) scope: &'a str,
    /// The four parts of the credential scope.
    scope_parts: [&'a str; 4],
    authorization: Authorization<'a>,
    /// The canonical query.
    query: String,
    presigned: Option<&'a Query>,
    /// Whether the Region in the scope does not matter.
    pub(crate) is_for_any_region: bool,
}

impl<'a> SignedRequest<'a> {
    /// Reads the signature from the query that [`presigned`] has returned, or else from the headers.
    pub(crate) fn parse(head: &'a Parts, presigned: Option<&'a Query>) -> Result<Self, KmsError> {
        let authorization = match presigned {
            Some(query) => Authorization::from_query(query),
            None => Authorization::from_headers(&head.headers),
        }
        .map_err(malformed)?;
        // Otherwise, someone who has seen a request could repeat it with another operation.
        if head.headers.contains_key(X_AMZ_TARGET) && !authorization.signs(&X_AMZ_TARGET) {
            let message = "'X-Amz-Target' must be a 'SignedHeader' in the AWS Authorization.";
            return Err(mismatch(message));
        }
        let Credential { access_key_id, scope, scope_parts } =
            authorization.credential().map_err(malformed)?;
        let query = match head.uri.query().map(parse_query) {
            None => String::new(),
            // The canonical query omits `X-Amz-Signature`, so only a presigned URL may contain it.
            Some(Some(query)) if presigned.is_some() || !query.contains_key("X-Amz-Signature") => {
                canonical_query(&query)
            }
            Some(_) => {
                return Err(mismatch(
                    "The query repeats a parameter, is not UTF-8, or has a second signature.",
                ));
            }
        };
        Ok(Self {
            head,
            query,
            presigned,
            access_key_id,
            scope,
            scope_parts,
            authorization,
            is_for_any_region: false,
        })
    }

    /// Returns the Region in the credential scope. `None` for IAM, which is a global service: SDKs
    /// sign its requests for `us-east-1`, whichever Region they use.
    pub(crate) fn region(&self) -> Option<&'a str> {
        let [_, region, service, _] = self.scope_parts;
        (Service::named(service) != Some(Service::Iam)).then_some(region)
    }

    /// Checks the date and the credential scope. Returns the service that the request is for.
    pub(crate) fn check(&self, region: &Region, now: Timestamp) -> Result<Service, KmsError> {
        let now = now.0.div_euclid(1000);
        let date = &self.authorization.date;
        let [scope_date, scope_region, scope_service, terminator] = self.scope_parts;
        let service = Service::named(scope_service);
        let minutes = service.unwrap_or(Service::Kms).clock_skew_minutes_max();
        let (earliest, latest) = (now - minutes * 60, now + minutes * 60);
        if self.authorization.seconds < earliest {
            return Err(mismatch(format!(
                "Signature expired: {date} is now earlier than {} ({} - {minutes} min.)",
                basic_date(earliest),
                basic_date(now)
            ))
            .because(Reason::SignatureTime));
        }
        if self.authorization.seconds > latest {
            return Err(mismatch(format!(
                "Signature not yet current: {date} is still later than {} ({} + {minutes} min.)",
                basic_date(latest),
                basic_date(now)
            ))
            .because(Reason::SignatureTime));
        }
        // AWS names all errors of the scope at once.
        let errors = [
            self.region()
                .is_some_and(|name| name != region.as_str() && !self.is_for_any_region)
                .then(|| {
                    format!(
                        "Credential should be scoped to a valid Region, not '{scope_region}': this \
                     endpoint belongs to '{region}', which has no link with that Region."
                    )
                }),
            service
                .is_none()
                .then(|| "Credential should be scoped to correct service: 'kms'.".to_owned()),
            (terminator != TERMINATOR).then(|| {
                format!("Credential should be scoped with a valid terminator: '{TERMINATOR}'.")
            }),
            (date.get(..8) != Some(scope_date)).then(|| {
                format!(
                    "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of \
                     date from HTTP: '{scope_date}', from '{date}'."
                )
            }),
        ];
        let errors: Vec<String> = errors.into_iter().flatten().collect();
        let service = service.filter(|_| errors.is_empty());
        service.ok_or_else(|| mismatch(errors.join(" ")))
    }

    /// Returns the session token of temporary credentials.
    pub(crate) fn session_token(&self) -> Option<&'a [u8]> {
        match self.presigned {
            Some(query) => query.get("X-Amz-Security-Token").map(String::as_bytes),
            None => self.head.headers.get(X_AMZ_SECURITY_TOKEN).map(http::HeaderValue::as_bytes),
        }
    }

    /// Returns whether a signing key is for the credential scope of this request.
    pub(crate) fn has_scope_of(&self, key: &SigningKey) -> bool {
        key.scope == self.scope
    }

    /// Verifies that the holder of the access key has signed this request, with this body.
    pub(crate) fn verify(&self, key: &SigningKey, body: &[u8]) -> Result<(), KmsError> {
        let body_hash = sha256_digits(body);
        let declared_hash = self.head.headers.get(X_AMZ_CONTENT_SHA256);
        if declared_hash.is_some_and(|declared| declared.as_bytes() != body_hash) {
            let message =
                "The provided 'x-amz-content-sha256' header does not match what was computed.";
            return Err(mismatch(message));
        }
        let is_valid = |signature| key.verify(&self.string_to_sign(&body_hash), &signature);
        if self.authorization.signature_bytes().is_some_and(is_valid) {
            return Ok(());
        }
        Err(self.wrong_signature())
    }

    /// Returns AWS's error, and the other common cause. A signature does not show which of its
    /// inputs differs.
    fn wrong_signature(&self) -> KmsError {
        let host = self.head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.or_else(|| self.head.uri.authority().map(|it| it.as_str()));
        let host = host.unwrap_or_default();
        let cause = match looks_proxied(self.head) {
            true => format!(
                "The request came through a proxy, and its Host header arrived as '{host:.100}'. \
                 If the client called another host or port, the proxy has changed Host, and must \
                 pass it on unchanged. Otherwise check your AWS Secret Access Key."
            ),
            false => format!(
                "Check your AWS Secret Access Key and signing method. Consult the service \
                 documentation for details. A proxy that changes the Host header causes this too: \
                 it arrived as '{host:.100}'."
            ),
        };
        mismatch(format!(
            "The request signature we calculated does not match the signature you provided. {cause}"
        ))
    }

    fn string_to_sign(&self, body_hash: &[u8; 64]) -> Vec<u8> {
        let Authorization { signed_headers, date, .. } = &self.authorization;
        let request = canonical_request(self.head, "/", &self.query, signed_headers, body_hash);
        string_to_sign(date, self.scope, &request)
    }
}

/// Returns a time as HTTP headers contain it.
pub(crate) fn http_date(time: Timestamp) -> String {
    keyward_sigv4::http_date(time.0.div_euclid(1000))
}

fn malformed(error: ParseError) -> KmsError {
    let code = match error {
        ParseError::Missing => ErrorCode::MissingAuthenticationTokenException,
        ParseError::UnsignedHost => ErrorCode::InvalidSignatureException,
        _ => ErrorCode::IncompleteSignatureException,
    };
    KmsError::new(code, error.to_string())
}

fn mismatch(message: impl Into<Text>) -> KmsError {
    KmsError::new(ErrorCode::InvalidSignatureException, message)
}

#[cfg(test)]
mod tests {
    use http::header::HOST;
    use http::{HeaderValue, Request};
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    const X_AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
    const SECRET: &[u8] = b"wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
    /// 2015-08-30, 12:36:00.
    const NOW: Timestamp = Timestamp(1_440_938_160_000);
    const SCOPE: &str = "20150830/us-east-1/kms/aws4_request";
    const SIGNED: &str = "content-type;host;x-amz-date;x-amz-target";
    const BODY: &[u8] = br#"{"KeyId":"alias/orders"}"#;

    fn head(headers: &[(&str, &str)]) -> Parts {
        let request = headers
            .iter()
            .fold(Request::post("/"), |request, (name, value)| request.header(*name, *value));
        request.body(()).expect("a request").into_parts().0
    }

    fn kms_headers() -> Parts {
        head(&[
            ("Host", "127.0.0.1:7211"),
            ("Content-Type", "application/x-amz-json-1.1"),
            ("X-Amz-Target", "TrentService.DescribeKey"),
            ("X-Amz-Date", "20150830T123600Z"),
        ])
    }

    fn authorize(head: &mut Parts, scope: &str, signed_headers: &str, signature: &str) {
        let text = format!(
            "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/{scope}, SignedHeaders={signed_headers}, \
             Signature={signature}"
        );
        head.headers.insert(AUTHORIZATION, text.parse().expect("a header"));
    }

    /// Signs a request as its client does.
    fn sign(mut head: Parts, scope: &str, signed_headers: &str) -> Parts {
        authorize(&mut head, scope, signed_headers, "");
        let signature = {
            let request = SignedRequest::parse(&head, None).expect("a signature");
            let text = request.string_to_sign(&sha256_digits(BODY));
            SigningKey::derive(SECRET, request.scope).sign(&text)
        };
        authorize(&mut head, scope, signed_headers, &signature);
        head
    }

    fn verify(head: &Parts, body: &[u8]) -> Result<(), KmsError> {
        let request = SignedRequest::parse(head, None)?;
        request.verify(&SigningKey::derive(SECRET, request.scope), body)
    }

    /// Does all checks, and returns the error.
    fn error_of(head: &Parts, now: Timestamp) -> KmsError {
        let region = "us-east-1".parse().expect("a Region");
        let checked =
            SignedRequest::parse(head, None).and_then(|request| request.check(&region, now));
        checked.and_then(|_| verify(head, BODY)).expect_err("an invalid request")
    }

    /// AWS's own test cases (`aws-sig-v4-test-suite`): post-vanilla, post-header-key-sort,
    /// post-header-value-case, post-x-www-form-urlencoded, and the same with parameters. The last
    /// two cases are those of get-header-key-duplicate and get-header-value-trim, as POST requests
    /// that Python's `hmac` has signed.
    #[test]
    fn the_signatures_of_awss_test_cases_are_valid() {
        type Case =
            (&'static [(&'static str, &'static str)], &'static str, &'static str, &'static str);
        const CASES: [Case; 7] = [
            (
                &[],
                "",
                "host;x-amz-date",
                "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b",
            ),
            (
                &[("My-Header1", "value1")],
                "",
                "host;my-header1;x-amz-date",
                "c5410059b04c1ee005303aed430f6e6645f61f4dc9e1461ec8f8916fdf18852c",
            ),
            (
                &[("My-Header1", "VALUE1")],
                "",
                "host;my-header1;x-amz-date",
                "cdbc9802e29d2942e5e10b5bccfdd67c5f22c7c4e8ae67b53629efa58b974b7d",
            ),
            (
                &[("Content-Type", "application/x-www-form-urlencoded")],
                "Param1=value1",
                "content-type;host;x-amz-date",
                "ff11897932ad3f4e8b18135d722051e5ac45fc38421b1da7b9d196a0fe09473a",
            ),
            (
                &[("Content-Type", "application/x-www-form-urlencoded; charset=utf8")],
                "Param1=value1",
                "content-type;host;x-amz-date",
                "1a72ec8f64bd914b0e42e42607c7fbce7fb2c7465f63e3092b3b0d39fa77a6fe",
            ),
            (
                &[("My-Header1", "value2"), ("My-Header1", "value2"), ("My-Header1", "value1")],
                "",
                "host;my-header1;x-amz-date",
                "905c5f8504ad05a27430997ffc980ddb35e117d0352a0780e6de5a2f1d40c720",
            ),
            (
                &[("My-Header1", " value1"), ("My-Header2", " \"a   b   c\"")],
                "",
                "host;my-header1;my-header2;x-amz-date",
                "3eb9288751ab1906691f9f6b3eb68236f10b60a223bf1ba32c5a792f289ee65a",
            ),
        ];
        for (headers, body, signed_headers, signature) in CASES {
            let always = [("Host", "example.amazonaws.com"), ("X-Amz-Date", "20150830T123600Z")];
            let mut head = head(&[&always[..], headers].concat());
            let scope = "20150830/us-east-1/service/aws4_request";
            authorize(&mut head, scope, signed_headers, signature);
            assert_eq!(verify(&head, body.as_bytes()), Ok(()), "{headers:?}");
            let changed = verify(&head, format!("{body} ").as_bytes()).expect_err("another body");
            assert_eq!(changed.code, ErrorCode::InvalidSignatureException);
        }
    }

    #[test]
    fn over_http2_the_signed_host_is_the_authority() {
        let mut head = kms_headers();
        let signed = sign(head.clone(), SCOPE, SIGNED).headers[AUTHORIZATION].clone();
        head.headers.remove(HOST);
        head.headers.insert(AUTHORIZATION, signed);
        assert!(verify(&head, BODY).is_err());
        head.uri = "http://127.0.0.1:7211/".parse().expect("a URI");
        assert_eq!(verify(&head, BODY), Ok(()));
    }

    #[test]
    fn a_request_is_valid_for_five_minutes_before_and_after_its_date() {
        let region = "us-east-1".parse().expect("a Region");
        let head = sign(kms_headers(), SCOPE, SIGNED);
        let request = SignedRequest::parse(&head, None).expect("a signature");
        let check = |seconds: i64| request.check(&region, Timestamp(NOW.0 + seconds * 1000));
        for seconds in [-300, 0, 300] {
            assert_eq!(check(seconds), Ok(Service::Kms));
        }
        let late = check(301).expect_err("an expired signature");
        assert_eq!(
            late.message.as_str(),
            "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z \
             (20150830T124101Z - 5 min.)"
        );
        let early = check(-301).expect_err("a signature of the future");
        assert_eq!(
            early.message.as_str(),
            "Signature not yet current: 20150830T123600Z is still later than 20150830T123559Z \
             (20150830T123059Z + 5 min.)"
        );
        assert!([late, early].iter().all(|e| e.code == ErrorCode::InvalidSignatureException));
    }

    #[test]
    fn the_date_header_replaces_a_missing_x_amz_date() {
        assert_eq!(http_date(NOW), "Sun, 30 Aug 2015 12:36:00 GMT");
        for date in ["20150830T123600Z", "Sun, 30 Aug 2015 12:36:00 GMT"] {
            let head = head(&[("Host", "localhost"), ("Date", date)]);
            assert_eq!(verify(&sign(head, SCOPE, "date;host"), BODY), Ok(()));
        }
    }

    #[test]
    fn errors_have_the_names_of_aws() {
        use ErrorCode as E;
        let with = |authorization: &str| {
            let mut head = kms_headers();
            head.headers.insert(AUTHORIZATION, authorization.parse().expect("a header"));
            error_of(&head, NOW)
        };
        assert_eq!(error_of(&kms_headers(), NOW).code, E::MissingAuthenticationTokenException);
        for (authorization, part) in [
            ("Basic YTpi", "algorithm"),
            ("AWS4-HMAC-SHA256", "'Credential'"),
            ("AWS4-HMAC-SHA256 Credential=a/b, Signature=c", "'SignedHeaders'"),
            ("AWS4-HMAC-SHA256 Credential=a/b,SignedHeaders=host", "'Signature'"),
            (
                "AWS4-HMAC-SHA256 Credential=a/b,SignedHeaders=host;x-amz-target,Signature=c",
                "5 slash-delimited elements",
            ),
            (
                "AWS4-HMAC-SHA256 Credential=sec/ret/20150830/us-east-1/kms/aws4_request, \
                 SignedHeaders=host;x-amz-target, Signature=c",
                "5 slash-delimited elements",
            ),
        ] {
            let error = with(authorization);
            assert_eq!(error.code, E::IncompleteSignatureException, "{error}");
            assert!(error.message.contains(part) && !error.message.contains("sec/"), "{error}");
        }
        for (scope, signed_headers, part) in [
            (SCOPE, "x-amz-date;x-amz-target", "'Host'"),
            (SCOPE, "host;x-amz-date", "'X-Amz-Target'"),
            ("20150830/eu-west-1/kms/aws4_request", SIGNED, "belongs to 'us-east-1'"),
            ("20150830/us-east-1/s3/aws4_request", SIGNED, "correct service: 'kms'"),
            ("20150830/us-east-1/kms/aws5_request", SIGNED, "valid terminator"),
            ("20150829/us-east-1/kms/aws4_request", SIGNED, "does not match YYYYMMDD"),
            (SCOPE, SIGNED, "signature we calculated does not match"),
        ] {
            let mut head = kms_headers();
            authorize(&mut head, scope, signed_headers, &"0".repeat(64));
            let error = error_of(&head, NOW);
            assert_eq!(error.code, E::InvalidSignatureException, "{error}");
            assert!(error.message.contains(part), "{error}");
        }
        let mut head = sign(kms_headers(), SCOPE, SIGNED);
        head.headers.insert(X_AMZ_CONTENT_SHA256, HeaderValue::from_static("0"));
        assert_eq!(error_of(&head, NOW).code, E::InvalidSignatureException);
    }

    proptest! {
        #[test]
        fn a_signed_request_with_a_changed_byte_is_rejected(
            place in 0..5_usize,
            at in any::<Index>(),
            change in 1..=255_u8,
        ) {
            let mut head = sign(kms_headers(), SCOPE, SIGNED);
            let mut body = BODY.to_vec();
            if place == 0 {
                let at = at.index(body.len());
                body[at] ^= change;
            } else {
                let name = [HOST, X_AMZ_DATE, X_AMZ_TARGET, AUTHORIZATION][place - 1].clone();
                let mut value = head.headers[&name].as_bytes().to_vec();
                // Of the last header, only the signature must not change at all.
                let first = if name == AUTHORIZATION { value.len() - 64 } else { 0 };
                let at = first + at.index(value.len() - first);
                let before = value[at];
                value[at] ^= change;
                prop_assume!(!value[at].eq_ignore_ascii_case(&before) || name != AUTHORIZATION);
                let Ok(value) = HeaderValue::from_bytes(&value) else { return Ok(()) };
                head.headers.insert(name, value);
            }
            prop_assert!(verify(&head, &body).is_err());
        }

        #[test]
        fn no_header_makes_the_parser_panic(
            authorization in "[ -~]{0,200}",
            date in "[ -~]{0,40}",
        ) {
            for authorization in [format!("AWS4-HMAC-SHA256 {authorization}"), authorization] {
                let mut head = head(&[("X-Amz-Date", date.as_str())]);
                head.headers.insert(AUTHORIZATION, authorization.parse().expect("a header"));
                prop_assert!(verify(&head, BODY).is_err());
            }
        }
    }

    #[test]
    fn fuzz_credential_scopes() {
        let region = "us-east-1".parse().unwrap();
        let samples = ["kms", "sts", "iam"].map(|service| {
            format!(
                "POST /\nhost: a\nx-amz-date: 20150830T123600Z\nx-amz-target: TrentService.ListKeys\n\
                 authorization: AWS4-HMAC-SHA256 Credential=A/{}, SignedHeaders={SIGNED}, Signature=0",
                SCOPE.replace("kms", service)
            )
        });
        crate::fuzz::fuzz(&samples, |bytes| {
            let Some(head) = crate::fuzz_head::head(bytes) else { return false };
            let guessed = Service::of(&head.headers);
            let checked =
                SignedRequest::parse(&head, None).and_then(|request| request.check(&region, NOW));
            checked.map(|service| assert_eq!(service, guessed)).is_ok()
        });
    }
}
