//! The replacement of the Region's secrets.

mod apply;
pub(crate) mod replacement;

use std::sync::Arc;

use crate::invariants::Found;
use crate::tables::{Declaration, Schema};

pub use self::replacement::{
    NewSecrets, ReplacementProgress, ReplacementStep, SecretReplacement, SecretsCommand,
};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SecretsPart {
    pub(crate) earlier: crate::retries::RetriesPart,
    /// The last replacement of the Region's secrets.
    replacement: Option<Arc<SecretReplacement>>,
}

impl SecretsPart {
    /// Returns the last replacement of the Region's secrets.
    #[must_use]
    #[inline]
    pub fn secret_replacement(&self) -> &Option<Arc<SecretReplacement>> {
        &self.replacement
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[replacement::SecretReplacementRow::DECLARATION];

pub(crate) fn check(state: &SecretsPart, found: &mut Found) {
    if let Some(last) = &state.replacement {
        let is_in_order = last.completed.is_none() || last.replaced.is_some();
        found.unless(
            is_in_order,
            "replacement",
            last.number,
            "is complete, and has replaced no secrets",
        );
    }
}
