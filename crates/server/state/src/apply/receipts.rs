//! Makes the change of a call once, however many of its attempts propose it.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::Timestamp;
use keyward_model::limits::{
    RECEIPT_BYTES_PER_ACCOUNT_MAX, RECEIPT_BYTES_PER_ACCOUNT_MIN, RECEIPT_BYTES_PER_REGION_MAX,
    RETRY_WINDOW_MS,
};
use keyward_sealed::SealedToken;

use super::Tx;
use crate::access::{Approval, Entity, EntityChange};
use crate::codec;
use crate::command::{Command, Outcome, Reply};
use crate::key_store::KeyStoreCommand;
use crate::receipt::{CallAttempt, CallId, Receipt, Subject};
use crate::rows::{AccessKey, Key};
use crate::state::State;
use crate::store::Table;

/// The most expired receipts that one command removes, so that it stays short after a pause.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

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
            let row = Approval::clone(after.approvals.get(id)?);
            Subject::Decided(Arc::new(Approval { parameters: Vec::new(), ..row }))
        }
        _ => return None,
    })
}

impl Tx<'_> {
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
        let reply = self.run_within_budgets(command)?;
        self.put_receipt(Receipt {
            attempt: attempt.clone(),
            expires: Timestamp(self.date().0 + RETRY_WINDOW_MS),
            reply: reply.clone(),
            subject: subject(command, &before, self.state).unwrap_or(Subject::Nothing),
        });
        self.make_room_for(attempt);
        let is_used = |approval: &Approval| approval.used_by == Some(attempt.id);
        if self.state.approvals.values().any(|approval| is_used(approval)) {
            self.remove_approvals(is_used);
        }
        Ok(reply)
    }

    pub(crate) fn put_receipt(&mut self, receipt: Receipt) {
        self.batch.put(Table::Receipts, receipt.attempt.id, codec::encode(&receipt));
        self.state.receipts.insert(Arc::new(receipt));
    }

    fn remove_receipt(&mut self, id: &CallId) {
        self.batch.delete(Table::Receipts, *id);
        self.state.receipts.remove(id);
    }

    /// Removes the oldest receipts of the account that has a new one, while it has too many. A
    /// change is never rejected for this, since it may be a revocation.
    fn make_room_for(&mut self, new: &CallAttempt) {
        loop {
            let receipts = &self.state.receipts;
            let limit = match receipts.bytes > RECEIPT_BYTES_PER_REGION_MAX {
                true => RECEIPT_BYTES_PER_ACCOUNT_MIN,
                false => RECEIPT_BYTES_PER_ACCOUNT_MAX,
            };
            if receipts.bytes_of(new.payer) <= limit {
                return;
            }
            let Some(oldest) = receipts.of_payer(new.payer).find(|id| *id != new.id) else {
                return;
            };
            self.remove_receipt(&oldest);
        }
    }

    pub(super) fn remove_expired_receipts(&mut self) {
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Some(id) = self.state.receipts.expired(self.date()) else { return };
            self.remove_receipt(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::{AccountId, EntityKind};

    use super::*;
    use crate::store::{Batch, Change};

    fn account(number: u8) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    fn id(payer: u8, number: u8) -> CallId {
        std::array::from_fn(|index| if index == 0 { payer } else { number })
    }

    /// Adds receipts of a little more than 1 MiB each.
    fn add(tx: &mut Tx<'_>, payer: u8, numbers: std::ops::Range<u8>) {
        let mut entity = Entity::new(EntityKind::Role, account(payer), String::new());
        entity.description = " ".repeat(1 << 20);
        let subject = Subject::Entity(Arc::new(entity));
        for number in numbers {
            let (id, payer) = (id(payer, number), account(payer));
            let attempt = CallAttempt { id, payer, request_id: [0; 16], session_token: None };
            tx.state.receipts.insert(Arc::new(Receipt {
                attempt: attempt.clone(),
                expires: Timestamp(1 + i64::from(number)),
                reply: Reply::Done,
                subject: subject.clone(),
            }));
            tx.make_room_for(&attempt);
        }
    }

    fn kept(tx: &Tx<'_>, payer: u8) -> Vec<u8> {
        tx.state.receipts.of_payer(account(payer)).map(|id| id[1]).collect()
    }

    #[test]
    fn an_account_loses_only_its_own_oldest_receipts_and_all_expire() {
        let (state, batch) = (&mut State::default(), &mut Batch::default());
        let tx = &mut Tx { state, batch, now: Timestamp(0) };
        add(tx, 1, 0..1);
        for payer in 2..6 {
            add(tx, payer, 0..40);
        }
        // The Region's room is used up.
        add(tx, 6, 0..10);
        add(tx, 7, 0..10);
        assert_eq!(kept(tx, 1), [0]);
        assert!((2..6).all(|payer| kept(tx, payer) == Vec::from_iter(9..40)));
        assert_eq!((kept(tx, 6), kept(tx, 7)), (vec![8, 9], vec![9]));

        tx.now = Timestamp(39);
        tx.remove_expired_receipts();
        assert_eq!((kept(tx, 1), kept(tx, 2)), (vec![], vec![39]));
        tx.now = Timestamp(40);
        tx.remove_expired_receipts();
        assert_eq!(*tx.state, State::default());
        let deleted = |change: &&Change| matches!(change, Change::Delete(Table::Receipts, _));
        assert_eq!(tx.batch.changes.iter().filter(deleted).count(), 1 + 4 * 40 + 2 * 10);
    }
}
