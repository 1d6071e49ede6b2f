//! The audit trails of the Region's nodes: their committed heads, service events and queries.

mod authors;
pub(crate) mod commits;
pub(crate) mod events;
pub(crate) mod history;
mod polls;
pub(crate) mod queries;
mod removal;
mod store;

use std::sync::Arc;

use keyward_model::Timestamp;
use keyward_raft::NodeEnv;
use parking_lot::Mutex;

use crate::host::Host;
use crate::searches::Searches;
use commits::ChainProgress;
use events::RecordedChanges;

/// The audit trails, as one node sees them.
pub struct Trails<E: NodeEnv> {
    host: Arc<Host<E>>,
    searches: Arc<Searches<E>>,
    /// The unfinished verification of each account. It names files and hashes, so auditors do not get it.
    verifications: parking_lot::Mutex<
        std::collections::BTreeMap<keyward_model::AccountId, keyward_audit::Verification>,
    >,
    /// `None` until the node has compared its files with the committed heads.
    chain: Mutex<Option<ChainProgress>>,
    recorded_changes: Mutex<RecordedChanges>,
    authors: Mutex<authors::RecordedAuthors>,
    desk: store::StoreDesk,
    pub(crate) polls: polls::Polls,
}

impl<E: NodeEnv> Trails<E> {
    pub(crate) fn new(host: &Arc<Host<E>>, searches: &Arc<Searches<E>>) -> Arc<Self> {
        if let Some(trail) = &host.audit.trail {
            // The trail's tasks must not keep the node's store open.
            let (node, env) = (Arc::downgrade(&host.node), host.env().clone());
            trail.set_clock(move || {
                node.upgrade()
                    .map_or_else(|| Timestamp(env.wall_now_ms()), |node| node.record_time())
            });
            let (node, hsm) = (Arc::downgrade(&host.node), Arc::downgrade(&host.hsm));
            trail.set_index_mac(move |digest| {
                let domain_key = node.upgrade()?.state().region.as_ref()?.active_domain_key;
                hsm.upgrade()?.index_mac(domain_key, digest).ok()
            });
        }
        Arc::new(Self {
            host: Arc::clone(host),
            searches: Arc::clone(searches),
            verifications: Default::default(),
            chain: Mutex::default(),
            authors: Mutex::default(),
            desk: Default::default(),
            polls: Default::default(),
            recorded_changes: Mutex::new(RecordedChanges::at_start(&host.node)),
        })
    }
}
