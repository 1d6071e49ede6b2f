//! The Region's recovery key: operators set its public part, and each snapshot is sealed to it.

use std::sync::Arc;

use keyward_authority::{CERTIFICATE_BACKDATED_MS, fingerprint};
use keyward_hsm::{Export, Hsm, RootKind, check_recovery_key};
use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_snapshot::{Recovery, SnapshotError};
use keyward_state::{Command, RecoveryKey, RegionFacts, RegionSummary, State};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::certificates::authority::RegionAuthority;
use crate::certificates::authority::open_authority;
use crate::errors::{internal_error, invalid_state, not_initialized};

/// The recovery key of a snapshot that is about to be written.
pub(super) struct Recipient {
    public_key: Vec<u8>,
    authority: Vec<u8>,
    endorsement: Option<Vec<u8>>,
    /// Writes the audit record of an export.
    record: Box<dyn Fn(usize) + Send + Sync>,
}

/// Checks the public part of a recovery key.
pub(super) fn validate(public_key: &[u8]) -> Result<(), KmsError> {
    check_recovery_key(public_key).map_err(|error| KmsError::validation(error.to_string()))
}

impl<E: NodeEnv> Cluster<E> {
    /// Sets or replaces the recovery key. `pin` is the SHA-256 (hexadecimal) of the authority that
    /// its private part pins, if it pins one yet.
    pub async fn set_recovery_key(
        &self,
        call: OperatorCall,
        public_key: &[u8],
        pin: Option<&str>,
    ) -> Result<(), KmsError> {
        validate(public_key)?;
        let facts = call.state.region.as_ref().ok_or_else(not_initialized)?;
        if call.state.is_exposed_recovery_key(public_key) {
            return Err(KmsError::validation(
                "`keyward secrets replace` has removed this recovery key, because it may be in the \
                 wrong hands: create another one",
            ));
        }
        if call.state.open_replacement().is_some_and(|row| row.replaced.is_none()) {
            return Err(invalid_state(
                "the Region is about to replace the authority that this key would pin: see \
                 `keyward secrets status`"
                    .to_owned(),
            ));
        }
        let known = call.state.recovery_key.as_ref().filter(|it| it.public_key == public_key);
        let authority = known.map_or(&facts.ca_certificate, |known| &known.authority).clone();
        if pin.is_some_and(|pin| pin != hex::encode(fingerprint(&authority))) {
            return Err(KmsError::validation(
                "the recovery key pins another authority than the Region's current one, so it would \
                 reject the Region's snapshots. It is for another Region, or the Region has \
                 replaced its authority: update the CA file with `keyward cluster ca`, and \
                 create another key",
            ));
        }
        let command = Command::SetRecoveryKey { public_key: public_key.to_vec(), authority };
        self.host.change(call.deadline, command).await?;
        tracing::warn!(by = %call.caller.principal, fingerprint = hex::encode(fingerprint(public_key)), "a recovery key was set");
        Ok(())
    }

    /// Returns the recovery key, and whether the Region has replaced its authority since it was set.
    #[must_use]
    pub fn recovery_key(&self, call: &OperatorCall) -> Option<(RecoveryKey, bool)> {
        let (key, facts) = (call.state.recovery_key.as_deref()?, call.state.region.as_ref()?);
        // Region time is still zero when a Region is created. Its authority is as old as such a key.
        let issued = X509Certificate::from_der(&key.authority)
            .map_or(0, |(_, authority)| authority.validity().not_before.timestamp() * 1000);
        let set =
            if key.set.0 > 0 { key.set } else { Timestamp(issued + CERTIFICATE_BACKDATED_MS) };
        Some((RecoveryKey { set, ..key.clone() }, key.authority != facts.ca_certificate))
    }

    /// Removes the recovery key, which must have this fingerprint.
    pub async fn remove_recovery_key(
        &self,
        call: OperatorCall,
        expected: &str,
    ) -> Result<(), KmsError> {
        let public_key = call.state.recovery_key.as_ref().map(|key| key.public_key.clone());
        let public_key = public_key
            .filter(|key| hex::encode(fingerprint(key)) == expected)
            .ok_or_else(|| {
                KmsError::new(
                    ErrorCode::NotFoundException,
                    "the Region has no recovery key with that fingerprint",
                )
            })?;
        if let Some(root) = call.state.roots.values().find(|it| RootKind::Peers.is_of(&it.id)) {
            return Err(invalid_state(format!(
                "node {} has a root of the kind peers, so only the recovery key opens its backups, or unlocks it \
                 alone: replace the key with `keyward recovery-key set` instead",
                root.node
            )));
        }
        self.host.change(call.deadline, Command::RemoveRecoveryKey { public_key }).await?;
        tracing::warn!(by = %call.caller.principal, fingerprint = expected, "the recovery key was removed");
        Ok(())
    }

    /// Prepares a snapshot for the recovery key, if the Region has one: opens the domain keys, and
    /// lets the pinned authority endorse the `current` one.
    pub(super) async fn recovery_recipient(
        &self,
        state: &State,
        current: &RegionAuthority,
    ) -> Result<Option<Recipient>, KmsError> {
        let (Some(key), Some(facts)) = (&state.recovery_key, &state.region) else {
            return Ok(None);
        };
        for domain_key in state.domain_keys.values() {
            let opened = self.host.open_domain_key(state, domain_key.sealed.id).await;
            if !state.is_pending_domain_key(domain_key) {
                opened?;
            }
        }
        let mut endorsement = None;
        if key.authority != facts.ca_certificate {
            let pinned = RegionFacts {
                ca_certificate: key.authority.clone(),
                ca_private_key: key.authority_key.clone(),
                ..RegionFacts::clone(facts)
            };
            let certified = open_authority(&self.host.hsm, &pinned)?
                .certify_successor(current, None, &*self.host.entropy, self.host.now())
                .map_err(|e| internal_error("the pinned authority endorsed no successor", &e))?;
            endorsement = Some(certified);
        }
        let (public_key, authority) = (key.public_key.clone(), key.authority.clone());
        let (host, recipient) = (Arc::clone(&self.host), hex::encode(fingerprint(&public_key)));
        // On a full disk the record is deferred, because a snapshot must still be possible.
        let record = Box::new(move |keys: usize| {
            let keys = keys.to_string();
            let details = [
                ("recoveryKeyFingerprint", recipient.as_str().into()),
                ("domainKeys", keys.as_str().into()),
            ];
            host.audit.event("ExportToRecoveryKey", host.node.record_time(), "", &details);
        });
        Ok(Some(Recipient { public_key, authority, endorsement, record }))
    }
}

impl Recipient {
    /// Seals the domain keys of the snapshot's rows. Fails unless it can seal each one that the rows
    /// may need.
    pub(super) fn seal(&self, hsm: &Hsm, rows: &RegionSummary) -> Result<Recovery, SnapshotError> {
        let active = rows.domain_keys.iter().find(|key| key.sealed.id == rows.domain_key.id);
        let needed = rows.domain_keys.iter().filter(|key| {
            hsm.has_domain_key(key.sealed.id) || active.is_none_or(|active| !key.is_pending(active))
        });
        let ids: Vec<_> = needed.map(|key| key.sealed.id).collect();
        let sealed =
            hsm.export(rows, Export::Recovery(&ids)).map_err(|it| SnapshotError::Hsm(it.into()))?;
        (self.record)(ids.len());
        Ok(Recovery {
            fingerprint: hex::encode(fingerprint(&self.public_key)),
            authority: hex::encode(&self.authority),
            endorsement: self.endorsement.as_ref().map(hex::encode),
            domain_keys: hex::encode(sealed),
        })
    }
}
