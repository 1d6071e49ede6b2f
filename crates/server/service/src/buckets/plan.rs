//! The buckets that a caller's operations count against, cached with the connection so that a call
//! needs no lookup.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use keyward_model::{CustomKeyStoreId, PrincipalArn};
use keyward_quota::{BucketId, Covers, Holder, Pool, Window};
use keyward_state::State;

use super::bucket::Bucket;

/// The buckets that the calls of one pool count against.
type PoolBuckets = Box<[Arc<Bucket>]>;

/// The buckets of all operations of one principal, for one revision of the quotas.
pub(crate) struct QuotaPlan {
    revision: u64,
    principal: PrincipalArn,
    /// The buckets of each pool. The first call in a pool looks them up.
    buckets: [OnceLock<PoolBuckets>; Pool::INDEXES],
}

impl QuotaPlan {
    fn new(revision: u64, principal: PrincipalArn) -> Self {
        Self { revision, principal, buckets: [const { OnceLock::new() }; Pool::INDEXES] }
    }

    pub(crate) fn buckets(
        &self,
        pool: Pool,
        look_up: impl FnOnce() -> PoolBuckets,
    ) -> &[Arc<Bucket>] {
        self.buckets[pool.index()].get_or_init(look_up)
    }

    /// Returns the ids of all buckets that quotas may define. The principal's buckets come before
    /// the account's, so a principal that exceeds its own quota takes no tokens from the account.
    pub(crate) fn ids(&self, pool: Pool) -> impl Iterator<Item = BucketId> {
        let account = Holder::Account(self.principal.account());
        ids([Holder::Principal(self.principal.clone()), account], pool)
    }
}

/// Returns the ids of all buckets that quotas may define for these holders and a pool.
pub(crate) fn ids(
    holders: impl IntoIterator<Item = Holder>,
    pool: Pool,
) -> impl Iterator<Item = BucketId> {
    let covers = [Covers::Pool(pool), Covers::All];
    holders.into_iter().flat_map(move |holder| {
        covers.into_iter().flat_map(move |covers| {
            let holder = holder.clone();
            Window::ALL.into_iter().map(move |window| BucketId {
                holder: holder.clone(),
                covers,
                window,
            })
        })
    })
}

/// The buckets of one custom key store, for one revision of the quotas.
pub(crate) struct StorePlan {
    revision: u64,
    pub(crate) buckets: PoolBuckets,
}

/// Caches the buckets of custom key stores, so that a call takes no lock to find them.
#[derive(Default)]
pub(crate) struct StorePlans(ArcSwap<BTreeMap<CustomKeyStoreId, Arc<StorePlan>>>);

impl StorePlans {
    /// Returns the plan of a store, rebuilt if the quotas have changed.
    pub(crate) fn get(
        &self,
        state: &State,
        store: CustomKeyStoreId,
        look_up: impl Fn(BucketId) -> Option<Arc<Bucket>>,
    ) -> Arc<StorePlan> {
        let (plans, revision) = (self.0.load(), state.quotas_revision());
        if let Some(plan) = plans.get(&store).filter(|plan| plan.revision == revision) {
            return Arc::clone(plan);
        }
        let id = |window| BucketId { holder: Holder::KeyStore(store), covers: Covers::All, window };
        let buckets = Window::ALL.into_iter().map(id).filter_map(look_up).collect();
        let plan = Arc::new(StorePlan { revision, buckets });
        // A plan that a concurrent call adds may get lost. The next call then builds it again.
        let mut plans = BTreeMap::clone(&plans);
        plans.retain(|id, _| state.key_store(id).is_some());
        plans.insert(store, Arc::clone(&plan));
        self.0.store(Arc::new(plans));
        plan
    }
}

/// Caches a caller's plan with the connection.
#[derive(Default)]
pub(crate) struct PlanSlot(ArcSwapOption<QuotaPlan>);

impl PlanSlot {
    /// Returns the plan, rebuilt if the quotas have changed.
    pub(crate) fn get(&self, state: &State, principal: &PrincipalArn) -> Arc<QuotaPlan> {
        if let Some(plan) = &*self.0.load()
            && plan.revision == state.quotas_revision()
        {
            return Arc::clone(plan);
        }
        let plan = Arc::new(QuotaPlan::new(state.quotas_revision(), principal.clone()));
        self.0.store(Some(Arc::clone(&plan)));
        plan
    }
}

impl fmt::Debug for PlanSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PlanSlot")
    }
}
