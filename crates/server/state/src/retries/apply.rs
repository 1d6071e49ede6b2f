//! Writes receipts, and limits their memory.

use keyward_model::limits::{
    RECEIPT_BYTES_PER_ACCOUNT_MAX, RECEIPT_BYTES_PER_ACCOUNT_MIN, RECEIPT_BYTES_PER_REGION_MAX,
};

use super::receipts::CallAttempt;
use crate::ids::CallId;
use crate::retries::RetriesPart;
use crate::retries::receipts::ReceiptsTable;
use crate::tx::Tx;

/// The most expired receipts that one command removes, so that it stays short after a pause.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

impl Tx<'_, RetriesPart> {
    fn remove_receipt(&mut self, id: &CallId) {
        self.batch.delete::<ReceiptsTable>(id);
        self.state.receipts.remove(id);
    }

    /// Removes the oldest receipts of the account that has a new one, while it has too many. A
    /// change is never rejected for this, since it may be a revocation.
    pub(crate) fn make_room_for(&mut self, new: &CallAttempt) {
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

    pub(crate) fn remove_expired_receipts(&mut self) {
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Some(id) = self.state.receipts.expired(self.date()) else { return };
            self.remove_receipt(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyward_model::{AccountId, EntityKind, Timestamp};

    use super::*;
    use crate::identities::entity::Entity;
    use crate::outcome::Reply;
    use crate::retries::receipts::{Receipt, Subject};
    use crate::state::State;
    use crate::store::{Batch, Change};
    use crate::tables::Table;

    fn account(number: u8) -> AccountId {
        format!("{number:012}").parse().unwrap()
    }

    fn id(payer: u8, number: u8) -> CallId {
        std::array::from_fn(|index| if index == 0 { payer } else { number })
    }

    /// Adds receipts of a little more than 1 MiB each.
    fn add(tx: &mut Tx<'_, RetriesPart>, payer: u8, numbers: std::ops::Range<u8>) {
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

    fn kept(tx: &Tx<'_, RetriesPart>, payer: u8) -> Vec<u8> {
        tx.state.receipts.of_payer(account(payer)).map(|id| id[1]).collect()
    }

    #[test]
    fn an_account_loses_only_its_own_oldest_receipts_and_all_expire() {
        let (state, batch) = (&mut State::default(), &mut Batch::default());
        let tx = &mut Tx::<RetriesPart>::new(state, batch, Timestamp(0));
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
        assert_eq!(*tx.state, RetriesPart::default());
        let deleted = |change: &&Change| matches!(change, Change::Delete(Table::Receipts, _));
        assert_eq!(tx.batch.changes.iter().filter(deleted).count(), 1 + 4 * 40 + 2 * 10);
    }
}
