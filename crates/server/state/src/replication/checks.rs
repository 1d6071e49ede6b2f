//! Checks the updates that linked Regions send, before they are merged.
//!
//! A linked Region may be malicious (`docs/govern/threat-model.md`), so each value that it sends is
//! bounded. The limits are far above what Regions need. The leader leaves invalid updates out of
//! the command that it proposes, and [`apply`](crate::apply()) rejects a command that contains one.

use std::collections::BTreeSet;

use keyward_model::limits::{
    AUTHORITIES_MAX, AUTHORITY_BYTES_MAX, CERTIFICATES_PER_PRINCIPAL_MAX, ON_DEMAND_ROTATIONS_MAX,
    POLICY_BYTES_MAX, SESSIONS_MAX, TAGS_PER_KEY_MAX,
};
use keyward_model::{KmsError, Region, Timestamp};

use crate::certificates::rows::OutsideAuthority;
use crate::codec;
use crate::identities::access_key::AccessKeyView;
use crate::identities::queries::PRINCIPAL_ENTRIES_MAX;
use crate::identities::rows::ForeignPrincipal;
use crate::identities::session::{SESSION_BYTES_MAX, SessionKind};
use crate::identities::signing_keys::SIGNERS_MAX;
use crate::keys::multi_region::{InitialProperties, KeyView, MATERIALS_MAX, SharedProperties};
use crate::keys::rows::Rotation;
use crate::links::bounds::bounded_time;
use crate::replication::ReplicationPart;

/// Maximum number of multi-Region keys in this Region, including deleted ones. Other Regions cannot
/// add more. At the maximum, the keys take 1.3 GB of each node's memory.
const MULTI_REGION_KEYS_MAX: usize = 2_000_000;
/// Maximum number of Regions that this Region takes over from another Region's view of a key. A
/// Region also adds Regions that it is linked with itself, so a view may name twice as many.
pub(super) const REGIONS_PER_KEY_MAX: usize = 256;
/// Maximum size of a description and of a tag's key and value, in bytes: AWS's limits of 8192, 128
/// and 256 characters, with four bytes each.
const TEXT_BYTES_MAX: (usize, usize, usize) = (4 * 8192, 4 * 128, 4 * 256);
/// The rotation periods that callers can set, in days.
const ROTATION_PERIOD_DAYS: std::ops::RangeInclusive<u32> = 90..=2560;
/// Maximum size of a certificate's serial number, in bytes. Keyward issues at most 32.
const SERIAL_BYTES_MAX: usize = 64;
/// Maximum number of outside authorities of another Region, including removed ones.
const AUTHORITIES_PER_REGION_MAX: usize = 4 * AUTHORITIES_MAX;

/// Returns the highest counter, such as the number of an epoch, that is accepted from another
/// Region.
///
/// The limit follows Region time in milliseconds, which grows faster than any counter of an honest
/// Region. So even if a malicious Region sends the highest value, the other Regions can soon count
/// further.
fn counter_max(now: Timestamp) -> u64 {
    u64::try_from(now.0).unwrap_or(0).saturating_add(1 << 20)
}

fn is_valid_rotation(rotation: &Rotation) -> bool {
    (!rotation.enabled || ROTATION_PERIOD_DAYS.contains(&rotation.period_days))
        && rotation.period_days <= *ROTATION_PERIOD_DAYS.end()
        && rotation.next == bounded_time(rotation.next)
        && rotation.on_demand <= ON_DEMAND_ROTATIONS_MAX
}

fn is_valid_text(initial: &InitialProperties) -> bool {
    let (description, tag, value) = TEXT_BYTES_MAX;
    initial.description.len() <= description
        // A policy is stored with the ids and ARNs of its principals.
&& codec::encode(&initial.policy).len() <= 16 * POLICY_BYTES_MAX
        && initial.tags.len() <= TAGS_PER_KEY_MAX
        && initial.tags.iter().all(|(name, text)| name.len() <= tag && text.len() <= value)
}

/// Returns what is invalid about the shared properties of a key.
fn defect_of(shared: &SharedProperties, counter_max: u64) -> Option<&'static str> {
    let materials: BTreeSet<_> = shared.materials.iter().map(|material| material.id).collect();
    let is_unique = materials.len() == shared.materials.len();
    let is_pending_valid = shared
        .pending
        .is_none_or(|pending| pending != shared.current && materials.contains(&pending));
    let related = &shared.related;
    let mut counters = [
        shared.generation,
        shared.last_generation,
        shared.version.epoch.number,
        shared.version.sequence,
    ]
    .into_iter()
    .chain(related.values().map(|related| related.generation));
    let mut initial = related.values().filter_map(|related| related.initial.as_ref());
    let mut rotated = shared.materials.iter().filter_map(|material| material.rotated);
    let key_type = shared.key_type;
    let can_rotate = key_type.is_symmetric_encryption();
    let can_rotate_automatically = can_rotate && key_type.origin.is_generated();
    [
        (!key_type.algorithms().is_empty(), "with a key usage that does not fit its key spec"),
        (key_type.origin.store_type().is_none(), "with the origin of a custom key store"),
        (can_rotate || materials.len() == 1, "with several materials, but it cannot be rotated"),
        (can_rotate_automatically || !shared.rotation.enabled, "with an impossible rotation"),
        (materials.contains(&shared.current), "without the key material that encrypts"),
        (is_pending_valid, "without the key material of its rotation"),
        (is_unique && materials.len() <= MATERIALS_MAX, "with too many or repeated key materials"),
        (related.len() <= 2 * REGIONS_PER_KEY_MAX, "with too many Regions"),
        (counters.all(|counter| counter <= counter_max), "with an impossible version"),
        (initial.all(is_valid_text), "with a description, policy or tags that are too long"),
        (is_valid_rotation(&shared.rotation), "with an invalid rotation setting"),
        (rotated.all(|(time, _)| time == bounded_time(time)), "with an invalid date"),
    ]
    .into_iter()
    .find_map(|(is_valid, defect)| (!is_valid).then_some(defect))
}

impl ReplicationPart {
    /// Checks a key that the Region `from` replicates.
    ///
    /// # Errors
    /// The view is invalid, the key belongs to another account here, or a limit is reached.
    pub fn check_view(&self, from: &Region, view: &KeyView) -> Result<(), KmsError> {
        let known = self.multi_region(&view.key);
        let reject =
            |why: &str| Err(KmsError::validation(format!("{from} replicates {} {why}", view.key)));
        let is_account = view.account.to_string().parse() == Ok(view.account);
        if !view.key.is_multi_region()
            || !is_account
            || known.is_some_and(|row| row.account != view.account)
        {
            return reject(&format!(
                "of account {}: that is no multi-Region key, or belongs to another account here",
                view.account
            ));
        }
        if known.is_none() && self.multi_region_rows().size() >= MULTI_REGION_KEYS_MAX {
            return reject(&format!(
                "although this Region has {MULTI_REGION_KEYS_MAX} multi-Region keys, the most \
                 allowed"
            ));
        }
        let counter_max = counter_max(self.time);
        let mut deletions = view.deletions.values();
        if view.deletions.len().max(view.replica_proofs.len()) > 2 * REGIONS_PER_KEY_MAX
            || !deletions.all(|one| one.generation.max(one.replicated) <= counter_max)
        {
            return reject("with invalid deletions");
        }
        let Some(shared) = &view.shared else { return Ok(()) };
        if let Some(defect) = defect_of(shared, counter_max) {
            return reject(defect);
        }
        // Materials are never removed. Without this check, each view could add further ones.
        let key = self.key(&view.key);
        let is_new = |id| key.is_some_and(|key| key.material(id).is_none());
        let new = shared.materials.iter().filter(|material| is_new(&material.id)).count();
        if key.is_some_and(|key| key.key_type != shared.key_type) {
            return reject("with another key spec, key usage or origin than it has here");
        }
        if new > 0 && !shared.key_type.is_symmetric_encryption() {
            return reject("with other key material than it has here");
        }
        if new > 0 && key.is_some_and(|key| key.materials.len() + new > MATERIALS_MAX) {
            return reject("with too many key materials");
        }
        Ok(())
    }

    /// Checks a principal that the Region `from` replicates.
    ///
    /// # Errors
    /// The principal is an operator, its Region is invalid, or a limit is reached.
    pub fn check_principal(
        &self,
        from: &Region,
        update: &ForeignPrincipal,
    ) -> Result<(), KmsError> {
        let ForeignPrincipal { home, home_id, principal } = update;
        let reject = |why: &str| {
            Err(KmsError::validation(format!("{from} replicates {}{why}", principal.arn)))
        };
        if principal.kinds.operator {
            return reject(", an operator: each Region has its own operators");
        }
        if principal.kinds.backup {
            return reject(", a backup identity: each Region has its own");
        }
        self.check_home(from, home, home_id)?;
        // Only updates from the home Region add principals and certificates.
        if from != home {
            return Ok(());
        }
        let certificates = &principal.certificates;
        if certificates.len() > CERTIFICATES_PER_PRINCIPAL_MAX
            || certificates.iter().any(|(serial, record)| {
                serial.len().max(record.family_or(serial).len()) > SERIAL_BYTES_MAX
            })
        {
            return reject(" with too many certificates, or with an invalid one");
        }
        if self.foreign_principal(&principal.arn, home_id).is_none() && !self.has_room_for(home_id)
        {
            return reject(&format!(
                ", but has {PRINCIPAL_ENTRIES_MAX} principals and certificates here, the most \
                 allowed"
            ));
        }
        Ok(())
    }

    /// Checks an outside authority that the Region `from` replicates.
    ///
    /// # Errors
    /// The certificate is too large, its Region is invalid, or a limit is reached.
    pub fn check_authority(
        &self,
        from: &Region,
        update: &OutsideAuthority,
    ) -> Result<(), KmsError> {
        if update.certificate.len() > AUTHORITY_BYTES_MAX {
            return Err(KmsError::validation(format!(
                "{from} replicates an authority with a certificate of {} bytes: at most \
                 {AUTHORITY_BYTES_MAX} are allowed",
                update.certificate.len()
            )));
        }
        self.check_home(from, &update.home, &update.home_id)?;
        let of_home = self.authority_rows().values().filter(|row| row.home_id == update.home_id);
        if from == &update.home
            && self.authority(&update.fingerprint, &update.home_id).is_none()
            && of_home.count() >= AUTHORITIES_PER_REGION_MAX
        {
            return Err(KmsError::validation(format!(
                "{from} replicates more than {AUTHORITIES_PER_REGION_MAX} outside authorities, the \
                 most allowed"
            )));
        }
        Ok(())
    }

    /// Checks an access key that the Region `from` replicates.
    ///
    /// # Errors
    /// The id or the home Region is invalid, or a limit is reached.
    pub fn check_access_key(&self, from: &Region, view: &AccessKeyView) -> Result<(), KmsError> {
        let is_valid = |rest: &str| {
            rest.len() == 16 && rest.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'))
        };
        let prefix = if view.session.is_some() { "ASIA" } else { "AKIA" };
        if !view.id.strip_prefix(prefix).is_some_and(is_valid) {
            let message = format!("{from} replicates an access key with an invalid id");
            return Err(KmsError::validation(message));
        }
        if view.replication.signers.len() > SIGNERS_MAX {
            let message = format!("{from} replicates an access key with too many Regions");
            return Err(KmsError::validation(message));
        }
        let (home, home_id) = (&view.replication.home, &view.replication.home_id);
        self.check_home(from, home, home_id)?;
        if let Some(session) = &view.session {
            // A Region issues sessions for other Regions only to its own users and roles.
            let is_valid = matches!(session.kind, SessionKind::User | SessionKind::Role)
                && (&session.principal.home, &session.principal.arn) == (home_id, &view.principal)
                && session.source.home == *home_id
                && session.has_valid_arn()
                && codec::encode(session).len() <= SESSION_BYTES_MAX;
            let has_room = from != home
                || self.access_keys().contains_key(&view.id)
                || self.sessions().count(*home_id, "") < 2 * SESSIONS_MAX;
            if !is_valid || !has_room {
                return Err(KmsError::validation(format!(
                    "{from} replicates an invalid session, or too many"
                )));
            }
        }
        if from == home && !self.access_keys().contains_key(&view.id) && !self.has_room_for(home_id)
        {
            return Err(KmsError::validation(format!(
                "{from} replicates access key {}, but has {PRINCIPAL_ENTRIES_MAX} principals, \
                 certificates and access keys here, the most allowed",
                view.id
            )));
        }
        Ok(())
    }
}
