//! The replication state of access keys, and the views of them that Regions send to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{PrincipalArn, Region, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::rows::{AccessKey, DisableCount, is_disabled};
use super::session::{Session, SessionKind};
use super::signing_keys::SigningScopes;

/// The replication state of an access key that is valid in linked Regions too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyReplication {
    /// The home Region, which created the access key and its principal.
    pub home: Region,
    /// The id of the home Region. It distinguishes Regions of the same name.
    pub home_id: [u8; 16],
    /// How often each Region disabled the access key, as in
    /// [`Principal::disable_counts`](crate::Principal::disable_counts).
    pub disable_counts: BTreeMap<HistoryId, DisableCount>,
    /// Whether a Region deleted the access key. The row then stays as a tombstone, without the
    /// secret.
    pub deleted: bool,
    /// The Regions that may have got signing keys for their own names. A Region stays here when its
    /// link ends, because it keeps them.
    #[serde(with = "crate::codec::Since::<5>")]
    pub signers: BTreeSet<Region>,
}

impl AccessKeyReplication {
    /// Whether the access key is neither disabled nor deleted.
    pub(crate) fn is_active(&self) -> bool {
        !self.deleted && !is_disabled(&self.disable_counts)
    }
}

/// An access key as other Regions receive it: without its secret and its last use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyView {
    /// The access key's id.
    pub id: String,
    /// The principal, which belongs to the home Region.
    pub principal: PrincipalArn,
    /// When the access key was created.
    pub created: Timestamp,
    /// The replication state in the sending Region.
    pub replication: AccessKeyReplication,
    /// The session, if the access key is temporary. Its id then begins with `ASIA`.
    #[serde(with = "crate::codec::Since::<3>")]
    pub session: Option<Arc<Session>>,
}

/// An update of an access key from another Region's feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyUpdate {
    /// The other Region's view of the access key.
    pub view: AccessKeyView,
    /// The secret, sealed for this Region. Present only if the access key is new here.
    pub secret: Option<SealedToken>,
    /// See [`AccessKey::signing_scopes`].
    #[serde(with = "crate::codec::Since::<5>")]
    pub signing_scopes: Option<SigningScopes>,
}

impl AccessKey {
    /// Returns whether the access key belongs to a session that has ended by `now`, in Region time.
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.session.as_ref().is_some_and(|session| session.expires <= now)
    }

    /// Returns whether this is the session that break-glass has opened.
    #[must_use]
    pub fn is_break_glass(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.kind == SessionKind::BreakGlass)
    }

    /// Returns the access key as other Regions receive it. `None` for a local access key.
    #[must_use]
    pub fn view(&self) -> Option<AccessKeyView> {
        Some(AccessKeyView {
            replication: self.replication.clone()?,
            id: self.id.clone(),
            principal: self.principal.clone(),
            created: self.created,
            session: self.session.clone(),
        })
    }
}
