//! A page of ReviewAccess. Many principals have the same access to many keys, so a page has each
//! name, and each set of names, once, and refers to them by their places.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The index of a set in [`ReviewPage::sets`].
pub type SetId = usize;

/// Some keys of an account, with who can use them and who did.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReviewPage {
    /// Principals, subjects of tokens, and actions. An action that depends on conditions ends with `?`.
    pub names: Vec<String>,
    /// Sets of names, each as a list of indices into `names`.
    pub sets: Vec<Vec<usize>>,
    /// The keys, ordered by id.
    pub keys: Vec<ReviewedKey>,
    /// For each role with access, who can assume it.
    pub assumable_by: BTreeMap<String, SetId>,
    pub marker: Option<String>,
    pub account: String,
    pub region: String,
    pub since: String,
    pub until: String,
    pub usage_hidden: bool,
    pub not_covered: Vec<String>,
    pub not_included: String,
}

impl super::Response for ReviewPage {}

/// One key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReviewedKey {
    /// Its ARN.
    pub arn: String,
    /// Its aliases.
    pub aliases: Vec<String>,
    /// Its description.
    pub description: String,
    /// The key's state, as in DescribeKey.
    pub key_state: String,
    /// The rotation period. `None` without automatic rotation.
    pub rotation_period_in_days: Option<u32>,
    /// Whether a cryptographic call was allowed in the period.
    pub was_used: bool,
    /// The day of its last rotation, in UTC.
    pub last_rotated: Option<String>,
    /// Who can use or manage it now.
    pub access: Vec<SharedAccess>,
    /// Who has called it in the period.
    pub callers: Vec<KeyCaller>,
}

/// Principals with the same access to a key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SharedAccess {
    /// The principals that share this access.
    pub principals: SetId,
    /// Their cryptographic actions.
    pub can_use: SetId,
    /// Their actions that change the key.
    pub can_manage: SetId,
    /// The actions in `can_use` and `can_manage` that none of the principals has called in the
    /// period.
    pub unused: SetId,
    /// Whether they can give themselves any other access.
    pub can_change_policy: bool,
}

/// A principal that has called a key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct KeyCaller {
    /// Its ARN.
    pub arn: String,
    /// The operations with a call that was not denied.
    pub called: SetId,
    /// The actions that the principal may take, but has not called.
    pub unused: SetId,
    /// The total number of the principal's calls.
    pub calls: u64,
    /// The number of denied calls.
    pub denied: u64,
    /// The hour of the last call.
    pub last_hour: Option<String>,
}

/// Interns values: assigns each distinct value an index in a list.
#[derive(Debug, Default)]
pub struct Places<T> {
    places: BTreeMap<T, usize>,
}

impl<T: Ord> Places<T> {
    /// Returns the index of a value, and adds the value if it is new.
    pub fn of(&mut self, value: T) -> usize {
        let next = self.places.len();
        *self.places.entry(value).or_insert(next)
    }

    /// Returns the number of values.
    #[must_use]
    pub fn count(&self) -> usize {
        self.places.len()
    }

    /// Returns the list.
    #[must_use]
    pub fn into_list(self) -> Vec<T> {
        let by_place: BTreeMap<_, _> =
            self.places.into_iter().map(|(value, place)| (place, value)).collect();
        by_place.into_values().collect()
    }
}

impl Places<String> {
    /// Returns the index of a name, if it has been added.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<usize> {
        self.places.get(name).copied()
    }

    /// Returns the indices of the names with this prefix.
    pub fn starting_with(&self, prefix: &str) -> impl Iterator<Item = usize> {
        let later = self.places.range(prefix.to_owned()..);
        later.map_while(move |(name, place)| name.starts_with(prefix).then_some(*place))
    }
}
