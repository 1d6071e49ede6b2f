//! What the callers of several Regions know.

use std::collections::BTreeSet;

use keyward_model::KeyId;

use super::cross_region_callers::DisabledCallers;
use crate::counters::Counters;

/// The maximum number of violations that are kept.
const VIOLATIONS_MAX: usize = 20;

/// A ciphertext that a caller received.
#[derive(Clone, Debug)]
pub struct MultiRegionSample {
    /// The key.
    pub key: KeyId,
    /// The Region that encrypted.
    pub region: usize,
    /// The ciphertext.
    pub blob: Vec<u8>,
    /// The plaintext.
    pub plaintext: Vec<u8>,
}

/// What the callers know.
#[derive(Debug, Default)]
pub struct MultiRegionModel {
    /// Keys that callers created.
    pub keys: Vec<KeyId>,
    /// Ciphertexts to decrypt at random, and at the end.
    pub samples: Vec<MultiRegionSample>,
    /// Keys whose deletion was requested, by Region.
    pub deletion_requested: BTreeSet<(usize, KeyId)>,
    /// Keys with a replica that was promoted, or may have been.
    pub promoted: BTreeSet<KeyId>,
    /// Keys that existed when a Region came back with old disks.
    pub restored: BTreeSet<KeyId>,
    /// Principals that operators have disabled.
    pub disabled_callers: DisabledCallers,
    /// Counts of what happened.
    pub counters: Counters,
    /// Violated invariants.
    pub violations: Vec<String>,
}

impl MultiRegionModel {
    /// Records a violated invariant.
    pub fn add_violation(&mut self, what: String) {
        if self.violations.len() < VIOLATIONS_MAX && !self.violations.contains(&what) {
            self.violations.push(what);
        }
    }
}
