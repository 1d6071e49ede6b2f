//! Reads the signature of a request.

use std::borrow::Cow;

use hex_simd::AsOut;
use http::header::{AUTHORIZATION, DATE, HOST};
use http::{HeaderMap, HeaderName};

use crate::date::{basic_date, parse_basic_date, parse_http_date};
use crate::text::{split, split_once, visible};
use crate::{ALGORITHM, Query, X_AMZ_DATE};

/// The most signed headers.
const SIGNED_HEADERS_MAX: usize = 64;

/// Why a signature cannot be read. The messages are AWS's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ParseError {
    #[error("Missing Authentication Token")]
    Missing,
    #[error("Unsupported AWS 'algorithm': expected '{ALGORITHM}'")]
    Algorithm,
    #[error("Authorization header requires '{0}' parameter.")]
    MissingParameter(&'static str),
    #[error("Query-string authentication version 4 requires the {0} parameter.")]
    MissingQueryParameter(&'static str),
    #[error("Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header.")]
    MissingDate,
    #[error("Date must be in ISO-8601 'basic format'. Got '{0}'.")]
    Date(String),
    #[error("'SignedHeaders' must name at most {SIGNED_HEADERS_MAX} headers.")]
    TooManyHeaders,
    #[error("'SignedHeaders' must name each header only once.")]
    RepeatedHeader,
    #[error("'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.")]
    UnsignedHost,
    // AWS's message repeats the credential. But a client that has mixed up the id and the secret of
    // its access key sends the secret, which can contain slashes. The audit trail records errors.
    #[error(
        "Credential must have exactly 5 slash-delimited elements, e.g. \
         keyid/date/region/service/term"
    )]
    Credential,
}

/// The signature of a request, which is not verified yet.
pub struct Authorization<'a> {
    credential: &'a str,
    /// The names of the signed headers, separated by semicolons.
    pub signed_headers: &'a str,
    /// The signature, in hexadecimal digits.
    pub signature: &'a str,
    /// When the client signed the request, as in `20150830T123600Z`.
    pub date: Cow<'a, str>,
    /// The same time, in seconds since the Unix epoch.
    pub seconds: i64,
}

/// The access key and the scope of a signature.
pub struct Credential<'a> {
    /// The id of the access key.
    pub access_key_id: &'a str,
    /// The whole credential scope: `DATE/REGION/SERVICE/aws4_request`.
    pub scope: &'a str,
    /// The four parts of the credential scope.
    pub scope_parts: [&'a str; 4],
}

impl<'a> Authorization<'a> {
    /// Reads the `Authorization` header and the date.
    pub fn from_headers(headers: &'a HeaderMap) -> Result<Self, ParseError> {
        let header = headers.get(AUTHORIZATION).ok_or(ParseError::Missing)?;
        let text = visible(header).unwrap_or_default().trim_ascii();
        let (algorithm, parameters) = split_once(text, b' ').unwrap_or((text, ""));
        if algorithm != ALGORITHM {
            return Err(ParseError::Algorithm);
        }
        let names = ["Credential", "SignedHeaders", "Signature"];
        let values = find_parameters(parameters, names);
        let required = |at: usize| values[at].ok_or(ParseError::MissingParameter(names[at]));
        let (credential, signed_headers, signature) = (required(0)?, required(1)?, required(2)?);
        let date = headers.get(X_AMZ_DATE).or_else(|| headers.get(DATE));
        let date = date.ok_or(ParseError::MissingDate)?.to_str().unwrap_or_default();
        Self::new(credential, signed_headers, signature, date)
    }

    /// Reads the query of a presigned URL.
    pub fn from_query(query: &'a Query) -> Result<Self, ParseError> {
        let required = |name| {
            query.get(name).map(String::as_str).ok_or(ParseError::MissingQueryParameter(name))
        };
        if required("X-Amz-Algorithm")? != ALGORITHM {
            return Err(ParseError::Algorithm);
        }
        Self::new(
            required("X-Amz-Credential")?,
            required("X-Amz-SignedHeaders")?,
            required("X-Amz-Signature")?,
            required("X-Amz-Date")?,
        )
    }

    fn new(
        credential: &'a str,
        signed_headers: &'a str,
        signature: &'a str,
        date: &'a str,
    ) -> Result<Self, ParseError> {
        let (date, seconds) = match parse_basic_date(date) {
            Some(seconds) => (date.into(), seconds),
            None => {
                let seconds = parse_http_date(date).ok_or_else(|| ParseError::Date(date.into()))?;
                (basic_date(seconds).into(), seconds)
            }
        };
        let (mut names, mut count, mut is_repeated) = ([""; SIGNED_HEADERS_MAX], 0, false);
        for name in split(signed_headers, b';') {
            *names.get_mut(count).ok_or(ParseError::TooManyHeaders)? = name;
            is_repeated |= names[..count].iter().any(|earlier| earlier.eq_ignore_ascii_case(name));
            count += 1;
        }
        // The canonical request would contain a copy of the header for each repetition.
        if is_repeated {
            return Err(ParseError::RepeatedHeader);
        }
        let this = Self { credential, signed_headers, signature, date, seconds };
        if this.signs(&HOST) { Ok(this) } else { Err(ParseError::UnsignedHost) }
    }

    /// Returns whether the signature covers a header.
    pub fn signs(&self, name: &HeaderName) -> bool {
        split(self.signed_headers, b';').any(|signed| name == signed)
    }

    /// Returns the bytes of the signature, if it has 64 hexadecimal digits.
    pub fn signature_bytes(&self) -> Option<[u8; 32]> {
        let (digits, mut bytes) = (<&[u8; 64]>::try_from(self.signature.as_bytes()).ok()?, [0; 32]);
        hex_simd::decode(digits, bytes.as_mut_slice().as_out()).ok()?;
        Some(bytes)
    }

    /// Splits the credential into its parts.
    pub fn credential(&self) -> Result<Credential<'a>, ParseError> {
        let (access_key_id, scope) =
            split_once(self.credential, b'/').ok_or(ParseError::Credential)?;
        let mut parts = split(scope, b'/');
        let [Some(day), Some(region), Some(service), Some(terminator), None] =
            std::array::from_fn(|_| parts.next())
        else {
            return Err(ParseError::Credential);
        };
        Ok(Credential { access_key_id, scope, scope_parts: [day, region, service, terminator] })
    }
}

/// Returns parameters of the `Authorization` header. Clients write the parameters in any order,
/// with or without a space after each comma.
pub fn find_parameters<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> [Option<&'a str>; N] {
    let mut values = [None; N];
    for (name, value) in split(text, b',').filter_map(|pair| split_once(pair.trim_ascii(), b'=')) {
        if let Some(at) = names.iter().position(|wanted| *wanted == name) {
            values[at].get_or_insert(value);
        }
    }
    values
}
