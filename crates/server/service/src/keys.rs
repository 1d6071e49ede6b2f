//! The operations of KMS. `crypto` has the data plane, and `objects` all about stored data keys. The other
//! files have the control plane.

mod backup_rule;
mod chosen;
pub(crate) mod context;
pub(crate) mod crypto;
pub(crate) mod deletion;
mod destructions;
pub(crate) mod grants;
pub(crate) mod import;
pub(crate) mod last_uses;
mod lost_material;
mod lost_uses;
pub(crate) mod managed;
pub(crate) mod material;
pub(crate) mod metadata;
pub(crate) mod multi_region;
mod objects;
pub(crate) mod permissions;
pub(crate) mod policy;
mod retries;
pub(crate) mod rotation;
mod store_keys;
pub(crate) mod store_quota;
mod stores;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use keyward_api::{Plane, check_state, check_usage};
use keyward_model::{KeyState, KmsError};
use keyward_raft::NodeEnv;

use crate::compute::Compute;
use crate::host::Host;
use crate::key_stores::KeyStores;
use crate::links::RegionLinks;
use crate::trails::Trails;
use context::{CallContext, PermittedKey};
use deletion::PendingDeletionAlarm;
use destructions::Witness;
use last_uses::KeyUses;
use multi_region::withdraws_offer;

/// The keys on one node.
pub(crate) struct Keys<E: NodeEnv> {
    host: Arc<Host<E>>,
    key_stores: Arc<KeyStores<E>>,
    links: Arc<RegionLinks<E>>,
    trails: Arc<Trails<E>>,
    pub(crate) compute: Compute,
    alarm: PendingDeletionAlarm,
    /// The number of the last deletion whose unsealed key material was evicted from memory.
    last_evicted_deletion: AtomicU64,
    key_uses: KeyUses,
    witness: parking_lot::Mutex<Witness>,
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) fn new(
        host: &Arc<Host<E>>,
        key_stores: &Arc<KeyStores<E>>,
        links: &Arc<RegionLinks<E>>,
        trails: &Arc<Trails<E>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            key_stores: Arc::clone(key_stores),
            links: Arc::clone(links),
            trails: Arc::clone(trails),
            compute: Compute::new(host.env()),
            alarm: PendingDeletionAlarm::default(),
            last_evicted_deletion: AtomicU64::new(0),
            key_uses: KeyUses::default(),
            witness: Witness::new(&host.node.state()).into(),
        })
    }

    /// Checks that the key's usage and state allow the operation.
    ///
    /// If a key that is pending deletion is still used, its owner must learn that while the
    /// deletion can be cancelled. So such a use is counted and logged. (AWS recommends an alarm on
    /// the audit record of the same error.)
    pub(crate) fn check_state(
        &self,
        ctx: &CallContext<'_>,
        permitted: &PermittedKey,
    ) -> Result<(), KmsError> {
        // The operation only reads, or concerns an alias or permissions.
        if ctx.operation.states().is_empty() {
            return Ok(());
        }
        self.links.check_admitted(&permitted.key.id)?;
        let PermittedKey { key, arn, .. } = permitted;
        if withdraws_offer(ctx, ctx.request, &key.id) {
            return Ok(());
        }
        check_usage(ctx.operation, key.key_type.usage, arn.as_str())?;
        // Expired material must not be used, even if the leader has not deleted it yet.
        if ctx.operation.plane() == Plane::Use
            && key.valid_to().is_some_and(|date| date <= self.host.node.region_now())
        {
            return check_state(ctx.operation, KeyState::PendingImport, arn.as_str());
        }
        let allowed = check_state(ctx.operation, ctx.state.key_state(key), arn.as_str());
        if allowed.is_err()
            && ctx.operation.plane() == Plane::Use
            && permitted.key.state == KeyState::PendingDeletion
        {
            self.alarm.record_use(
                permitted.arn.as_str(),
                ctx.requester.identity.arn(),
                self.host.boot_now(),
            );
        }
        allowed
    }
}
