//! An access key, or the keys of a session.

use std::time::Duration;

use http::request::{Builder, Parts};
use keyward_env::{Env, RealEnv};
use keyward_sigv4::Signer;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;
use zeroize::Zeroizing;

const VALUE_BYTES_MAX: usize = 16 << 10;

/// The credentials that sign a request. Each value is valid in a header.
pub struct Keys {
    /// The id of the access key.
    pub id: Zeroizing<String>,
    /// Its secret.
    pub secret: Zeroizing<String>,
    /// The token of a session.
    pub token: Option<Zeroizing<String>>,
}

/// Keys that were just obtained, and how long they last.
pub(crate) type Issued = (Keys, Option<Duration>);

impl Keys {
    /// `names` are what the source calls the three values. The error names the one that is wrong.
    pub(crate) fn new(values: [Option<&str>; 3], names: [&str; 3]) -> Result<Self, String> {
        let value = |at: usize| {
            let Some(value) = values[at].map(str::trim).filter(|it| !it.is_empty()) else {
                return Ok(None);
            };
            let why = match value.chars().find(|it| !it.is_ascii_graphic()) {
                Some(odd) => keyward_input::invisible(odd)
                    .map_or("spaces or special characters".to_owned(), |name| name.to_string()),
                None if value.len() > VALUE_BYTES_MAX => format!("over {VALUE_BYTES_MAX} bytes"),
                None => return Ok(Some(Zeroizing::new(value.to_owned()))),
            };
            Err(format!("{} is invalid: it has {why}", names[at]))
        };
        let required = |at: usize| value(at)?.ok_or_else(|| format!("{} is missing", names[at]));
        Ok(Self { id: required(0)?, secret: required(1)?, token: value(2)? })
    }

    /// Signs a request to a service in a Region.
    pub fn sign(
        &self,
        mut head: Builder,
        (service, region): (&str, &str),
        body: &[u8],
    ) -> Result<Parts, http::Error> {
        if let Some(token) = &self.token {
            head = head.header("x-amz-security-token", token.as_str());
        }
        let mut head = head.body(())?.into_parts().0;
        let signer = Signer { access_key_id: &self.id, secret: &self.secret, region, service };
        signer.sign(&mut head, body, RealEnv.wall_now_ms() / 1000)?;
        Ok(head)
    }

    /// Returns what no message may quote.
    #[must_use]
    pub fn secrets(&self) -> Vec<&str> {
        self.token.iter().chain([&self.secret]).map(|secret| secret.as_str()).collect()
    }
}

/// Returns the time from `now`, in seconds since 1970, until a time in ISO 8601.
pub(crate) fn lifetime(expiration: &str, now: i64) -> Option<Duration> {
    let expiration = expiration.trim().replacen(' ', "T", 1).replace("UTC", "Z");
    let end = OffsetDateTime::parse(&expiration, &Iso8601::DEFAULT).ok()?.unix_timestamp();
    Some(Duration::from_secs(u64::try_from(end - now).unwrap_or(0)))
}
