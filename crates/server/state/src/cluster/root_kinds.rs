//! The kinds of root that the Region admits. Any one root opens every key, so the weakest decides what a
//! thief needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{KmsError, root_kinds};
use serde::{Deserialize, Serialize};

use super::rows::Root;
use crate::cluster::ClusterPart;
use crate::codec;
use crate::tables::meta_row;

/// The kinds of root that the Region admits. If none is listed, all are admitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKinds {
    #[serde(with = "codec::Requires::<18>")]
    names: BTreeSet<String>,
}

meta_row! {
    RootKindsRow: "root_kinds" in cluster::ClusterPart, since NODE_FACTS, backup AtOnce;
    fn put_root_kinds(RootKinds) = |part, row| part.rows.root_kinds = Arc::new(row)
}

impl RootKinds {
    /// Returns the kinds with these names.
    ///
    /// # Errors
    /// A name is that of no provider.
    pub fn new(names: &[String]) -> Result<Self, KmsError> {
        root_kinds::check_names(names)?;
        Ok(Self { names: names.iter().cloned().collect() })
    }

    /// Returns the names of the admitted kinds.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// Checks the provider of a new root.
    ///
    /// # Errors
    /// Its kind is not admitted.
    pub fn check(&self, provider: &str) -> Result<(), KmsError> {
        if self.names.is_empty() || self.names.contains(provider) {
            return Ok(());
        }
        Err(KmsError::validation(format!(
            "the Region admits no root of the kind {provider:.40}, only {}: name such a provider in the node's \
             [root], or have an operator run `keyward root admit`",
            Vec::from_iter(self.names()).join(", ")
        )))
    }
}

fn strength(root: &Root) -> u8 {
    root_kinds::strength(root.id.provider())
}

impl ClusterPart {
    /// Returns the weakest root of the node that is protected best.
    fn root_to_match(&self) -> Option<&Root> {
        let of_node = |root: &Root| self.roots_of(root.node).min_by_key(|it| strength(it));
        self.roots.values().filter_map(of_node).max_by_key(|it| strength(it))
    }

    /// Checks the provider of a new node's root. Unless an operator has admitted its kind by name, it must
    /// be as strong as the members' roots.
    ///
    /// # Errors
    /// The root would make the Region's keys easier to steal.
    pub fn check_joining_root(&self, provider: &str) -> Result<(), KmsError> {
        self.root_kinds.check(provider)?;
        match self.root_to_match() {
            Some(best)
                if self.root_kinds.names.is_empty()
                    && root_kinds::strength(provider) < strength(best) =>
            {
                let (node, kind) = (best.node, best.id.provider());
                Err(KmsError::validation(format!(
                    "the new node's root of the kind {provider:.40} is weaker than the {kind} root of node {node}, \
                     and any one root opens every key: write a [root] of a kind as strong into the new node's configuration file \
                     (docs/operate/roots.md). An operator accepts the weaker kind with `keyward root admit {kind} {provider:.40}`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the roots of members that the Region would not admit now. If it admits all kinds, returns
    /// those that are weaker than all roots of another node.
    pub fn roots_not_admitted(&self) -> impl Iterator<Item = &Root> {
        let needed = self.root_to_match().map_or(0, strength);
        self.roots.values().filter(move |root| match self.root_kinds.names.is_empty() {
            true => strength(root) < needed,
            false => !self.root_kinds.names.contains(root.id.provider()),
        })
    }
}
