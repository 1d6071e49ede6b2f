//! The one way to found a Region. `keyward cluster init` takes it alone. `[bootstrap]` takes it with its peers, and
//! `keyward setup` and the Helm chart write that section.
//!
//! The node serves no connection until the Region is complete, and the authority's private key is never on a disk
//! in clear.

use std::collections::BTreeMap;
use std::path::Path;

use keyward_authority::{
    Authority, IssuedCertificate, NODE_CERTIFICATE_MS, Subject, fingerprint, is_usable_key,
};
use keyward_env::{Env, RealEnv};
use keyward_founding::{Admission, Key};
use keyward_input::{Input, Kind};
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{PrincipalArn, Risk, Timestamp};
use keyward_service::{Founding, InitializationRequest, Kms, node_hosts};
use keyward_state::{Purpose, RegionVersion};
use keyward_terminal::Failure;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::config::{BootstrapSection, Config};
use crate::setup::first_hosts;
use crate::setup::record::Record;

/// What a new Region begins with.
#[derive(Clone)]
pub struct Plan {
    /// The first operator, and their public key.
    pub operator: (PrincipalArn, Key),
    /// The identity of the backup job, and its public key.
    pub backup: Option<(PrincipalArn, Key)>,
    /// The public part of the recovery key.
    pub recovery_key: Option<Vec<u8>>,
    /// Whether the backup rule is on.
    pub backup_rule: bool,
    /// The risks that the first operator accepts.
    pub accepted: Vec<Risk>,
    /// Certificates of outside authorities, DER.
    pub outside_authorities: Vec<Vec<u8>>,
}

impl Plan {
    /// Applies the defaults to `section`, and reads the public keys that it names beside the operator's.
    pub fn new(section: &BootstrapSection, operator_key: Key) -> Result<Self, Failure> {
        let backup_key = section.backup_key.as_deref().map(public_key).transpose()?;
        if backup_key.as_ref() == Some(&operator_key) {
            return Err(Failure::new("the backup job's key is the first operator's key")
                .next("give the backup job a key of its own: it must not be an operator"));
        }
        let may_be_lost = [Risk::NoRecoveryKey, Risk::NoBackupRule];
        Ok(Self {
            operator: (section.operator()?, operator_key),
            backup: Some(section.backup()?).zip(backup_key),
            recovery_key: section.recovery_key.as_deref().map(unpinned_key).transpose()?,
            backup_rule: section.has_backup_rule(),
            accepted: may_be_lost.into_iter().filter(|_| section.keys_may_be_lost).collect(),
            outside_authorities: Vec::new(),
        })
    }
}

/// Reads a public key, or takes it from a certificate.
pub fn public_key(file: &Path) -> Result<Key, Failure> {
    let input = Input::file(file, Kind::PEM)?;
    if input.private_key().is_ok() {
        return Err(Failure::from(input.error("it holds a private key, which no node should see"))
            .next("name the public key: `openssl pkey -pubout` prints it"));
    }
    let certified = input.certificate().ok().and_then(|der| {
        X509Certificate::from_der(&der).ok().map(|(_, parsed)| parsed.public_key().raw.to_vec())
    });
    let key = certified.map_or_else(|| input.public_key(), Ok)?;
    if !is_usable_key(&key) {
        return Err(input.error("the key must be ECDSA with P-256 or P-384, or Ed25519").into());
    }
    Ok(key)
}

fn unpinned_key(file: &Path) -> Result<Vec<u8>, Failure> {
    let public = crate::recovery_key::read_public(file)?;
    match public.pin {
        None => Ok(public.key),
        Some(_) => Err(Failure::new(format!("{} is pinned to another Region", file.display()))
            .next("create a new one: `keyward recovery-key create`, without KEYWARD_CA")),
    }
}

/// A Region that is about to be created.
pub struct Draft {
    authority: Authority,
    /// What it begins with.
    pub plan: Plan,
    /// The keys of the other peers, by address.
    peers: BTreeMap<String, Key>,
}

/// What a founding has issued.
pub struct Founded {
    /// The Region's id.
    pub region_id: String,
    /// The certificate of the first operator, DER.
    pub operator: Vec<u8>,
    /// The certificate of the backup identity, DER.
    pub backup: Option<Vec<u8>>,
    /// What each other peer needs to enter, with its key.
    pub admissions: Vec<(Key, Admission)>,
}

impl Draft {
    /// Creates the authority, and writes the files with which the node of `record` starts as node 1.
    pub fn begin(
        config: &Config,
        record: &Record,
        plan: Plan,
        peers: BTreeMap<String, Key>,
    ) -> Result<Self, Failure> {
        let now = Timestamp(RealEnv.wall_now_ms());
        let authority = Authority::generate(config.node.region.as_str(), &*RealEnv.entropy(), now);
        let draft = Self { authority: authority.map_err(Failure::from_error)?, plan, peers };
        let own = draft.issue(&record.public_key()?, &Subject::Node(1), &first_hosts(config))?;
        record.install(config, (draft.authority(), &own.certificate))?;
        Ok(draft)
    }

    /// Returns the certificate of the Region's authority, DER.
    #[must_use]
    pub fn authority(&self) -> &[u8] {
        self.authority.certificate()
    }

    fn issue(
        &self,
        key: &[u8],
        subject: &Subject,
        hosts: &[String],
    ) -> Result<IssuedCertificate, Failure> {
        let now = Timestamp(RealEnv.wall_now_ms());
        let not_after = match subject {
            Subject::Principal(_) => now.plus_days(CERTIFICATE_DAYS_DEFAULT),
            _ => Timestamp(now.0 + NODE_CERTIFICATE_MS),
        };
        let entropy = RealEnv.entropy();
        let issued = self.authority.issue_for_key(key, subject, hosts, not_after, &*entropy, now);
        issued.map_err(Failure::from_error)
    }

    /// Creates the Region on the running node.
    pub(crate) async fn found(
        self,
        config: &Config,
        kms: &Kms<RealEnv>,
    ) -> Result<Founded, Failure> {
        let plan = self.plan.clone();
        let certify = |(arn, key): &(PrincipalArn, Key)| {
            self.issue(key, &Subject::Principal(arn.clone()), &[])
        };
        let registered = |it: &IssuedCertificate| (it.serial.clone(), it.not_after);
        let (operator, backup) = (certify(&plan.operator)?, plan.backup.as_ref().map(certify));
        let backup = backup.transpose()?;
        let founding = Founding {
            region: InitializationRequest {
                region: config.node.region.clone(),
                timers: config.timers.timers(),
                purpose: Purpose::Production,
                operator: plan.operator.0,
                ca_certificate: self.authority().to_vec(),
                ca_private_key: self.authority.private_key(),
                outside_authorities: plan.outside_authorities,
                version: RegionVersion::NEWEST,
                recovery_key: plan.recovery_key,
            },
            operator_certificate: registered(&operator),
            backup: plan.backup.map(|(arn, _)| arn).zip(backup.as_ref().map(registered)),
            backup_rule: plan.backup_rule,
            accepted: plan.accepted,
            peers: self.peers.iter().map(|(at, key)| (at.clone(), fingerprint(key))).collect(),
        };
        let (region_id, invitations) = (kms.cluster.found(founding).await)
            .map_err(|error| Failure::new(format!("cannot found the Region: {}", error.message)))?;
        let mut admissions = Vec::new();
        for ((address, key), (invitation, node)) in self.peers.iter().zip(invitations) {
            let hosts =
                node_hosts(address).map_err(|error| Failure::new(error.message.to_string()))?;
            let admission = Admission {
                authority: self.authority().to_vec(),
                certificate: self.issue(key, &Subject::JoiningNode(node), &hosts)?.certificate,
                invitation: self.issue(key, &Subject::Invitation(invitation), &[])?.certificate,
            };
            admissions.push((key.clone(), admission));
        }
        let (operator, backup) = (operator.certificate, backup.map(|it| it.certificate));
        Ok(Founded { region_id, operator, backup, admissions })
    }
}
