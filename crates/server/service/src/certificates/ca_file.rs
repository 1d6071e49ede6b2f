//! Keeps the Region's current authority in the node's CA file.

use std::sync::Arc;
use std::time::Duration;

use keyward_raft::NodeEnv;
use keyward_state::State;

use super::Certificates;
use super::node_certificate::NodeCredentials;

/// How long the file keeps a replaced authority. A client with the new file accepts only nodes that
/// have renewed their certificates, which takes them a moment.
const RENEWAL_TIME_MS: i64 = 2000;
/// How often the file is checked while the authority stays the same.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The last check of the CA file.
#[derive(Default)]
pub(super) struct CaFileCheck {
    /// The certificate of the authority at that time, DER.
    authority: Vec<u8>,
    /// When the next check is due, on the boot clock.
    next: Duration,
}

impl<E: NodeEnv> Certificates<E> {
    /// Writes the current authority to the node's CA file, if that is due.
    pub(super) async fn update_ca_file(&self, state: &State, store: &Arc<dyn NodeCredentials>) {
        let Some(facts) = &state.region else { return };
        // Without a lease, the file could be newer than this node's state.
        let is_current = self.host.node.admit_now().is_ok_and(|served| {
            served.region.as_ref().is_some_and(|own| own.ca_certificate == facts.ca_certificate)
        });
        let last =
            state.former_authorities().get(&facts.region_id).and_then(|former| former.last());
        let is_new =
            last.is_some_and(|last| self.host.stamp().0 < last.replaced.0 + RENEWAL_TIME_MS);
        if !is_current || is_new {
            return;
        }
        let now = self.host.boot_now();
        let authority = {
            let mut check = self.ca_file.lock();
            if check.authority == facts.ca_certificate && now < check.next {
                return;
            }
            check.authority.clone_from(&facts.ca_certificate);
            check.next = now + CHECK_INTERVAL;
            check.authority.clone()
        };
        let store = Arc::clone(store);
        if let Err(why) = self.host.env().blocking(move || store.store_authority(&authority)).await
        {
            tracing::warn!(
                %why,
                "this node's CA file has a former authority, and cannot be written: replace it \
                 with the output of `keyward cluster ca`. The node works without that"
            );
        }
    }
}
