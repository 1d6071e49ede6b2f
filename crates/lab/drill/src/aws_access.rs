//! The endpoints and access keys of the loads that call in AWS's protocol.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

use keyward_client::Retry;
use keyward_credentials::{Origin, Provider, Service};
use keyward_env::{Env, RealEnv};
use keyward_load::aws::{Authorities, AwsClient, AwsConfig, Credentials, Endpoint, HttpVersion};
use keyward_load::{Attempts, Call, ClientConnection};
use keyward_proto::v1;
use keyward_terminal::{Failure, pem};

use super::definition::{Drill, LoadDefinition};
use super::deployment::{CALL_TIMEOUT, COMMAND_TIMEOUT, Deployment};
use super::provision::REPLICATION_TIMEOUT;

/// The most HTTP/1.1 connections of a client to one endpoint.
const CONNECTIONS_MAX: NonZeroUsize = NonZeroUsize::new(32).expect("not zero");
/// A node throttles an address that has more than ten rejected calls a second.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const ACCESS_KEY: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

pub fn connect(config: &AwsConfig) -> Result<ClientConnection, Failure> {
    AwsClient::new(config.clone()).map(ClientConnection::aws).map_err(Failure::from_error)
}

impl Deployment {
    /// Prepares the loads in Regions that the drill has started. Its principals get access keys.
    pub async fn provision_aws_loads(&mut self, drill: &Drill) -> Result<(), Failure> {
        let mut created = BTreeMap::new();
        for load in drill.load.iter().filter(|load| load.uses_aws() || load.program.is_some()) {
            let Some(dev) = &self.dev else { break };
            let (urls, mut variables) = dev.aws_access(load.region.get_ref())?;
            if let Some(name) = load.principal.as_ref().map(|name| name.get_ref().as_str()) {
                if !created.contains_key(name) {
                    created.insert(name, self.create_access_key(name).await?);
                }
                variables.extend(ACCESS_KEY.into_iter().zip(created[name].clone()));
            }
            let [id, secret] =
                ACCESS_KEY.map(|name| variables.get(name).map_or("", String::as_str));
            let credentials = Credentials::new(id, secret, None).map_err(Failure::from_error)?;
            self.aws_variables.insert(load.name.get_ref().clone(), variables);
            let config = config(load, &urls, credentials, Vec::new())?;
            self.add_aws_load(load, config, REPLICATION_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Prepares the loads in an existing deployment. `dir` is the directory of the drill's file.
    pub async fn attach_aws_loads(&mut self, drill: &Drill, dir: &Path) -> Result<(), Failure> {
        for load in drill.load.iter().filter(|load| load.program.is_some()) {
            let (Some(region), Some(file)) =
                (drill.attached_region(load), drill.aws_credentials_file(load))
            else {
                continue;
            };
            let Some(url) = region.aws_endpoints.first() else { continue };
            let (name, path) =
                (region.name.get_ref(), |file: &String| dir.join(file).display().to_string());
            let ca = region.aws_ca.as_ref().map(|file| path(file.get_ref()));
            let ca = ca
                .or(self.region(name)?.environment(None).remove("KEYWARD_CA"))
                .unwrap_or_default();
            let variables = [
                ("AWS_ENDPOINT_URL_KMS", url.get_ref().clone()),
                ("AWS_ENDPOINT_URL_STS", url.get_ref().clone()),
                ("AWS_ENDPOINT_URL_IAM", url.get_ref().clone()),
                ("AWS_SHARED_CREDENTIALS_FILE", path(file.get_ref())),
                ("AWS_REGION", name.clone()),
                ("AWS_DEFAULT_REGION", name.clone()),
                ("AWS_CA_BUNDLE", ca),
            ];
            self.aws_variables.insert(load.name.get_ref().clone(), variables.into());
        }
        for load in drill.aws_loads() {
            let checked = "the check of the drill requires it";
            let region = drill.attached_region(load).expect(checked);
            let path = dir.join(drill.aws_credentials_file(load).expect(checked).get_ref());
            pem::warn_if_exposed(&path);
            let name = region.name.get_ref();
            let ca = region.aws_ca.as_ref().map(|file| dir.join(file.get_ref()));
            let ca =
                ca.or(self.region(name)?.environment(None).remove("KEYWARD_CA").map(Into::into));
            let endpoint = region.aws_endpoints.first().and_then(|url| {
                keyward_credentials::Endpoint::on_any_network(url.get_ref(), ca, "aws_ca").ok()
            });
            let service = Service { endpoint, sts: None, region: name.clone() };
            let credentials =
                Credentials::of(Provider::new(Origin::File(path), service), |error| {
                    keyward_terminal::output::errln!(
                        "warning: cannot renew the credentials: {error}"
                    )
                })
                .await?;
            let authorities = match &region.aws_ca {
                Some(file) => pem::authorities(&dir.join(file.get_ref()))?,
                None => self.region(region.name.get_ref())?.authorities()?,
            };
            let urls: Vec<_> =
                region.aws_endpoints.iter().map(|url| url.get_ref().clone()).collect();
            let config = config(load, &urls, credentials, authorities)?;
            self.add_aws_load(load, config, Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Creates an access key in the principal's home, the first Region.
    async fn create_access_key(&self, principal: &str) -> Result<[String; 2], Failure> {
        let operator = self.regions[0].operator_client(COMMAND_TIMEOUT)?;
        let request = v1::CreateAccessKeyRequest {
            arn: self.principals[principal].arn.clone(),
            local: false,
        };
        let key =
            operator
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.create_access_key(r).await
                })
                .await?;
        Ok([key.access_key_id, key.secret_access_key])
    }

    /// Keeps the settings of a load, if its Region accepts them within `patience`.
    async fn add_aws_load(
        &mut self,
        load: &LoadDefinition,
        config: AwsConfig,
        patience: Duration,
    ) -> Result<(), Failure> {
        let (client, end) = (connect(&config)?, RealEnv.boot_now() + patience);
        let call = Call::DescribeKey { key: self.key_id(load.key.get_ref()) };
        let name = load.name.get_ref();
        // `AccessDeniedException` ends the wait too: it proves that the caller was authenticated.
        while let Err(error) = client.call(call, Attempts::UntilTimeout).await
            && error.code.as_deref() != Some("AccessDeniedException")
        {
            if RealEnv.boot_now() >= end {
                let failure = Failure::new(format!("load {name} cannot call its Region: {error}"));
                return Err(match self.dev {
                    Some(_) => failure,
                    None => failure.next("check aws_endpoints, aws_ca and aws_credentials"),
                });
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        self.aws_loads.insert(name.clone(), config);
        Ok(())
    }
}

fn config(
    load: &LoadDefinition,
    urls: &[String],
    credentials: Credentials,
    authorities: Vec<Vec<u8>>,
) -> Result<AwsConfig, Failure> {
    let urls: Vec<_> = match load.node_numbers() {
        [] => urls.iter().collect(),
        nodes => nodes.iter().map(|node| &urls[usize::from(*node) - 1]).collect(),
    };
    let endpoints: Result<_, _> = urls.into_iter().map(|url| Endpoint::parse(url)).collect();
    let http = load.http.as_ref().map(|http| *http.get_ref()).unwrap_or_default();
    Ok(AwsConfig {
        endpoints: endpoints.map_err(Failure::from_error)?,
        region: load.region.get_ref().clone(),
        credentials,
        authorities: Authorities::new(authorities),
        http,
        connections: if http == HttpVersion::Http1 { CONNECTIONS_MAX } else { NonZeroUsize::MIN },
        timeout: CALL_TIMEOUT,
    })
}
