//! Initializing a Region, and beginning a later history.

use std::collections::BTreeMap;

use keyward_model::{ErrorCode, KmsError, NodeId, RegionVersion, Timestamp};

use crate::cluster::history::{HistoryCause, HistoryStart};
use crate::cluster::initialization::Initialization;
use crate::cluster::rows::{DomainKey, RegionFacts, Root};
use crate::identities::holders::Holders;
use crate::identities::rows::PrincipalKinds;
use crate::links::conflicts::ConflictKind;
use crate::outcome::{DONE, Outcome};
use crate::state::State;
use crate::tx::Tx;

impl Tx<'_, State> {
    /// Records that the current history began at `began`, with the state as it is now.
    pub(crate) fn record_history_start(&mut self, cause: HistoryCause, began: Timestamp) {
        let cause = if self.state.is_rehearsal() { HistoryCause::Rehearsal } else { cause };
        let pending = self.state.destructions_due(Timestamp(i64::MAX));
        let pending = pending.map(|one| (one.date, one.key)).collect();
        self.cluster().put_history_start(HistoryStart { cause, began, pending, parent: None });
    }

    /// Does the bookkeeping that must follow every change of the history id.
    pub(super) fn note_new_history(&mut self, cause: HistoryCause) {
        let now = self.now;
        // A new history may lack uses of keys. So no key counts as unused before its beginning.
        if self.state.version() >= RegionVersion::SAFE_RETRIES {
            self.keys().put_key_uses_since(now);
        }
        if self.state.version() >= RegionVersion::HISTORIES {
            self.record_history_start(cause, now);
            if let (HistoryCause::OldDisks, Ok(own)) = (cause, self.state.own_region()) {
                self.links()
                    .report_conflicts(&own, vec![(own.to_string(), ConflictKind::OldDisks)]);
            }
        }
    }

    pub(super) fn initialize_region(&mut self, initialization: &Initialization) -> Outcome {
        let now = self.now;
        if let Some(facts) = &self.state.region {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("this Region was already initialized, as {}", facts.region),
            ));
        }
        self.cluster()
            .put_domain_key(DomainKey { sealed: initialization.domain_key.clone(), created: now });
        self.cluster().put_region(RegionFacts {
            region: initialization.region.clone(),
            region_id: initialization.region_id,
            initialized: now,
            timers: initialization.timers,
            purpose: initialization.purpose,
            ca_certificate: initialization.ca_certificate.clone(),
            ca_private_key: initialization.ca_private_key.clone(),
            active_domain_key: initialization.domain_key.id,
            version: initialization.version,
            has_retired: false,
        });
        self.cluster()
            .add_root(Root { id: initialization.root.clone(), node: initialization.node });
        if let Some(public_key) = &initialization.recovery_key {
            self.cluster().set_recovery_key(public_key, &initialization.ca_certificate)?;
        }
        self.keys().put_key_uses_since(now);
        let is_recorded = initialization.version >= RegionVersion::GUARDS;
        let by = Holders::default().with(is_recorded.then_some(&initialization.operator));
        for (fingerprint, certificate) in &initialization.authorities {
            self.certificates().add_authority(*fingerprint, certificate, &by)?;
        }
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        self.certificates().create_principal(
            &initialization.operator,
            kinds,
            Some(&initialization.operator_certificate),
        )
    }

    /// Removes the lost nodes and their roots. Their ids are never given to other nodes.
    pub(super) fn recover(
        &mut self,
        history: [u8; 16],
        lost_nodes: &BTreeMap<NodeId, String>,
    ) -> Outcome {
        let mut lost = BTreeMap::clone(&self.state.lost);
        lost.extend(lost_nodes.iter().map(|(node, address)| (*node, address.clone())));
        let mut counters = BTreeMap::clone(&self.state.counters);
        for node in lost_nodes.keys() {
            counters.entry(*node).or_default();
            let roots: Vec<Root> = self.state.roots_of(*node).cloned().collect();
            for root in roots {
                self.cluster().delete_root(&root);
            }
        }
        self.cluster().put_counters(counters);
        self.put_recovery(history, lost);
        self.note_new_history(HistoryCause::Recovery);
        DONE
    }

    pub(crate) fn put_recovery(&mut self, history: [u8; 16], lost: BTreeMap<NodeId, String>) {
        self.cluster().put_lost(lost);
        self.put_history(history);
    }

    pub(crate) fn put_history(&mut self, history: [u8; 16]) {
        self.cluster().put_history_id(history);
        self.stores().forget_key_intents();
    }
}
