//! The settings of `--protocol aws`, from the options and the variables of AWS's SDKs. There is no
//! default endpoint.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use keyward_credentials::{Origin, Provider, Service, profile_region};
use keyward_load::aws::{Authorities, AwsConfig, Credentials, Endpoint};
use keyward_terminal::{ConnectArgs, Failure, pem};

use super::options::{BenchCommand, OPERATOR_OPTIONS, WEB_IDENTITY_OPTIONS, reject_options};

const URL_SOURCES: &str = "--endpoint-url (AWS_ENDPOINT_URL_KMS or AWS_ENDPOINT_URL)";
const CREDENTIALS_HINT: &str =
    "the bench takes the credentials of the environment or of the AWS profile";

/// Returns the first of these variables that is set. As in the SDKs, an empty one is not.
fn variable(names: &[&str]) -> Option<String> {
    let value = names.iter().filter_map(std::env::var_os).find(|value| !value.is_empty());
    value.map(|value| value.to_string_lossy().into_owned())
}

pub async fn config(command: &BenchCommand, connect: &ConnectArgs) -> Result<AwsConfig, Failure> {
    reject_options(&WEB_IDENTITY_OPTIONS, "with --protocol aws", CREDENTIALS_HINT)?;
    if !command.observes() {
        let next = "name the server with --endpoint-url. To read its CPU time and quotas over \
                    gRPC, add --observe";
        reject_options(&OPERATOR_OPTIONS, "with --protocol aws alone", next)?;
    }
    if command.endpoint_url.is_empty() {
        reject_options(&["--profile"], "on the URL of --protocol aws", "add --endpoint-url")?;
    }
    let endpoints = endpoints(command)?;
    let has_tls = endpoints.iter().any(Endpoint::has_tls);
    if !has_tls && !command.observes() {
        reject_options(&["--ca"], "with http://", "omit it, or use https://")?;
    }
    let region = match &command.region {
        Some(region) => region.clone(),
        None => profile_region()?.ok_or_else(|| {
            Failure::usage("--region (AWS_REGION or AWS_DEFAULT_REGION) is missing")
                .next("give the Region of the server, such as us-east-1")
        })?,
    };
    let ca = variable(&["AWS_CA_BUNDLE"]).map(PathBuf::from).or_else(|| connect.ca.clone());
    let first =
        keyward_credentials::Endpoint::on_any_network(&endpoints[0].to_string(), ca, "--ca");
    let endpoint = first.ok().filter(|first| !first.is_at_aws());
    let service = Service { endpoint, sts: None, region: region.clone() };
    Ok(AwsConfig {
        endpoints,
        region,
        credentials: Credentials::of(Provider::new(Origin::Ambient, service), |error| {
            keyward_terminal::output::errln!("warning: cannot renew the credentials: {error}")
        })
        .await?,
        authorities: Authorities::new(if has_tls { authorities(connect)? } else { Vec::new() }),
        http: command.protocol().http(),
        connections: NonZeroUsize::MIN,
        timeout: Duration::from_secs(connect.timeout),
    })
}

fn endpoints(command: &BenchCommand) -> Result<Vec<Endpoint>, Failure> {
    let urls = match &command.endpoint_url[..] {
        [] => Vec::from_iter(variable(&["AWS_ENDPOINT_URL_KMS", "AWS_ENDPOINT_URL"])),
        given => given.to_vec(),
    };
    if urls.is_empty() {
        return Err(Failure::usage(format!("{URL_SOURCES} is missing"))
            .next("give the URL of a node's AWS port, of a load balancer, or of another server"));
    }
    let endpoints: Result<_, _> = urls.iter().map(|url| Endpoint::parse(url)).collect();
    endpoints.map_err(|e| Failure::usage(e.to_string()).next(format!("correct {URL_SOURCES}")))
}

/// Reads both CA files, because a load balancer may have another authority than its nodes.
fn authorities(connect: &ConnectArgs) -> Result<Vec<Vec<u8>>, Failure> {
    let mut files = Vec::from_iter(connect.ca.clone());
    files.extend(variable(&["AWS_CA_BUNDLE"]).map(PathBuf::from));
    if files.is_empty() {
        files.push(keyward_outgoing::host_authorities_file().ok_or_else(|| {
            Failure::usage("this system has no CA certificates")
                .next("pass --ca, or set AWS_CA_BUNDLE")
        })?);
    }
    Ok(files.iter().map(|file| pem::authorities(file)).collect::<Result<Vec<_>, _>>()?.concat())
}
