//! The one file that an operator writes (`docs/reference/description.md`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use keyward_input::Text;
use keyward_model::root_kinds::PEERS;
use keyward_model::{AccountId, Region};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};
use toml::Table;
use toml::de::{DeTable, DeValue};

use super::{job, settings};

/// The name of the machine that runs the balancer, Prometheus and the backup job.
pub const FRONT: &str = "front";
const NODES_MAX: usize = 9;

#[derive(Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    pub region: String,
    /// The account of the first operator and of the backup job.
    pub account: Option<String>,
    /// The name under which clients reach the Region.
    pub name: Option<String>,
    /// The front's address. Without it, the front gets no balancer.
    pub balancer: Option<IpAddr>,
    /// The hosts of the nodes.
    pub nodes: Vec<String>,
    /// Whether the front runs Prometheus. It does by default.
    pub prometheus: Option<bool>,
    pub alertmanager: Option<String>,
    #[serde(default)]
    pub root: Table,
    pub backup: Table,
    /// Further settings of each node.
    #[serde(default, skip_serializing_if = "Table::is_empty")]
    pub settings: Table,
}

/// What is wrong with a description.
pub struct Wrong {
    /// The keys and indexes that lead to the value.
    path: Vec<String>,
    pub why: String,
}

impl Wrong {
    /// Creates an error about the setting at `path`, whose components are separated by dots.
    pub fn at(path: &str, why: impl Into<String>) -> Self {
        Self { path: path.split('.').map(str::to_owned).collect(), why: why.into() }
    }

    /// Returns the position of the value, or else of the closest table around it.
    fn offset(&self, text: &str) -> Option<usize> {
        let document = DeValue::Table(DeTable::parse(text).ok()?.into_inner());
        let (mut value, mut offset) = (&document, None);
        for part in &self.path {
            let next = match value {
                DeValue::Array(items) => {
                    part.parse().ok().and_then(|index: usize| items.get(index))
                }
                other => other.get(part.as_str()),
            };
            let Some(next) = next else { break };
            (value, offset) = (next.get_ref(), Some(next.span().start));
        }
        offset
    }
}

impl From<Wrong> for Failure {
    fn from(wrong: Wrong) -> Self {
        Self::new(format!("{}: {}", wrong.path.join("."), wrong.why))
    }
}

/// Returns whether `text` is an IP address or a DNS name. The check is strict, because hosts end up
/// in file names and in the configuration of other programs.
fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let name = text.trim_suffix('.');
    let is_number = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    text.parse::<IpAddr>().is_ok()
        || (name.len() <= 240 && !is_number && name.split('.').all(is_label))
}

/// Returns `HOST:PORT`.
pub fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl Description {
    /// Fails with the position of the first error.
    pub fn parse(text: &Text) -> Result<Self, Failure> {
        let help = "docs/reference/description.md has the format";
        let description: Self = toml::from_str(text).map_err(|error| {
            Failure::from(text.toml_error(error.span(), error.message())).next(help)
        })?;
        description.check().map_err(|wrong| {
            Failure::from(text.error_at(wrong.offset(text).unwrap_or(0), wrong.why)).next(help)
        })?;
        Ok(description)
    }

    pub fn check(&self) -> Result<(), Wrong> {
        self.region.parse::<Region>().map_err(|e| Wrong::at("region", format!("region is {e}")))?;
        if let Some(Err(error)) = self.account.as_deref().map(str::parse::<AccountId>) {
            return Err(Wrong::at("account", format!("account is {error}")));
        }
        if !(1..=NODES_MAX).contains(&self.nodes.len()) {
            return Err(Wrong::at(
                "nodes",
                format!("list 1 to {NODES_MAX} nodes; three survive the loss of one"),
            ));
        }
        let mut seen = BTreeSet::from([FRONT.to_owned()]);
        let nodes =
            self.nodes.iter().enumerate().map(|(index, host)| (format!("nodes.{index}"), host));
        for (path, host) in nodes.chain(self.name.iter().map(|name| ("name".to_owned(), name))) {
            if !is_host(host) {
                return Err(Wrong::at(
                    &path,
                    "expected a host name or an IP address, without a port",
                ));
            }
            if !seen.insert(host.trim_end_matches('.').to_ascii_lowercase()) {
                return Err(Wrong::at(
                    &path,
                    format!("{host} names another machine too: give each its own name"),
                ));
            }
        }
        let is_address =
            |text: &String| keyward_client::host_and_port(text).is_some_and(|it| is_host(it.0));
        if !self.alertmanager.iter().all(is_address) {
            return Err(Wrong::at("alertmanager", "expected HOST:PORT"));
        }
        if self.alertmanager.is_some() && !self.has_prometheus() {
            return Err(Wrong::at(
                "alertmanager",
                "without Prometheus, nothing sends alerts: remove this line",
            ));
        }
        if self.balancer.is_some_and(|it| it.is_unspecified() || self.name.is_none()) {
            return Err(Wrong::at(
                "balancer",
                "set `name`, and as `balancer` the address that this name leads to",
            ));
        }
        settings::check(self)?;
        job::variables(&self.backup).map(drop)
    }

    pub fn has_prometheus(&self) -> bool {
        self.prometheus.unwrap_or(true)
    }

    /// Returns the kind of root. Without `[root]`, several nodes unlock each other.
    pub fn provider(&self) -> &str {
        let default = if self.root.is_empty() && self.nodes.len() > 1 { PEERS } else { "" };
        self.root.get("provider").and_then(toml::Value::as_str).unwrap_or(default)
    }

    /// Returns the gRPC addresses of the nodes.
    pub fn node_addresses(&self) -> Vec<String> {
        let port = settings::grpc_port(self);
        self.nodes.iter().map(|host| address(host, port)).collect()
    }

    /// Returns the addresses that clients are given.
    pub fn endpoints(&self) -> Vec<String> {
        match &self.name {
            Some(name) => vec![address(name, settings::grpc_port(self))],
            None => self.node_addresses(),
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_input::{Input, Kind};

    use super::*;

    #[test]
    fn fuzz_description() {
        let sample = "region = \"eu-west-1\"\nname = \"kms\"\nbalancer = \"10.0.0.1\"\nnodes = [\"a\", \"::1\"]\n\
                      [root]\nprovider = \"file\"\n[backup]\nstore = \"/b\"\n[settings]\naudit.keep_days = 9\n";
        crate::fuzz::fuzz(&[sample.as_bytes().to_vec()], |bytes| {
            let text = Input::memory("f", bytes, Kind::CONFIGURATION).and_then(|it| it.text());
            let Some(description) = text.ok().and_then(|it| Description::parse(&it).ok()) else {
                return false;
            };
            let again: Description =
                toml::from_str(&toml::to_string(&description).unwrap()).unwrap();
            assert!(again.check().is_ok());
            assert!(
                again.node_addresses().iter().all(|it| keyward_client::host_and_port(it).is_some())
            );
            true
        });
    }
}
