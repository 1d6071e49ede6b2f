//! Creates the Region, once all peers have promised.
//!
//! Until the record says that this node is a member, the Region is a draft: the node serves no
//! connection, and has handed out no certificate. After a crash, it discards the draft. So the
//! authority's private key is never on a disk in clear.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use keyward_authority::{Authority, IssuedCertificate, NODE_CERTIFICATE_MS, Subject, fingerprint};
use keyward_env::{Env, RealEnv};
use keyward_founding::{Admission, Key};
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{PrincipalArn, Timestamp};
use keyward_service::{Founding, InitializationRequest, Kms, node_hosts};
use keyward_state::{Purpose, RegionVersion};
use keyward_terminal::Failure;

use super::inputs::FirstKeys;
use super::waiting::Waiting;
use crate::config::{BootstrapSection, Config};
use crate::setup::first_hosts;

/// A Region that is about to be created.
pub struct Draft {
    waiting: Arc<Waiting>,
    authority: Authority,
    operator: (PrincipalArn, Key),
    backup: Option<(PrincipalArn, Key)>,
    recovery_key: Option<Vec<u8>>,
    backup_rule: bool,
    keys_may_be_lost: bool,
    /// The keys of the other peers, by address.
    peers: BTreeMap<String, Key>,
}

/// Removes what an interrupted founding has left. The root and the audit trail stay.
pub fn discard_draft(config: &Config) -> Result<(), Failure> {
    let data = &config.node.data;
    let stores = ["log", "state"].map(|store| std::fs::remove_dir_all(data.join(store)));
    let files = [crate::credentials::RENEWED, crate::node_key::CURRENT];
    let files = files.map(|file| std::fs::remove_file(data.join(file)));
    let mut errors = stores.into_iter().chain(files).filter_map(Result::err);
    match errors.find(|error| error.kind() != ErrorKind::NotFound) {
        None => Ok(()),
        Some(error) => Err(Failure::new(format!(
            "cannot remove an unfinished Region from {}: {error}",
            data.display()
        ))),
    }
}

/// Issues a certificate that lasts `lifetime_ms`.
fn issue(
    authority: &Authority,
    key: &[u8],
    subject: &Subject,
    hosts: &[String],
    lifetime_ms: i64,
) -> Result<IssuedCertificate, Failure> {
    let now = RealEnv.wall_now_ms();
    let (not_after, entropy) = (Timestamp(now + lifetime_ms), RealEnv.entropy());
    let issued = authority.issue_for_key(key, subject, hosts, not_after, &*entropy, Timestamp(now));
    issued.map_err(Failure::from_error)
}

impl Draft {
    /// Creates the authority, and writes the files with which this node starts as node 1.
    pub(super) async fn begin(
        config: &Config,
        section: &BootstrapSection,
        waiting: &Arc<Waiting>,
        keys: FirstKeys,
        peers: BTreeMap<String, Key>,
    ) -> Result<Self, Failure> {
        tracing::info!("all peers are empty and have promised, so this node founds the Region");
        let now = Timestamp(RealEnv.wall_now_ms());
        let authority = Authority::generate(config.node.region.as_str(), &*RealEnv.entropy(), now);
        let authority = authority.map_err(Failure::from_error)?;
        let record = waiting.with_peer(|peer| peer.disk().clone()).await;
        let (key, hosts) = (record.public_key()?, first_hosts(config));
        let own = issue(&authority, &key, &Subject::Node(1), &hosts, NODE_CERTIFICATE_MS)?;
        record.install(config, (authority.certificate(), &own.certificate))?;
        Ok(Self {
            waiting: Arc::clone(waiting),
            authority,
            operator: (section.operator()?, keys.operator),
            backup: Some(section.backup()?).zip(keys.backup),
            recovery_key: keys.recovery,
            backup_rule: section.has_backup_rule(),
            keys_may_be_lost: section.keys_may_be_lost,
            peers,
        })
    }

    /// Returns serial number and expiry of a principal's first certificate. `cluster claim` fetches
    /// the certificate itself.
    fn register(&self, (arn, key): &(PrincipalArn, Key)) -> Result<(Vec<u8>, Timestamp), Failure> {
        let lifetime_ms = i64::from(CERTIFICATE_DAYS_DEFAULT) * Timestamp::DAY_MS;
        let issued =
            issue(&self.authority, key, &Subject::Principal(arn.clone()), &[], lifetime_ms)?;
        Ok((issued.serial, issued.not_after))
    }

    /// Creates the Region on the running node. Returns the admissions of the other peers.
    pub(super) async fn found(
        self,
        config: &Config,
        kms: &Kms<RealEnv>,
    ) -> Result<Vec<(Key, Admission)>, Failure> {
        let authority = self.authority.certificate().to_vec();
        let founding = Founding {
            region: InitializationRequest {
                region: config.node.region.clone(),
                timers: config.timers.timers(),
                purpose: Purpose::Production,
                operator: self.operator.0.clone(),
                ca_certificate: authority.clone(),
                ca_private_key: self.authority.private_key(),
                outside_authorities: Vec::new(),
                version: RegionVersion::NEWEST,
                recovery_key: self.recovery_key.clone(),
                backup_rule: self.backup_rule,
                keys_may_be_lost: self.keys_may_be_lost,
            },
            operator_certificate: self.register(&self.operator)?,
            backup: match &self.backup {
                Some(backup) => Some((backup.0.clone(), self.register(backup)?)),
                None => None,
            },
            peers: self.peers.iter().map(|(at, key)| (at.clone(), fingerprint(key))).collect(),
        };
        let invitations = kms.cluster.found(founding).await.map_err(|error| {
            Failure::new(format!("cannot found the Region: {}", error.message))
                .next("start the node again, and it tries once more")
        })?;
        let mut admissions = Vec::new();
        for ((address, key), (invitation, node)) in self.peers.iter().zip(invitations) {
            let hosts =
                node_hosts(address).map_err(|error| Failure::new(error.message.to_string()))?;
            let certify = |subject, hosts| {
                issue(&self.authority, key, &subject, hosts, NODE_CERTIFICATE_MS)
                    .map(|issued| issued.certificate)
            };
            let admission = Admission {
                authority: authority.clone(),
                certificate: certify(Subject::JoiningNode(node), &hosts)?,
                invitation: certify(Subject::Invitation(invitation), &[])?,
            };
            admissions.push((key.clone(), admission));
        }
        let kept = admissions.clone();
        let saved = self.waiting.with_peer(|peer| {
            peer.disk().forget_key();
            peer.become_member(kept)
        });
        saved.await.map_err(Failure::new)?;
        tracing::info!(
            region = %config.node.region,
            "the Region is founded: `keyward cluster claim` fetches the operator's certificate"
        );
        Ok(admissions)
    }
}
