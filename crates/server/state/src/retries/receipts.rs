//! Receipts: what the state remembers of a call that its client may retry
//! (`docs/decisions/0023-safe-retries.md`).

use std::sync::Arc;

use keyward_model::{AccountId, KeyMaterialId, Timestamp};
use keyward_sealed::SealedToken;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::budgets::sizes::Charged;
use crate::codec;
use crate::identities::approval::Approval;
use crate::identities::entity::Entity;
use crate::identities::rows::AccessKey;
use crate::ids::CallId;
use crate::keys::grants::{Grant, GrantId};
use crate::keys::rows::{Alias, Key};
use crate::outcome::Reply;
use crate::retries::RetriesPart;
use crate::tables::{raw, table};

/// The memory of a receipt with its index entries, without its subject. Changing this number needs
/// a Region version.
const RECEIPT_BYTES: u64 = 800;

/// The attempt of a call that proposes a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallAttempt {
    /// The call.
    pub id: CallId,
    /// The account whose room the receipt takes.
    pub payer: AccountId,
    /// The attempt's request id in the audit trail.
    pub request_id: [u8; 16],
    /// The token of the session that the command creates, sealed. A session stores only its hash.
    pub session_token: Option<SealedToken>,
}

/// Proves that a call has made its change, and has what the response to a retry needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The attempt that made the change.
    #[serde(with = "codec::Requires::<6>")]
    pub attempt: CallAttempt,
    /// When the receipt ends, in Region time.
    pub expires: Timestamp,
    /// The command's result.
    pub reply: Reply,
    /// What the command has created or removed.
    pub subject: Subject,
}

table! {
    /// Receipts of recent calls, for their retries.
    ReceiptsTable: Receipts = 28, "receipts" in retries::RetriesPart, since SAFE_RETRIES,
    backup Later, restore Omits, link Ignores, budget Ignores;
    row Receipt, key CallId as raw;
    key_of |receipt| receipt.attempt.id;
    index |part, receipt| part.receipts.insert(Arc::new(receipt));
    fn put_receipt;
}

/// What a retry needs besides the [`Reply`]: something new for its response, or a removed row for
/// its authorization.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// No subject is needed: the request itself has all the information.
    Nothing,
    /// A new key, without its policy and tags.
    Key(Arc<Key>),
    /// Imported key material that was stored or deleted.
    Material(KeyMaterialId),
    /// A new grant.
    Grant(GrantId),
    /// A new entity, or one with a new description. It lacks its inline policies.
    Entity(Arc<Entity>),
    /// The id of a new access key or session. Its own row has the secret.
    Credentials(String),
    /// A deleted alias.
    RemovedAlias(Arc<Alias>),
    /// A retired or revoked grant.
    RemovedGrant(Arc<Grant>),
    /// A deleted entity.
    RemovedEntity(Arc<Entity>),
    /// The session of break-glass that was closed, without its secret.
    ClosedBreakGlass(Arc<AccessKey>),
    /// A decided approval, without its parameters. The requester's next call removes it.
    Decided(Arc<Approval>),
}

impl Receipt {
    /// Returns an upper estimate of the receipt's memory.
    fn bytes(&self) -> u64 {
        RECEIPT_BYTES
            + match &self.subject {
                Subject::Nothing | Subject::Material(_) | Subject::Grant(_) => 0,
                Subject::Credentials(_) => 256,
                Subject::Key(key) => key.charge().1,
                Subject::Entity(entity) | Subject::RemovedEntity(entity) => entity.charge().1,
                Subject::RemovedAlias(alias) => alias.charge().1,
                Subject::RemovedGrant(grant) => grant.charge().1,
                Subject::ClosedBreakGlass(key) => key.charge().1,
                Subject::Decided(approval) => approval.charge().1,
            }
    }
}

/// All receipts, including some that have expired.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Receipts {
    rows: RedBlackTreeMapSync<CallId, Arc<Receipt>>,
    by_expiry: RedBlackTreeMapSync<(Timestamp, CallId), ()>,
    by_payer: RedBlackTreeMapSync<(AccountId, Timestamp, CallId), ()>,
    payer_bytes: RedBlackTreeMapSync<AccountId, u64>,
    pub(crate) bytes: u64,
}

impl Receipts {
    pub(crate) fn insert(&mut self, receipt: Arc<Receipt>) {
        let (CallAttempt { id, payer, .. }, bytes) = (receipt.attempt.clone(), receipt.bytes());
        self.remove(&id);
        self.by_expiry.insert_mut((receipt.expires, id), ());
        self.by_payer.insert_mut((payer, receipt.expires, id), ());
        self.payer_bytes.insert_mut(payer, self.bytes_of(payer) + bytes);
        self.bytes += bytes;
        self.rows.insert_mut(id, receipt);
    }

    pub(crate) fn remove(&mut self, id: &CallId) {
        let Some(receipt) = self.rows.get(id).cloned() else { return };
        let (payer, bytes) = (receipt.attempt.payer, receipt.bytes());
        self.rows.remove_mut(id);
        self.by_expiry.remove_mut(&(receipt.expires, *id));
        self.by_payer.remove_mut(&(payer, receipt.expires, *id));
        self.bytes -= bytes;
        match self.bytes_of(payer) - bytes {
            0 => drop(self.payer_bytes.remove_mut(&payer)),
            left => self.payer_bytes.insert_mut(payer, left),
        }
    }

    pub(crate) fn bytes_of(&self, payer: AccountId) -> u64 {
        self.payer_bytes.get(&payer).copied().unwrap_or(0)
    }

    /// Returns a receipt that has expired at `now`.
    pub(crate) fn expired(&self, now: Timestamp) -> Option<CallId> {
        let ((expires, id), ()) = self.by_expiry.first()?;
        (*expires <= now).then_some(*id)
    }

    /// Returns the receipts of an account, oldest first.
    pub(crate) fn of_payer(&self, payer: AccountId) -> impl Iterator<Item = CallId> {
        let all = (payer, Timestamp(i64::MIN), [0; 32])..=(payer, Timestamp(i64::MAX), [0xff; 32]);
        self.by_payer.range(all).map(|((_, _, id), ())| *id)
    }
}

impl RetriesPart {
    /// Returns the receipt of a call that has made its change, unless it has expired at `now`.
    #[must_use]
    pub fn receipt(&self, id: &CallId, now: Timestamp) -> Option<&Arc<Receipt>> {
        self.receipts.rows.get(id).filter(|receipt| now < receipt.expires)
    }
}
