//! Break-glass: its seals, their keepers, and their openings.

use std::sync::Arc;

use keyward_model::{AccountId, PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use super::ancestor::Ancestor;
use super::holders::Holders;
use super::session::PrincipalRef;
use crate::codec;
use crate::identities::IdentitiesPart;
use crate::tables::{encoded, table};

/// The name of the role that break-glass opens. IAM cannot create or change it.
pub const BREAK_GLASS_ROLE: &str = "keyward-break-glass";

/// The break-glass identity of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakGlass {
    /// SHA-256 of the secret that opens it. With keepers, random bytes that identify the seal.
    pub secret_hash: [u8; 32],
    /// How long it stays open.
    pub seconds: u32,
    /// `None` while it is sealed.
    pub opening: Option<BreakGlassOpening>,
    /// Who may open it.
    #[serde(with = "codec::Since::<5>")]
    pub openers: Openers,
}

table! {
    /// The break-glass identity of each account.
    BreakGlassTable: BreakGlass = 23, "break_glass" in identities::IdentitiesPart, since OLDEST,
    backup AtOnce, restore Changes, link Ignores, budget Ignores;
    row (AccountId, BreakGlass), key AccountId as encoded;
    key_of |(account, _)| *account;
    index |part, (account, seal)| Arc::make_mut(&mut part.break_glass).insert(account, seal);
    fn put_break_glass;
}

/// Who may open a seal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Openers {
    /// Whoever has enough shares.
    Shares {
        /// The people who have seen all shares. Empty if that was not recorded.
        sealers: Holders,
    },
    /// Enough keepers, each with their own certificate.
    Keepers(Keepers),
}

impl Default for Openers {
    fn default() -> Self {
        Self::Shares { sealers: Holders::default() }
    }
}

/// The keepers of a seal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keepers {
    /// The principals.
    pub principals: Vec<PrincipalRef>,
    /// How many of them open the seal.
    pub threshold: u8,
    /// The last consent of each keeper who has asked to open the seal.
    pub consents: Vec<Consent>,
}

/// A keeper's request to open a seal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// The keeper, the certificate, and when the consent expires.
    pub keeper: Ancestor,
    /// Who could hold that certificate.
    pub holders: Holders,
}

/// The record of the opening of a break-glass seal, which can happen only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakGlassOpening {
    /// The principal that opened it.
    pub by: PrincipalArn,
    /// The reason that the principal gave.
    pub reason: String,
    /// The access key of the session.
    pub access_key: String,
    /// When the session ends.
    pub expires: Timestamp,
    /// The first changes that the session, and credentials from it, were allowed to make.
    #[serde(with = "codec::Since::<5>")]
    pub changes: Vec<BreakGlassChange>,
    /// How many further changes there were.
    #[serde(with = "codec::Since::<5>")]
    pub unlisted_changes: u32,
}

/// A call that changes something with the permissions of break-glass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakGlassChange {
    /// When the call was made, in Region time.
    pub time: Timestamp,
    /// The ARN of the caller.
    pub caller: String,
    /// The operation or action.
    pub operation: String,
    /// The ARN of the key or entity, or `*`.
    pub resource: String,
    /// What else the call names, such as a grantee or a policy.
    pub details: String,
}

impl BreakGlass {
    /// Returns the opening, unless its session has expired or was closed.
    #[must_use]
    pub fn open(&self, state: &IdentitiesPart, now: Timestamp) -> Option<&BreakGlassOpening> {
        self.opening
            .as_ref()
            .filter(|one| now < one.expires && state.access_key(&one.access_key).is_some())
    }

    /// Returns the keepers. `None` if shares open the seal.
    #[must_use]
    pub fn keepers(&self) -> Option<&Keepers> {
        match &self.openers {
            Openers::Keepers(keepers) => Some(keepers),
            Openers::Shares { .. } => None,
        }
    }
}

impl IdentitiesPart {
    /// Returns whether this is the ARN of a role that break-glass opens in this Region.
    #[must_use]
    pub fn is_break_glass_role(&self, arn: &PrincipalArn) -> bool {
        self.break_glass.contains_key(&arn.account())
            && arn.as_str().split_once(":role/").is_some_and(|(_, name)| name == BREAK_GLASS_ROLE)
    }
}
