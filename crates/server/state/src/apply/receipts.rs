//! Makes the change of a call once, however many of its attempts propose it.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::Timestamp;
use keyward_model::limits::RETRY_WINDOW_MS;
use keyward_sealed::SealedToken;

use crate::command::Command;
use crate::identities::approval::Approval;
use crate::identities::entity::{Entity, EntityChange};
use crate::identities::rows::AccessKey;
use crate::keys::rows::Key;
use crate::outcome::{Outcome, Reply};
use crate::retries::receipts::{CallAttempt, Receipt, Subject};
use crate::state::State;
use crate::stores::command::KeyStoreCommand;
use crate::tx::Tx;

/// Returns what a command has created or removed, from the states before and after it.
fn subject(command: &Command, before: &State, after: &State) -> Option<Subject> {
    let entity = |arn: &str| {
        let row = Entity::clone(after.entity(&after.region_id(), arn)?);
        Some(Subject::Entity(Arc::new(Entity { inline: BTreeMap::new(), ..row })))
    };
    let new_key = |key| {
        let row = Key::clone(after.key(key)?);
        Some(Subject::Key(Arc::new(Key { policy: None, tags: BTreeMap::new(), ..row })))
    };
    Some(match command {
        Command::CreateKey { key, .. } | Command::CreateExternalKey { key, .. } => new_key(key)?,
        Command::KeyStore(command) => match &**command {
            KeyStoreCommand::CreateKey(new) => new_key(&new.key)?,
            _ => return None,
        },
        Command::ImportMaterial { material, .. }
        | Command::DeleteImportedMaterial { material, .. } => Subject::Material(*material),
        Command::CreateGrant(grant) => Subject::Grant(grant.id),
        Command::CreateEntity(new) => entity(&new.arn)?,
        Command::ChangeEntity {
            arn,
            change: EntityChange::Update { description: Some(_), .. },
            ..
        } => entity(arn)?,
        Command::CreateAccessKey { id, .. } => Subject::Credentials(id.clone()),
        Command::CreateSession(session) | Command::OpenBreakGlass { session, .. } => {
            Subject::Credentials(session.id.clone())
        }
        Command::DeleteAlias { account, name } => {
            Subject::RemovedAlias(Arc::clone(before.alias(*account, name)?))
        }
        Command::DeleteGrant { key, id } => {
            Subject::RemovedGrant(Arc::clone(before.grant(*key, *id)?))
        }
        Command::ChangeEntity { arn, change: EntityChange::Delete, .. } => {
            Subject::RemovedEntity(Arc::clone(before.entity(&before.region_id(), arn)?))
        }
        Command::DeleteAccessKey { id } => {
            let row = AccessKey::clone(before.access_key(id).filter(|key| key.is_break_glass())?);
            let secret = SealedToken::from_bytes(Vec::new());
            Subject::ClosedBreakGlass(Arc::new(AccessKey { secret, ..row }))
        }
        Command::DecideApproval { id, .. } => {
            let row = Approval::clone(after.approvals().get(id)?);
            Subject::Decided(Arc::new(Approval { parameters: Vec::new(), ..row }))
        }
        _ => return None,
    })
}

impl State {
    /// Returns the state on which a retry is authorized: this one, and the row that the call itself
    /// has removed. Otherwise a retried deletion would find nothing to ask a policy about. If
    /// another row has taken the name since, that one counts.
    #[must_use]
    pub fn with_removed_row(&self, receipt: &Receipt) -> Self {
        let mut state = self.clone();
        match &receipt.subject {
            Subject::RemovedAlias(alias)
                if self.alias(alias.account, &alias.name).is_none()
                    && self.key(&alias.target).is_some() =>
            {
                state.index_alias(Arc::clone(alias));
            }
            Subject::RemovedGrant(grant) if self.grant(grant.key, grant.id).is_none() => {
                state.index_grant(Arc::clone(grant));
            }
            Subject::RemovedEntity(entity) if !self.has_namesake(entity) => {
                state.index_entity(Arc::clone(entity));
            }
            Subject::ClosedBreakGlass(key) => state.index_access_key(Arc::clone(key)),
            Subject::Decided(approval) => state.recall_approval(approval),
            _ => {}
        }
        state
    }
}

impl Tx<'_, State> {
    /// Runs a command of a call, unless another attempt has made the call's change. A command that
    /// fails leaves no receipt, so that a retry tries again.
    pub(super) fn run_once(&mut self, attempt: &CallAttempt, command: &Command) -> Outcome {
        if self.state.receipt(&attempt.id, self.date()).is_some() {
            return Ok(Reply::Overtaken(()));
        }
        if command.is_preliminary() {
            return self.run_within_budgets(command);
        }
        let before = self.state.clone();
        let reply = self.run_as_approved(attempt.id, command)?;
        let receipt = Receipt {
            attempt: attempt.clone(),
            expires: Timestamp(self.date().0 + RETRY_WINDOW_MS),
            reply: reply.clone(),
            subject: subject(command, &before, self.state).unwrap_or(Subject::Nothing),
        };
        self.retries().put_receipt(receipt);
        self.retries().make_room_for(attempt);
        Ok(reply)
    }
}
