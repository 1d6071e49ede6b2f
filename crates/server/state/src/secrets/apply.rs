//! The steps of a replacement of secrets.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::{ErrorCode, KmsError};

use super::replacement::{NewSecrets, ReplacementProgress, SecretReplacement, SecretsCommand};
use crate::outcome::{DONE, Outcome};
use crate::secrets::SecretsPart;
use crate::tx::Tx;

/// The most sessions that one command ends, so that a command stays short.
const SESSIONS_ENDED_AT_ONCE: usize = 1024;
/// How many exposed recovery keys a Region remembers.
const EXPOSED_RECOVERY_KEYS_MAX: usize = 64;

fn invalid_state(message: String) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, message)
}

impl Tx<'_, SecretsPart> {
    pub(crate) fn run_secrets_command(&mut self, command: &SecretsCommand) -> Outcome {
        match command {
            SecretsCommand::Begin { number } => self.begin_replacement(*number),
            SecretsCommand::Continue { number, progress } => {
                match self.state.open_replacement().filter(|row| row.number == *number) {
                    Some(row) => self.continue_replacement(SecretReplacement::clone(row), progress),
                    None => DONE,
                }
            }
            SecretsCommand::ReplacePeerAuthority { region, former, certificate } => {
                let known = &self.state.linked_region(region)?.ca_certificate;
                if known != former && known != certificate {
                    return Err(invalid_state(format!(
                        "the authority of {region} was replaced meanwhile"
                    )));
                }
                self.certificates().replace_peer_authority(region, certificate)
            }
        }
    }

    pub(crate) fn begin_replacement(&mut self, number: u64) -> Outcome {
        let last = self.state.replacement.clone();
        let next = last.as_ref().map_or(1, |last| last.number + 1);
        if last.as_ref().is_some_and(|last| last.number == number) {
            return DONE;
        }
        if number != next {
            return Err(invalid_state(format!(
                "the next replacement of secrets has the number {next}, not {number}: see `keyward \
                 secrets status`"
            )));
        }
        let mut exposed = last.map(|last| last.exposed_recovery_keys.clone()).unwrap_or_default();
        // Otherwise the next snapshot would give the new secrets to whoever has this key.
        if let Some(key) = self.state.recovery_key.clone() {
            self.cluster().remove_recovery_key(&key.public_key)?;
            exposed.push(key.public_key.clone());
            exposed.drain(..exposed.len().saturating_sub(EXPOSED_RECOVERY_KEYS_MAX));
        }
        self.cluster().distrust_peer_roots();
        self.put_secret_replacement(SecretReplacement {
            number,
            history: self.state.history_id(),
            began: self.now,
            exposed_recovery_keys: exposed,
            domain_key: None,
            replaced: None,
            node_certificates: BTreeMap::new(),
            has_ended_sessions: false,
            regions_with_bundle: BTreeSet::new(),
            snapshot_for: None,
            completed: None,
        });
        DONE
    }

    /// Applies one step of a replacement. A repeated or out-of-order step changes nothing.
    fn continue_replacement(
        &mut self,
        mut row: SecretReplacement,
        progress: &ReplacementProgress,
    ) -> Outcome {
        match (progress, row.replaced) {
            (ReplacementProgress::AddDomainKey(sealed), None)
                if row.new_domain_key(self.state).is_none() =>
            {
                self.cluster().add_domain_key(sealed)?;
                row.domain_key = Some(sealed.id);
            }
            (ReplacementProgress::Replace(new), None) => self.replace_secrets(&mut row, new)?,
            (ReplacementProgress::EndSessions, Some(_)) => {
                let sessions = row.exposed_sessions(self.state).take(SESSIONS_ENDED_AT_ONCE);
                let ids: Vec<String> = sessions.map(|key| key.id.clone()).collect();
                for id in &ids {
                    // Deleting an earlier session may already have ended this one.
                    if self.state.access_key(id).is_some() {
                        self.identities().delete_access_key(id)?;
                    }
                }
                row.has_ended_sessions = ids.len() < SESSIONS_ENDED_AT_ONCE;
            }
            (ReplacementProgress::RegionHasBundle(region), Some(_)) => {
                row.regions_with_bundle.insert(*region);
            }
            (ReplacementProgress::SnapshotSaved(key), Some(_))
                if self.state.recovery_key.as_ref().is_some_and(|it| it.public_key == *key) =>
            {
                row.snapshot_for = Some(key.clone());
            }
            (ReplacementProgress::Complete, Some(_)) if row.open_steps(self.state).is_empty() => {
                row.completed = Some(self.now);
            }
            _ => return DONE,
        }
        self.put_secret_replacement(row);
        DONE
    }

    fn replace_secrets(
        &mut self,
        row: &mut SecretReplacement,
        new: &NewSecrets,
    ) -> Result<(), KmsError> {
        let authority = self.state.region.as_ref().map(|facts| &facts.ca_certificate);
        if authority != Some(&new.former_ca_certificate) {
            return Err(invalid_state("the authority was replaced meanwhile".to_owned()));
        }
        let sealed = [&new.ca_private_key, &new.region_key.private_key];
        if !sealed.into_iter().all(|secret| row.protects(self.state, secret)) {
            return Err(invalid_state("the new secrets need the new domain key".to_owned()));
        }
        self.certificates().replace_authority(
            &new.former_ca_certificate,
            &new.ca_certificate,
            &new.ca_private_key,
        )?;
        // A Region has these two only once it has made a peer bundle.
        if self.state.region_key().is_some() {
            self.links().put_region_key(new.region_key.clone());
            self.keys().put_deletion_secret(new.deletion_secret.clone());
        }
        self.cluster().remove_invitations(|_| true);
        // A key that was set since the beginning pins the exposed authority.
        if let Some(key) = self.state.recovery_key.clone() {
            self.cluster().remove_recovery_key(&key.public_key)?;
        }
        let certificates = self.state.node_certificates.iter();
        row.node_certificates = certificates.map(|(node, it)| (*node, it.serial.clone())).collect();
        row.replaced = Some(self.now);
        Ok(())
    }
}
