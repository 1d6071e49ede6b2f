//! The configuration file. `deploy/keyward-s3.toml` describes each setting.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};

use http::uri::{Authority, Scheme, Uri};
use keyward_input::{Input, InputError, Kind};
use keyward_model::{AccountId, Region};
use serde::Deserialize;
use zeroize::Zeroizing;

const BUCKET_KEY_SECONDS_MAX: u64 = 3600;
/// The name in `[account_bytes]` for each account that is not listed.
pub const OTHER_ACCOUNTS: &str = "default";

/// Why the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use {}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    #[error("cannot listen on {0}: {1}; change `listen`")]
    Listen(SocketAddr, std::io::Error),
    #[error("cannot set up the process: {0}")]
    Process(#[from] std::io::Error),
}

/// Reads a file, and returns what `parse` finds in it.
pub fn read<T>(
    path: &Path,
    kind: Kind,
    parse: impl FnOnce(&Input) -> Result<T, InputError>,
) -> Result<T, StartError> {
    let parsed = Input::file(path, kind).and_then(|file| parse(&file));
    parsed.map_err(|error| unusable(path, error.detail()))
}

/// Logs a warning if others have access to a file with a secret.
pub fn warn_if_exposed(path: &Path) {
    if let Some(exposure) = keyward_input::exposure(path) {
        tracing::warn!("{exposure}");
    }
}

pub fn unusable(path: &Path, problem: impl Display) -> StartError {
    StartError::File { path: path.into(), problem: problem.to_string() }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub region: String,
    pub listen: SocketAddr,
    pub data: PathBuf,
    #[serde(default = "default_bucket_key_seconds")]
    pub bucket_key_seconds: u64,
    #[serde(default = "encrypts_by_default")]
    pub encrypt_new_buckets: bool,
    /// The most bytes that an account can store, by its id or [`OTHER_ACCOUNTS`].
    #[serde(default)]
    pub account_bytes: BTreeMap<String, u64>,
    pub tls: TlsConfig,
    pub keyward: KeywardConfig,
    #[serde(default)]
    pub peers: BTreeMap<String, PeerConfig>,
}

fn encrypts_by_default() -> bool {
    true
}

fn default_bucket_key_seconds() -> u64 {
    300
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeywardConfig {
    pub endpoints: Vec<Endpoint>,
    pub authority: PathBuf,
    pub credentials: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerConfig {
    pub endpoint: Endpoint,
    pub authority: PathBuf,
    pub secret_file: PathBuf,
}

/// A URL without a path. It has TLS unless its host is a loopback address.
#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct Endpoint {
    scheme: Scheme,
    pub authority: Authority,
}

impl Endpoint {
    pub fn url(&self, path_and_query: &str) -> http::Result<Uri> {
        let Self { scheme, authority } = self.clone();
        Uri::builder().scheme(scheme).authority(authority).path_and_query(path_and_query).build()
    }
}

impl TryFrom<String> for Endpoint {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parse = || {
            let parts = text.parse::<Uri>().ok()?.into_parts();
            let (scheme, authority) = (parts.scheme?, parts.authority?);
            let address = authority.host().trim_matches(['[', ']']).parse::<IpAddr>();
            let is_private =
                scheme == Scheme::HTTPS || scheme == Scheme::HTTP && address.ok()?.is_loopback();
            (is_private && parts.path_and_query? == "/").then_some(Self { scheme, authority })
        };
        parse().ok_or_else(|| {
            format!("invalid endpoint {text:?}: use https://HOST:PORT or http://127.0.0.1:PORT")
        })
    }
}

/// A text that is wiped when dropped, and cannot be printed by mistake.
#[derive(Deserialize)]
#[serde(from = "String")]
pub struct Secret(pub Zeroizing<String>);

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl Secret {
    pub fn read(path: &Path) -> Result<Self, StartError> {
        warn_if_exposed(path);
        read(path, Kind::SECRET, Input::text).map(|text| text.to_owned().into())
    }
}

/// Returns where a TOML text has the last of these nested keys.
fn span_of(text: &str, keys: &[&str]) -> Option<Range<usize>> {
    let document = toml::de::DeTable::parse(text).ok()?;
    let (mut table, mut span) = (Some(document.get_ref()), None);
    for name in keys {
        let (key, value) = table?.iter().find(|(key, _)| key.get_ref() == name)?;
        (table, span) = (value.get_ref().as_table(), Some(key.span()));
    }
    span
}

impl Config {
    pub fn load(path: &Path) -> Result<Self, StartError> {
        let mut config: Self = read(path, Kind::CONFIGURATION, |file| {
            let text = file.text()?;
            let config: Self = toml::from_str(&text)
                .map_err(|error| text.toml_error(error.span(), error.message()))?;
            config.check().map_err(|(keys, why)| text.toml_error(span_of(&text, &keys), &why))?;
            Ok(config)
        })?;
        let Self { data, tls, keyward, peers, .. } = &mut config;
        let own = [
            data,
            &mut tls.certificate,
            &mut tls.key,
            &mut keyward.authority,
            &mut keyward.credentials,
        ];
        for file in peers
            .values_mut()
            .flat_map(|peer| [&mut peer.authority, &mut peer.secret_file])
            .chain(own)
        {
            *file = path.parent().unwrap_or(path).join(&file);
        }
        Ok(config)
    }

    /// Fails with the keys that lead to the wrong setting, and the cause.
    fn check(&self) -> Result<(), (Vec<&str>, String)> {
        self.region.parse::<Region>().map_err(|error| (vec!["region"], error.to_string()))?;
        for region in self.peers.keys().map(String::as_str) {
            region.parse::<Region>().map_err(|error| (vec!["peers", region], error.to_string()))?;
        }
        if self.peers.contains_key(&self.region) {
            let why = format!("[peers.{}] names this server's Region: remove it", self.region);
            return Err((vec!["peers", &self.region], why));
        }
        let is_known =
            |name: &&String| *name == OTHER_ACCOUNTS || name.parse::<AccountId>().is_ok();
        if let Some(name) = self.account_bytes.keys().find(|name| !is_known(name)) {
            let why = format!(
                "[account_bytes] has {name:?}: use an account id of 12 digits, or {OTHER_ACCOUNTS}"
            );
            return Err((vec!["account_bytes", name], why));
        }
        if self.keyward.endpoints.is_empty() {
            let why = "keyward.endpoints is empty: list the AWS endpoints of the nodes";
            return Err((vec!["keyward", "endpoints"], why.into()));
        }
        match self.bucket_key_seconds {
            0..=BUCKET_KEY_SECONDS_MAX => Ok(()),
            other => {
                let why =
                    format!("bucket_key_seconds is {other}: use 0 to {BUCKET_KEY_SECONDS_MAX}");
                Err((vec!["bucket_key_seconds"], why))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_valid() {
        let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy");
        let config = Config::load(&deploy.join("keyward-s3.toml")).unwrap();
        assert_eq!(config.tls.key, deploy.join("server.key"));
        assert!(config.encrypt_new_buckets);
    }

    #[test]
    fn only_loopback_endpoints_can_lack_tls() {
        let is_valid = |url: &str| Endpoint::try_from(url.to_owned()).is_ok();
        assert_eq!(["https://a:1", "http://127.0.0.1:1/", "http://[::1]"].map(is_valid), [true; 3]);
        assert_eq!(["http://a", "http://10.0.0.1", "https://a/b", "a:1"].map(is_valid), [false; 4]);
    }

    #[test]
    fn fuzz_s3_configuration() {
        let sample = include_str!("../../../../deploy/keyward-s3.toml");
        let lines = sample.lines().filter(|line| !line.starts_with('#'));
        let sample = lines.collect::<Vec<_>>().join("\n");
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let Ok(config) = toml::from_str::<Config>(&text) else { return false };
            assert!(config.keyward.endpoints.iter().all(|endpoint| endpoint.url("/").is_ok()));
            config.check().map_err(|(keys, _)| assert!(span_of(&text, &keys).is_some())).is_ok()
        });
    }
}
