//! The advertisement and the recovery, as calls to a Region.

use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use http::{Method, StatusCode};
use keyward_client::CallError;
use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode;
use keyward_proto::{Unary, v1};
use keyward_relay::{Regions, is_rejection};
use serde_json::{Value, json};

use crate::jwk::{Point, base64};
use crate::names::{Name, Role};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Why a request fails.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub status: StatusCode,
    /// The cause. The client sees it only if its request is at fault, because other causes name
    /// keys and principals.
    pub cause: String,
}

impl Refusal {
    pub fn new(status: StatusCode, cause: &str) -> Self {
        Self { status, cause: cause.to_owned() }
    }

    pub fn bad_request(cause: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, cause)
    }

    fn no_tang_key() -> Self {
        Self::new(
            StatusCode::FORBIDDEN,
            "the alias leads to no key that `keyward tang` has made for this",
        )
    }
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Self {
        let is = |code: ErrorCode| error.code.as_deref() == Some(code.name());
        let status = match is_rejection(&error) && error.throttle.is_none() {
            _ if is(ErrorCode::NotFoundException) => StatusCode::NOT_FOUND,
            true if !is(ErrorCode::UnrecognizedClientException) => StatusCode::FORBIDDEN,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self { status, cause: error.to_string() }
    }
}

/// What a URL asks for. Each text is a thumbprint.
#[derive(Debug, PartialEq)]
pub(crate) enum Request<'a> {
    /// Asks for the advertisement. With a thumbprint, that key signs it too.
    Advertise(Option<&'a str>),
    Recover(&'a str),
}

impl<'a> Request<'a> {
    /// Returns the name in the URL too, if it has one.
    pub fn parse(method: &Method, path: &'a str) -> Result<(Option<Name>, Self), Refusal> {
        let parts: Vec<_> = path.split('/').filter(|it| !it.is_empty()).take(4).collect();
        let (name, rest) = match &parts[..] {
            [] | ["adv" | "rec", ..] => (None, &parts[..]),
            [name, rest @ ..] => (Some(name.parse().map_err(Refusal::bad_request)?), rest),
        };
        let is_thumbprint = |it: &str| {
            [27, 43].contains(&it.len())
                && it.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        };
        let request = match (method, rest) {
            (&Method::GET, ["adv"]) => Self::Advertise(None),
            (&Method::GET, ["adv", signer]) if is_thumbprint(signer) => {
                Self::Advertise(Some(signer))
            }
            (&Method::POST, ["rec", key]) if is_thumbprint(key) => Self::Recover(key),
            _ => {
                return Err(Refusal::bad_request(
                    "expected GET /NAME/adv, or POST /NAME/rec/THUMBPRINT",
                ));
            }
        };
        Ok((name, request))
    }
}

/// The keys of one name, for one request.
pub(crate) struct Keys<'a> {
    pub regions: &'a Regions,
    pub name: &'a Name,
    /// The address of the machine that asks.
    pub address: std::net::IpAddr,
    /// No further attempt begins after this, on the boot clock.
    pub until: Duration,
}

impl Keys<'_> {
    async fn call<R: Unary>(&self, request: R) -> Result<R::Response, Refusal> {
        let (request, remark) =
            (&request, &format!("tang-reports/machine={};name={}", self.address, self.name));
        loop {
            let attempt = self.regions.call(false, |node| async move {
                Ok(node.client.call_once_with_remark(request.clone(), remark).await?)
            });
            match attempt.await.map_err(Refusal::from) {
                Err(it)
                    if it.status.is_server_error()
                        && RealEnv.boot_now() + RETRY_PAUSE < self.until =>
                {
                    RealEnv.sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn point(&self, end: &str, role: Role) -> Result<Point, Refusal> {
        let key = self
            .call(v1::GetPublicKeyRequest { key_id: self.name.alias(end), ..Default::default() })
            .await?;
        Point::from_der(&key.public_key)
            .filter(|_| key.key_usage == role.usage())
            .ok_or_else(Refusal::no_tang_key)
    }

    /// Returns the advertised keys as a JSON Web Signature (RFC 7515).
    pub async fn advertise(&self, signer: Option<&str>) -> Result<Value, Refusal> {
        let [exchange, sign] = Role::ALL.map(|role| self.point(role.name(), role));
        let (exchange, sign) = try_join(exchange, sign).await?;
        let payload = base64(
            json!({"keys": [exchange.jwk(Role::Exchange), sign.jwk(Role::Sign)]}).to_string(),
        );
        let protected = base64(r#"{"alg":"ES512","cty":"jwk-set+json"}"#);
        let (own, mut signatures) = (sign.thumbprints(), Vec::new());
        // By its thumbprint, because a rotation may have moved the other alias since.
        for key in
            [own[0].as_str()].into_iter().chain(signer.filter(|it| own.iter().all(|own| own != it)))
        {
            let mut request = v1::SignRequest::default();
            (request.key_id, request.message) =
                (self.name.alias(key), format!("{protected}.{payload}").into_bytes());
            request.signing_algorithm = "ECDSA_SHA_512".to_owned();
            let signature = p521::ecdsa::Signature::from_der(&self.call(request).await?.signature);
            let signature = base64(signature.map_err(|_| Refusal::no_tang_key())?.to_bytes());
            signatures.push(json!({"protected": protected, "signature": signature}));
        }
        let mut signed = if signatures.len() == 1 {
            signatures.remove(0)
        } else {
            json!({"signatures": signatures})
        };
        signed["payload"] = payload.into();
        Ok(signed)
    }

    /// Returns the client's point times the private key. The client has blinded it, so neither is a secret.
    pub async fn recover(&self, key: &str, point: Point) -> Result<Value, Refusal> {
        let next =
            point.successor().ok_or_else(|| Refusal::bad_request("the point is not random"))?;
        let [own, next] = [point, next].map(|it| {
            let mut request = v1::DeriveSharedSecretRequest::default();
            (request.key_id, request.public_key) = (self.name.alias(key), it.der());
            request.key_agreement_algorithm = "ECDH".to_owned();
            self.call(request)
        });
        let (own, next, public) = try_join3(own, next, self.point(key, Role::Exchange)).await?;
        let product = public.product(&own.shared_secret, &next.shared_secret);
        Ok(product.ok_or_else(Refusal::no_tang_key)?.jwk(Role::Exchange))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_tang_urls() {
        let key = "a".repeat(43);
        let samples = ["/db-1/adv/".to_owned(), format!("//adv/{key}"), format!("/db_2/rec/{key}")];
        crate::fuzz::fuzz(&samples, |bytes| {
            let path = String::from_utf8_lossy(bytes);
            let parsed = Request::parse(&Method::GET, &path)
                .or_else(|_| Request::parse(&Method::POST, &path));
            if let Ok((Some(name), Request::Recover(key) | Request::Advertise(Some(key)))) = &parsed
            {
                assert_eq!(Name::in_alias(&name.alias(key)), Some((name.clone(), *key)));
                assert!(Role::ALL.iter().all(|role| role.name() != *key) && !key.contains('/'));
            }
            parsed.is_ok()
        });
    }
}
