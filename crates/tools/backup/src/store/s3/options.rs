//! The settings and the credentials of an S3-compatible store.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use http::Uri;
use keyward_credentials::{Origin, Provider, Service};
use keyward_input::{Input, Kind, system_authorities_file};
use keyward_outgoing::{Trust, check_proxy, host_authorities_file};
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

use super::http::Endpoint;

/// The options for a store `s3://BUCKET/PREFIX`.
#[derive(Args, Clone, Debug)]
pub struct S3Options {
    /// URL of the store, such as `https://s3.eu-west-1.amazonaws.com`
    #[arg(long, env = "KEYWARD_BACKUP_S3_ENDPOINT", value_name = "URL", help_heading = "S3")]
    #[arg(hide_env_values = true)]
    s3_endpoint: Option<String>,
    /// The store's Region, for signatures
    #[arg(long, env = "KEYWARD_BACKUP_S3_REGION", value_name = "NAME", help_heading = "S3")]
    #[arg(default_value = "us-east-1")]
    s3_region: String,
    /// Authorities of the store's certificate (PEM) [default: those of the system]
    #[arg(long, env = "KEYWARD_BACKUP_S3_CA", value_name = "FILE", help_heading = "S3")]
    s3_ca: Option<PathBuf>,
    /// Credentials file of the AWS CLI; AWS_PROFILE selects its profile [default: the credentials
    /// of the environment or of the AWS profile]
    #[arg(long, env = "KEYWARD_BACKUP_S3_CREDENTIALS", value_name = "FILE", help_heading = "S3")]
    s3_credentials: Option<PathBuf>,
    /// Allow an endpoint without TLS on another machine. The network can then read the audit trails
    #[arg(long, env = "KEYWARD_BACKUP_S3_ALLOW_HTTP", help_heading = "S3")]
    #[arg(value_parser = BoolishValueParser::new())]
    s3_allow_http: bool,
    /// Put the bucket before the endpoint's host, instead of into the path
    #[arg(long, env = "KEYWARD_BACKUP_S3_VIRTUAL_HOSTED", help_heading = "S3")]
    #[arg(value_parser = BoolishValueParser::new())]
    pub(super) s3_virtual_hosted: bool,
    /// Ask the store to encrypt each object that is written, as a bucket's policy may demand
    #[arg(long, env = "KEYWARD_BACKUP_S3_SSE", value_name = "KIND", help_heading = "S3")]
    #[arg(value_parser = ["AES256", "aws:kms", "aws:kms:dsse"])]
    s3_sse: Option<String>,
    /// The store's KMS key for that. Never use a key of the Region that you back up
    #[arg(long, env = "KEYWARD_BACKUP_S3_SSE_KEY", value_name = "KEY", help_heading = "S3")]
    s3_sse_key: Option<String>,
    /// Read a bucket with versioning as the job wrote it, whatever was deleted or overwritten since
    #[arg(long, help_heading = "S3")]
    pub(super) s3_versions: bool,
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

impl S3Options {
    /// Returns the headers that ask for encryption.
    pub(super) fn encryption(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let has_kms = self.s3_sse.as_ref().is_some_and(|kind| kind != "AES256");
        let is_valid = |key: &String| {
            (1..=2048).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic())
        };
        if self.s3_sse_key.as_ref().is_some_and(|key| !has_kms || !is_valid(key)) {
            return Err(Failure::usage(
                "--s3-sse-key needs --s3-sse aws:kms, and a key's id or ARN of at most 2,048 bytes",
            ));
        }
        let headers = [
            ("x-amz-server-side-encryption", &self.s3_sse),
            ("x-amz-server-side-encryption-aws-kms-key-id", &self.s3_sse_key),
        ];
        Ok(headers.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect())
    }

    pub(super) fn endpoint(&self, bucket: &str, timeout: Duration) -> Result<Endpoint, Failure> {
        let example = "pass --s3-endpoint (KEYWARD_BACKUP_S3_ENDPOINT) a URL such as \
                       https://s3.eu-west-1.amazonaws.com, without the bucket";
        let wrong = |why: &str| Failure::usage(why).next(example);
        let text =
            self.s3_endpoint.as_deref().ok_or_else(|| wrong("the S3 endpoint is missing"))?;
        // The text is not quoted, because it may contain a password.
        let invalid = || wrong("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]");
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(authority), "/", None) =
            (uri.scheme_str(), uri.authority(), uri.path(), uri.query())
        else {
            return Err(invalid());
        };
        let (host, port) = (authority.host(), authority.port_u16());
        if host.is_empty()
            || authority.as_str() != port.map_or(host.into(), |p| format!("{host}:{p}"))
        {
            return Err(invalid());
        }
        let is_tls = scheme == "https";
        if !is_tls && !self.s3_allow_http && !is_loopback(host) {
            return Err(Failure::usage(format!("http://{authority} has no TLS"))
                .next("use https://, or pass --s3-allow-http if you trust the network"));
        }
        let region = &self.s3_region;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=64).contains(&region.len()) || !region.bytes().all(is_allowed) {
            return Err(Failure::usage("--s3-region must be a name such as eu-west-1"));
        }
        if self.s3_virtual_hosted && host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
            return Err(wrong(
                "--s3-virtual-hosted needs an endpoint with a name, not an IP address",
            ));
        }
        // Stores verify the signature of a host without its default port.
        let is_default = port == Some(if is_tls { 443 } else { 80 });
        let host = if is_default { host } else { authority.as_str() };
        let host =
            &if self.s3_virtual_hosted { format!("{bucket}.{host}") } else { host.to_owned() };
        check_proxy().map_err(|error| Failure::usage(error.to_string()))?;
        let roots = if is_tls { self.roots()? } else { Trust::new(Vec::new()) };
        Ok(Endpoint::new((scheme, host), region, self.credentials(text)?, roots, timeout))
    }

    fn roots(&self) -> Result<Trust, Failure> {
        let path = self.s3_ca.clone().or_else(system_authorities_file);
        let path = path.or_else(host_authorities_file).ok_or_else(|| {
            Failure::new("this system has no trusted authorities")
                .next("install the package ca-certificates, or pass --s3-ca")
        })?;
        let file = Input::file(&path, Kind::PEM)?;
        let mut authorities = file.authorities()?;
        // SSL_CERT_FILE only adds to these: a job that has it for another purpose must keep its store.
        if let Some(named) =
            host_authorities_file().filter(|it| self.s3_ca.is_none() && *it != path)
        {
            match Input::file(named, Kind::PEM).and_then(|file| file.authorities()) {
                Ok(further) => authorities.extend(further),
                Err(error) => errln!("warning: SSL_CERT_FILE is ignored: {error}"),
            }
        }
        if self.s3_ca.is_none() {
            authorities.extend(keyward_outgoing::directory_authorities());
        }
        let roots = Trust::new(authorities);
        match roots.is_empty() {
            true => Err(file.error("it has no certificate that TLS can use").into()),
            false => Ok(roots),
        }
    }

    fn credentials(&self, url: &str) -> Result<Provider, Failure> {
        let store =
            keyward_credentials::Endpoint::on_any_network(url, self.s3_ca.clone(), "--s3-ca");
        let endpoint = store.ok().filter(|store| !store.is_at_aws());
        let service = Service { endpoint, sts: None, region: self.s3_region.clone() };
        let origin = self.s3_credentials.clone().map_or(Origin::Ambient, Origin::File);
        Ok(Provider::checked(origin, service)?)
    }
}
