//! The replacement of the Region's secrets.

mod apply;
pub(crate) mod replacement;

use std::io;
use std::sync::Arc;

pub use self::replacement::{
    NewSecrets, ReplacementProgress, ReplacementStep, SecretReplacement, SecretsCommand,
};
use crate::invariants::Found;
use crate::load::load_meta;
use crate::store::Store;

/// Key of the row with the last replacement of secrets.
const META_SECRET_REPLACEMENT: &[u8] = b"secret_replacement";

/// The part's rows and indexes, and the parts before it.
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

pub(crate) fn load(state: &mut SecretsPart, store: &dyn Store) -> io::Result<()> {
    state.replacement = load_meta(store, META_SECRET_REPLACEMENT)?;
    Ok(())
}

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
