//! The addresses of a Region's members, which operators and backup jobs learn from its responses. A balancer
//! passes nothing on while no node is ready, and that is when operators need a node most.

use keyward_model::limits::MEMBERS_HEADER;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use super::{Client, ClientConfig, ConfigError, host_and_port};

/// The most addresses that a client takes from a response or from its memory.
const MEMBERS_MAX: usize = 32;

/// Stores the addresses of the members, for the next client.
type Remember = Box<dyn Fn(&[String]) + Send + Sync>;

pub(super) struct Members {
    known: Mutex<Vec<String>>,
    remember: Remember,
}

fn addresses<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    texts.filter(|it| host_and_port(it).is_some()).take(MEMBERS_MAX).map(str::to_owned).collect()
}

impl Members {
    pub(super) fn learn(&self, headers: &MetadataMap) {
        let Some(header) = headers.get(MEMBERS_HEADER).and_then(|it| it.to_str().ok()) else {
            return;
        };
        let (members, mut known) = (addresses(header.split(',')), self.known.lock());
        if *known != members {
            (self.remember)(&members);
            *known = members;
        }
    }
}

impl Client {
    /// Like [`Self::new`]. If no endpoint serves a call, this client also tries `members`, once each. It calls
    /// `remember` when a response to an operator or a backup job lists other members.
    pub fn with_members(
        config: &ClientConfig,
        members: &[String],
        remember: impl Fn(&[String]) + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let (known, mut all) = (addresses(members.iter().map(String::as_str)), config.clone());
        let is_further =
            |it: &&String| !config.endpoints.is_empty() && !config.endpoints.contains(it);
        all.endpoints.extend(known.iter().filter(is_further).cloned());
        let members = Some(Members { known: Mutex::new(known), remember: Box::new(remember) });
        Ok(Self { configured: config.endpoints.len(), members, ..Self::new(&all)? })
    }
}
