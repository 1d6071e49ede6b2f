//! Access to a Region: the endpoints and credentials that `keyward` reads from its environment.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use keyward_client::{Client, ClientConfig};
use keyward_terminal::{Failure, pem};

use super::definition::{AttachedRegion, SpannedString};

/// The environment variables for the endpoints and credentials of a Region.
const VARIABLES: [&str; 6] = [
    "KEYWARD_ENDPOINTS",
    "KEYWARD_CA",
    "KEYWARD_CERT",
    "KEYWARD_KEY",
    "KEYWARD_OPERATOR_CERT",
    "KEYWARD_OPERATOR_KEY",
];

/// The paths of a principal's certificate and private key.
#[derive(Clone, Debug)]
pub struct CredentialFiles {
    pub certificate: String,
    pub private_key: String,
}

/// The endpoints and credentials of a Region.
#[derive(Clone, Debug)]
pub struct RegionAccess {
    /// The name of the Region.
    pub name: String,
    environment: BTreeMap<&'static str, String>,
}

impl RegionAccess {
    /// Returns the access to a development Region.
    pub fn new(name: &str, environment: [(&'static str, String); 6]) -> Self {
        Self { name: name.to_owned(), environment: environment.into() }
    }

    /// Returns the access to an existing Region. `dir` is the directory of the drill's file.
    pub fn attached(region: &AttachedRegion, dir: &Path) -> Result<Self, Failure> {
        let name = region.name.get_ref().clone();
        let environment = match &region.env_prefix {
            Some(prefix) => read_environment(&name, prefix.get_ref())?,
            None => {
                let path = |file: &Option<SpannedString>| {
                    file.as_ref().map(|file| dir.join(file.get_ref()).display().to_string())
                };
                let values = [
                    Some(region.endpoints.join(",")),
                    path(&region.ca),
                    path(&region.certificate),
                    path(&region.private_key),
                    path(&region.operator_certificate),
                    path(&region.operator_key),
                ];
                VARIABLES.into_iter().zip(values).filter_map(|(n, v)| Some((n, v?))).collect()
            }
        };
        Ok(Self { name, environment })
    }

    /// Returns the environment for `keyward` and other programs. The default principal is the one
    /// that runs the steps.
    pub fn environment(
        &self,
        credentials: Option<&CredentialFiles>,
    ) -> BTreeMap<&'static str, String> {
        let mut environment = self.environment.clone();
        if let Some(credentials) = credentials {
            environment.insert("KEYWARD_CERT", credentials.certificate.clone());
            environment.insert("KEYWARD_KEY", credentials.private_key.clone());
        }
        environment
    }

    fn get(&self, variable: &str) -> Result<&str, Failure> {
        let value = self.environment.get(variable).filter(|value| !value.is_empty());
        value
            .map(String::as_str)
            .ok_or_else(|| Failure::new(format!("{variable} of {} is not set", self.name)))
    }

    fn connect(
        &self,
        (certificate, private_key): (&str, &str),
        nodes: &[u16],
        timeout: Duration,
    ) -> Result<Client, Failure> {
        let all: Vec<String> = self
            .get("KEYWARD_ENDPOINTS")?
            .split(',')
            .map(|endpoint| endpoint.trim().to_owned())
            .collect();
        let endpoints = match nodes {
            [] => all,
            some => some
                .iter()
                .map(|node| {
                    let at = usize::from(*node).checked_sub(1);
                    at.and_then(|at| all.get(at)).cloned().ok_or_else(|| {
                        Failure::new(format!(
                            "{} has no node {node}: its nodes are 1 to {}",
                            self.name,
                            all.len()
                        ))
                    })
                })
                .collect::<Result<_, _>>()?,
        };
        let config = ClientConfig {
            endpoints,
            authority: pem::read_authorities(self.get("KEYWARD_CA")?.as_ref())?,
            certificate: pem::read_chain(certificate.as_ref())?,
            private_key: pem::read_private_key(private_key.as_ref())?,
            timeout,
        };
        Ok(Client::new(&config)?)
    }

    /// Returns a client for these nodes, or for all nodes if `nodes` is empty.
    pub fn client(
        &self,
        credentials: Option<&CredentialFiles>,
        nodes: &[u16],
        timeout: Duration,
    ) -> Result<Client, Failure> {
        let credentials = match credentials {
            Some(files) => (files.certificate.as_str(), files.private_key.as_str()),
            None => (self.get("KEYWARD_CERT")?, self.get("KEYWARD_KEY")?),
        };
        self.connect(credentials, nodes, timeout)
    }

    /// Returns the certificates of the Region's CA file, as DER.
    pub fn authorities(&self) -> Result<Vec<Vec<u8>>, Failure> {
        pem::authorities(self.get("KEYWARD_CA")?.as_ref())
    }

    /// Returns a client of the operator.
    pub fn operator_client(&self, timeout: Duration) -> Result<Client, Failure> {
        let credentials = (self.get("KEYWARD_OPERATOR_CERT")?, self.get("KEYWARD_OPERATOR_KEY")?);
        self.connect(credentials, &[], timeout)
    }

    /// Returns a client of the operator for each endpoint.
    pub fn operator_clients(&self, timeout: Duration) -> Result<Vec<Client>, Failure> {
        let credentials = (self.get("KEYWARD_OPERATOR_CERT")?, self.get("KEYWARD_OPERATOR_KEY")?);
        let nodes = (1..).zip(self.get("KEYWARD_ENDPOINTS")?.split(','));
        nodes.map(|(node, _)| self.connect(credentials, &[node], timeout)).collect()
    }

    /// Returns the operator's certificate and private key, as PEM.
    pub fn operator_pem(&self) -> Result<(String, String), Failure> {
        let certificate = pem::read_chain(self.get("KEYWARD_OPERATOR_CERT")?.as_ref())?;
        let key = pem::read_private_key(self.get("KEYWARD_OPERATOR_KEY")?.as_ref())?;
        Ok((String::from_utf8_lossy(&certificate).into(), String::from_utf8_lossy(&key).into()))
    }
}

fn read_environment(region: &str, prefix: &str) -> Result<BTreeMap<&'static str, String>, Failure> {
    let get = |name: &'static str| {
        let value = std::env::var(format!("{prefix}{name}")).ok().filter(|value| !value.is_empty());
        value.map(|value| (name, value))
    };
    let found: BTreeMap<&'static str, String> = VARIABLES.into_iter().filter_map(get).collect();
    match VARIABLES.iter().find(|name| !found.contains_key(*name)) {
        None => Ok(found),
        Some(missing) => {
            Err(Failure::usage(format!("the environment variable {prefix}{missing} is not set"))
                .next(format!("set the endpoints and credentials of {region}")))
        }
    }
}
