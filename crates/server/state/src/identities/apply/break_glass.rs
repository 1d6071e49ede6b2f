//! Sealing and opening break-glass.

use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError};

use super::approvals::invalid_state;
use crate::identities::IdentitiesPart;
use crate::identities::break_glass::{
    BREAK_GLASS_ROLE, BreakGlass, BreakGlassChange, BreakGlassOpening, Consent, Openers,
};
use crate::identities::built_in::BUILT_IN_PREFIX;
use crate::identities::entity::Entity;
use crate::identities::session::NewSession;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// Maximum number of changes that an opening lists. It only counts further ones.
const LISTED_CHANGES_MAX: usize = 500;

impl Tx<'_, IdentitiesPart> {
    pub(crate) fn seal_break_glass(
        &mut self,
        account: AccountId,
        secret_hash: [u8; 32],
        seconds: u32,
        openers: &Openers,
    ) -> Outcome {
        match self.state.break_glass.get(&account) {
            Some(seal) if seal.open(self.state, self.date()).is_some() => {
                return invalid_state(format!(
                    "break-glass of account {account} is open: run `keyward break-glass close` first"
                ));
            }
            Some(seal) if seal.opening.is_some() && seal.secret_hash == secret_hash => {
                return invalid_state(
                    "these shares were already used: seal with new ones".to_owned(),
                );
            }
            Some(_) => {}
            None => {
                let arn = EntityKind::Role.arn(account, &format!("/{BREAK_GLASS_ROLE}"));
                let mut role = Entity::new(EntityKind::Role, account, arn);
                role.attached.insert(format!("{BUILT_IN_PREFIX}AdministratorAccess"));
                self.insert_entity(role)?;
            }
        }
        let openers = openers.clone();
        self.put_break_glass((
            account,
            BreakGlass { secret_hash, seconds, opening: None, openers },
        ));
        DONE
    }

    fn unused_seal(&self, account: AccountId, hash: &[u8; 32]) -> Result<BreakGlass, KmsError> {
        let seal = self.state.break_glass.get(&account).cloned();
        seal.filter(|seal| seal.secret_hash == *hash && seal.opening.is_none()).ok_or_else(|| {
            KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "these shares were already used: an operator must seal break-glass again",
            )
        })
    }

    pub(crate) fn consent_to_break_glass(
        &mut self,
        account: AccountId,
        secret_hash: &[u8; 32],
        consent: &Consent,
    ) -> Outcome {
        let mut seal = self.unused_seal(account, secret_hash)?;
        let Openers::Keepers(keepers) = &mut seal.openers else {
            return invalid_state("this seal has no keepers: open it with its shares".to_owned());
        };
        keepers.consents.retain(|one| one.keeper.principal != consent.keeper.principal);
        keepers.consents.push(consent.clone());
        self.put_break_glass((account, seal));
        DONE
    }

    pub(crate) fn record_break_glass_change(
        &mut self,
        session: &str,
        change: &BreakGlassChange,
    ) -> Outcome {
        let found = self.state.break_glass.iter().find_map(|(account, seal)| {
            let opening =
                seal.open(self.state, self.date()).filter(|one| one.access_key == session)?;
            Some((*account, seal.clone(), opening.clone()))
        });
        let (account, seal, mut opening) = found.ok_or_else(|| {
            KmsError::access_denied("break-glass has ended: an operator must seal it again")
        })?;
        match opening.changes.len() < LISTED_CHANGES_MAX {
            true => opening.changes.push(change.clone()),
            false => opening.unlisted_changes = opening.unlisted_changes.saturating_add(1),
        }
        self.put_break_glass((account, BreakGlass { opening: Some(opening), ..seal }));
        DONE
    }

    pub(crate) fn open_break_glass(
        &mut self,
        secret_hash: &[u8; 32],
        reason: &str,
        new: &NewSession,
    ) -> Outcome {
        let account = new.session.principal.arn.account();
        let seal = self.unused_seal(account, secret_hash)?;
        self.create_session(new)?;
        let opening = BreakGlassOpening {
            by: new.session.source.arn.clone(),
            reason: reason.to_owned(),
            access_key: new.id.clone(),
            expires: new.session.expires,
            changes: Vec::new(),
            unlisted_changes: 0,
        };
        self.put_break_glass((account, BreakGlass { opening: Some(opening), ..seal }));
        DONE
    }
}
