//! Gets the session of a role from STS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_sigv4::{Query, canonical_query};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use zeroize::Zeroizing;

use crate::CredentialsError::{self, Refused, Settings, Unavailable};
use crate::keys::{Issued, Keys, lifetime};
use crate::plan::{Role, StsSettings};
use crate::{Endpoint, shown};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The service that the credentials are for. A service that is not at AWS also serves as STS, unless
/// the settings name another.
#[derive(Clone)]
pub struct Service {
    /// The service's endpoint, unless the service is at AWS.
    pub endpoint: Option<Endpoint>,
    /// The URL of STS, if the configuration has one. It wins over the environment.
    pub sts: Option<Endpoint>,
    /// The service's Region.
    pub region: String,
}

pub(crate) struct Sts {
    endpoint: Endpoint,
    region: String,
}

/// Any response of STS.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Element {
    #[serde(
        alias = "AssumeRoleResult",
        alias = "AssumeRoleWithWebIdentityResult",
        alias = "Error"
    )]
    credentials: Option<Box<Element>>,
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
    session_token: Option<String>,
    expiration: String,
    code: String,
    message: String,
}

fn innermost(body: &[u8]) -> Element {
    // The limit keeps the parser from nesting deeply.
    let is_small = body.split(|byte| *byte == b'<').count() <= 200;
    let parsed = is_small.then(|| quick_xml::de::from_reader(body).ok()).flatten();
    let mut element: Element = parsed.unwrap_or_default();
    while let Some(inner) = element.credentials.take() {
        element = *inner;
    }
    element
}

/// Returns the domain of a Region's partition.
fn domain_of(region: &str) -> &'static str {
    const DOMAINS: [(&str, &str); 6] = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
        ("us-isof-", "csp.hci.ic.gov"),
    ];
    let other = DOMAINS.into_iter().find(|(prefix, _)| region.starts_with(prefix));
    other.map_or("amazonaws.com", |(_, domain)| domain)
}

impl Sts {
    pub fn new(service: &Service, settings: &StsSettings) -> Result<Self, CredentialsError> {
        let region = settings.region.as_ref().unwrap_or(&service.region);
        let named = |url: &str| {
            let ca_file: Option<PathBuf> = settings.ca_file.clone();
            Endpoint::new(url, ca_file, "AWS_CA_BUNDLE").map_err(|why| {
                Settings(format!("the URL of STS (AWS_ENDPOINT_URL_STS, or endpoint_url) {why}"))
            })
        };
        let is_name = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let (endpoint, region) = match (&service.sts, &settings.url, &service.endpoint) {
            (Some(own), ..) | (_, None, Some(own)) => (own.clone(), &service.region),
            (_, Some(url), Some(own)) if own.to_string() == url.trim_end_matches('/') => {
                (own.clone(), &service.region)
            }
            (_, Some(url), _) => (named(url)?, region),
            _ if !is_name => return Err(Settings("the Region of STS is no name".into())),
            _ => (named(&format!("https://sts.{region}.{}", domain_of(region)))?, region),
        };
        Ok(Self { endpoint, region: region.clone() })
    }

    pub async fn assume(&self, role: &Role, keys: &Keys) -> Result<Issued, CredentialsError> {
        let (form, head) = (form("AssumeRole", role), self.head());
        let head = keys.sign(head, ("sts", &self.region), form.as_bytes());
        self.call(role, head, form, &keys.secrets(), "the source's permission").await
    }

    pub async fn assume_with_token(
        &self,
        role: &Role,
        file: &Path,
    ) -> Result<Issued, CredentialsError> {
        let file = file.to_owned();
        let read = move || Input::file(file, Kind::WEB_IDENTITY_TOKEN)?.web_identity_token();
        let token = RealEnv.blocking(read).await?;
        let form =
            [&form("AssumeRoleWithWebIdentity", role), "&WebIdentityToken=", &token].concat();
        let head = self.head().body(()).map(|request| request.into_parts().0);
        self.call(role, head, form, &[&token], "the token").await
    }

    fn head(&self) -> http::request::Builder {
        self.endpoint.head("application/x-www-form-urlencoded")
    }

    async fn call(
        &self,
        role: &Role,
        head: Result<http::request::Parts, http::Error>,
        form: String,
        secrets: &[&str],
        suspect: &str,
    ) -> Result<Issued, CredentialsError> {
        let failed = |why: String| format!("{}: {why}", self.endpoint);
        let head = head.map_err(|error| Settings(failed(error.to_string())))?;
        let sent = self.endpoint.send(head, Bytes::from_owner(Zeroizing::new(form.into_bytes())));
        let silent = || Unavailable(failed(format!("no response within {} s", TIMEOUT.as_secs())));
        let (head, body) =
            RealEnv.timeout(TIMEOUT, sent).await.ok_or_else(silent)?.map_err(Unavailable)?;
        let found = innermost(&body);
        let values = [found.access_key_id, found.secret_access_key, found.session_token];
        let values = values.map(|value| value.map(Zeroizing::new));
        let keys =
            Keys::new(values.each_ref().map(|it| it.as_ref().map(|it| it.as_str())), [""; 3]);
        if let Some(keys) = keys.ok().filter(|it| head.status.is_success() && it.token.is_some()) {
            // The lifetime is by the clock of STS, since this machine's may be wrong.
            let date = head.headers.get(http::header::DATE).and_then(|it| it.to_str().ok());
            let date = date.and_then(|date| OffsetDateTime::parse(date, &Rfc2822).ok());
            let now = date.map_or(RealEnv.wall_now_ms() / 1000, OffsetDateTime::unix_timestamp);
            let asked = Duration::from_secs(role.seconds.into());
            return Ok((keys, Some(lifetime(&found.expiration, now).unwrap_or(asked))));
        }
        let [code, message] = [found.code, found.message].map(|text| shown(&text, secrets));
        let (status, role) = (head.status.as_u16(), shown(&role.arn, secrets));
        let why = failed(match code.as_str() {
            "" => format!(
                "no session ({status}): check that STS serves there, or set AWS_ENDPOINT_URL_STS"
            ),
            _ => format!(
                "no session ({status} {code}): check {suspect}, and the trust policy of {role} ({message})"
            ),
        });
        let passes = status == 429
            || status >= 500
            || ["Throttling", "IDPCommunicationError"].contains(&&*code);
        Err(if passes { Unavailable(why) } else { Refused(why) })
    }
}

fn form(action: &str, role: &Role) -> String {
    let seconds = role.seconds.to_string();
    let mut parameters = vec![
        ("Action", action),
        ("Version", "2011-06-15"),
        ("DurationSeconds", &seconds),
        ("RoleArn", &role.arn),
        ("RoleSessionName", &role.session_name),
    ];
    parameters.extend(role.external_id.as_deref().map(|id| ("ExternalId", id)));
    let query: Query =
        parameters.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    canonical_query(&query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_responses_of_sts() {
        let sample = "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>a</AccessKeyId>\
                      </Credentials></AssumeRoleResult></AssumeRoleResponse>";
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            let found = innermost(bytes);
            assert!(found.credentials.is_none());
            found.access_key_id.is_some()
        });
    }
}
