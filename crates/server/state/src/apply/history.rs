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
use crate::tx::Tx;

impl Tx<'_> {
    /// Records that the current history began at `began`, with the state as it is now.
    pub(crate) fn record_history_start(&mut self, cause: HistoryCause, began: Timestamp) {
        let cause = if self.state.is_rehearsal() { HistoryCause::Rehearsal } else { cause };
        let pending = self.state.destructions_due(Timestamp(i64::MAX));
        let pending = pending.map(|one| (one.date, one.key)).collect();
        self.put_history_start(HistoryStart { cause, began, pending, parent: None });
    }

    /// Does what a command that has changed the id of the history must do besides.
    pub(super) fn note_new_history(&mut self, cause: HistoryCause) {
        // A new history may lack uses of keys. So no key counts as unused before its beginning.
        if self.state.version() >= RegionVersion::SAFE_RETRIES {
            self.put_key_uses_since(self.now);
        }
        if self.state.version() >= RegionVersion::HISTORIES {
            self.record_history_start(cause, self.now);
            if let (HistoryCause::OldDisks, Ok(own)) = (cause, self.own_region()) {
                self.report_conflicts(&own, vec![(own.to_string(), ConflictKind::OldDisks)]);
            }
        }
    }

    pub(super) fn initialize_region(&mut self, initialization: &Initialization) -> Outcome {
        if let Some(facts) = &self.state.region {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("this Region was already initialized, as {}", facts.region),
            ));
        }
        self.put_root(Root { id: initialization.root.clone(), node: initialization.node });
        self.put_domain_key(DomainKey {
            sealed: initialization.domain_key.clone(),
            created: self.now,
        });
        self.put_region(RegionFacts {
            region: initialization.region.clone(),
            region_id: initialization.region_id,
            initialized: self.now,
            timers: initialization.timers,
            purpose: initialization.purpose,
            ca_certificate: initialization.ca_certificate.clone(),
            ca_private_key: initialization.ca_private_key.clone(),
            active_domain_key: initialization.domain_key.id,
            version: initialization.version,
            has_retired: false,
        });
        if let Some(public_key) = &initialization.recovery_key {
            self.set_recovery_key(public_key, &initialization.ca_certificate)?;
        }
        self.put_key_uses_since(self.now);
        let is_recorded = initialization.version >= RegionVersion::GUARDS;
        let by = Holders::default().with(is_recorded.then_some(&initialization.operator));
        for (fingerprint, certificate) in &initialization.authorities {
            self.add_authority(*fingerprint, certificate, &by)?;
        }
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        self.create_principal(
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
                self.delete_root(&root);
            }
        }
        self.put_counters(counters);
        self.put_recovery(history, lost);
        self.note_new_history(HistoryCause::Recovery);
        DONE
    }

    pub(crate) fn put_recovery(&mut self, history: [u8; 16], lost: BTreeMap<NodeId, String>) {
        self.put_lost(lost);
        self.put_history(history);
    }

    pub(crate) fn put_history(&mut self, history: [u8; 16]) {
        self.put_history_id(history);
        self.forget_key_intents();
    }
}
