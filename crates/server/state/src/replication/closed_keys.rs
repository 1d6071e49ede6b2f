//! Multi-Region keys that return from another Region after this one has lost them. Their policy,
//! tags and state were only here, so they come back closed.

use std::sync::Arc;

use keyward_model::KeyId;

use crate::identities::document::closed_key_policy;
use crate::keys::multi_region::{InitialProperties, KeyView};
use crate::keys::rows::Key;
use crate::replication::ReplicationPart;

impl Key {
    /// Returns whether the key has returned without its policy, and nobody has given it one since.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.id.is_multi_region() && self.policy.as_ref().is_some_and(|policy| policy.is_closed())
    }
}

impl ReplicationPart {
    /// Gives a view the closed policy as the initial one, if merging it would create the key here
    /// with the default policy only because nobody knows the real one. The leader does this before
    /// it proposes the view, so it works at every Region version.
    pub fn close_if_unknown(&self, view: &mut KeyView) {
        let stays = self.key(&view.key).is_some() && !self.proves_present_key_deleted(view);
        let own = self.region.as_ref().zip(view.shared.as_mut()).filter(|_| !stays);
        let Some(own) = own.and_then(|(facts, shared)| shared.related.get_mut(&facts.region))
        else {
            return;
        };
        own.initial.get_or_insert_with(|| InitialProperties {
            policy: Some(Arc::new(closed_key_policy(view.account))),
            ..InitialProperties::default()
        });
    }

    /// Returns the closed keys. This reads all multi-Region keys.
    pub fn closed_keys(&self) -> impl Iterator<Item = KeyId> {
        let keys = self.multi_region_rows().keys().filter_map(|id| self.key(id));
        keys.filter(|key| key.is_closed()).map(|key| key.id)
    }
}
