//! The section `[bootstrap]` of the configuration.

use std::collections::BTreeSet;
use std::path::PathBuf;

use keyward_model::{AccountId, PrincipalArn};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

/// The most peers of a founding.
const PEERS_MAX: usize = 9;

/// How a node without data founds or joins its Region.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapSection {
    /// The `node.advertise` of each node that founds the Region. Without any, the node never founds.
    pub peers: Vec<String>,
    /// Whether the peers found the Region only once `keyward cluster found` or `keyward setup found` tells them to.
    /// Otherwise peers that have all lost their disks found an empty one.
    pub await_operator: bool,
    /// The file with the secret that the peers share.
    pub secret_file: Option<PathBuf>,
    /// The public key of the first operator, or a certificate for it.
    pub operator_key: Option<PathBuf>,
    /// The public key of the backup identity, or a certificate for it.
    pub backup_key: Option<PathBuf>,
    /// The public part of the recovery key.
    pub recovery_key: Option<PathBuf>,
    /// Whether the new Region has the backup rule, and so creates no key until a backup job follows it.
    /// It has, unless `keys_may_be_lost` is set.
    pub backup_rule: Option<bool>,
    /// Whether the peers may found a Region without a recovery key or the backup rule.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keys_may_be_lost: bool,
    /// The file in which a node without data looks for an invitation.
    pub invitation_file: Option<PathBuf>,
    /// The account of the first operator and of the backup identity.
    pub account: String,
}

impl Default for BootstrapSection {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            await_operator: true,
            secret_file: None,
            operator_key: None,
            backup_key: None,
            recovery_key: None,
            backup_rule: None,
            keys_may_be_lost: false,
            invitation_file: None,
            account: "111122223333".to_owned(),
        }
    }
}

impl BootstrapSection {
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { secret_file, operator_key, backup_key, recovery_key, invitation_file, .. } =
            self;
        [secret_file, operator_key, backup_key, recovery_key, invitation_file].into_iter().flatten()
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        self.account.parse::<AccountId>().map_err(|e| format!("bootstrap.account is {e}"))?;
        if self.peers.len() > PEERS_MAX {
            return Err(format!("bootstrap.peers has more than {PEERS_MAX} entries: list fewer"));
        }
        let mut seen = BTreeSet::new();
        for peer in &self.peers {
            if keyward_client::host_and_port(peer).is_none()
                || keyward_service::node_hosts(peer).is_err()
            {
                return Err(format!("bootstrap.peers has '{peer}': expected HOST:PORT"));
            }
            if !seen.insert(peer.to_ascii_lowercase()) {
                return Err(format!("bootstrap.peers has '{peer}' twice: list each node once"));
            }
        }
        // Without a secret the node never founds, so it needs no key.
        if !self.peers.is_empty() && self.secret_file.is_some() && self.operator_key.is_none() {
            return Err("bootstrap.operator_key is missing: name the first operator's public key \
                        (`keyward cluster prepare` creates one)"
                .to_owned());
        }
        if self.backup_rule == Some(true)
            && self.secret_file.is_some()
            && self.recovery_key.is_none()
        {
            return Err(
                "bootstrap.backup_rule needs bootstrap.recovery_key: name the public part of \
                        a recovery key (`keyward cluster prepare` creates one)"
                    .to_owned(),
            );
        }
        Ok(())
    }

    pub(crate) fn has_backup_rule(&self) -> bool {
        self.backup_rule.unwrap_or(!self.keys_may_be_lost)
    }

    /// Returns what the section lacks for a founding. A member does not need that, so it is no error of the file.
    pub(crate) fn missing_for_founding(&self) -> Option<String> {
        let missing = match self.keys_may_be_lost {
            true => return None,
            false if self.recovery_key.is_none() => "bootstrap.recovery_key",
            false if !self.has_backup_rule() => "bootstrap.backup_rule = true",
            false => return None,
        };
        Some(format!(
            "{missing}, without which keys can be lost: set it, and restart the node. To take that risk \
             instead, set bootstrap.keys_may_be_lost"
        ))
    }

    pub(crate) fn operator(&self) -> Result<PrincipalArn, Failure> {
        self.user("operator")
    }

    pub(crate) fn backup(&self) -> Result<PrincipalArn, Failure> {
        self.user("backup")
    }

    fn user(&self, name: &str) -> Result<PrincipalArn, Failure> {
        let arn = format!("arn:aws:iam::{}:user/{name}", self.account);
        arn.parse().map_err(|e| Failure::new(format!("bootstrap.account: {arn} is {e}")))
    }
}
