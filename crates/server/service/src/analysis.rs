//! Actions that explain: who can do what, why a call was denied, and what was used.

mod account_trail;
mod as_caller;
mod changed_actions;
pub(crate) mod explain;
mod identity_search;
mod indirect;
mod key_access;
mod key_search;
mod lint;
mod outsiders;
mod own_permissions;
pub(crate) mod policies;
mod policy_preview;
mod request_review;
mod review;
pub(crate) mod usage;
mod web_identities;

use std::sync::Arc;

use keyward_raft::NodeEnv;

use crate::host::Host;
use crate::searches::Searches;
use crate::usage::Usage;

/// The analyses of one node.
pub(crate) struct Analyses<E: NodeEnv> {
    host: Arc<Host<E>>,
    searches: Arc<Searches<E>>,
    usage: Arc<Usage<E>>,
}

impl<E: NodeEnv> Analyses<E> {
    pub(crate) fn new(
        host: &Arc<Host<E>>,
        searches: &Arc<Searches<E>>,
        usage: &Arc<Usage<E>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            searches: Arc::clone(searches),
            usage: Arc::clone(usage),
        })
    }
}
