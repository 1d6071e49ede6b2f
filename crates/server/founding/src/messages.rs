//! What peers send to each other. Nothing here is secret.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The public key of a peer: a SubjectPublicKeyInfo, DER.
pub type Key = Vec<u8>;

/// What all peers of a founding must agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The addresses of the peers.
    pub peers: BTreeSet<String>,
    /// Other settings, by name.
    pub settings: BTreeMap<String, String>,
}

impl Terms {
    /// Describes the first difference, to the peer that has the terms `asker`.
    pub(crate) fn difference(&self, asker: &Self) -> Option<String> {
        let list = |terms: &Self| Vec::from_iter(terms.peers.iter().cloned()).join(", ");
        if self.peers != asker.peers {
            return Some(format!("bootstrap.peers = [{}], not [{}]", list(self), list(asker)));
        }
        let mut names = self.settings.keys().chain(asker.settings.keys());
        let name = names.find(|name| self.settings.get(*name) != asker.settings.get(*name))?;
        let value = |terms: &Self| terms.settings.get(name).cloned().unwrap_or("nothing".into());
        Some(format!("{name} = {}, not {}", value(self), value(asker)))
    }
}

/// What an empty node asks a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The address of the peer that is asked.
    pub to: String,
    /// The terms of the node that asks.
    pub terms: Terms,
    /// The key of the node that asks.
    pub key: Key,
    /// Whether the node that asks is the founder, and wants a promise.
    pub wants_promise: bool,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The peer is empty, and agrees on the terms.
    Empty {
        /// The peer's key.
        key: Key,
        /// The key of the founder that has the peer's promise.
        promised: Option<Key>,
    },
    /// The peer is empty, but has this other setting.
    Differs(String),
    /// The peer is creating the Region.
    Founding,
    /// The Region exists, and this peer has no admission for the key.
    RegionExists,
    /// The Region exists, and the key took part in its founding.
    Admitted(Admission),
}

/// The certificates (DER) with which a peer enters the Region. They are useless without its private
/// key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The certificate of the Region's authority.
    pub authority: Vec<u8>,
    /// The certificate of a joining node.
    pub certificate: Vec<u8>,
    /// The certificate of an invitation that is already used for this node.
    pub invitation: Vec<u8>,
}
