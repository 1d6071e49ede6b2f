//! What a root has learned about its token. The node keeps it across restarts.
//!
//! None of this is trusted. It only decides what is tried first, and where no PIN is sent.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::mechanism::Pkcs11Mechanism;

/// The contents of [`TokenNotes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Learned {
    /// The mechanism that worked last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mechanism: Option<Pkcs11Mechanism>,
    /// The label of the token that had the key last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) label: Option<String>,
    /// The serial number of that token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) serial: Option<String>,
    /// The serial numbers of other tokens with that label which rejected the PIN.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) refused: Vec<String>,
}

/// What a root has learned about its token. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct TokenNotes(Arc<Mutex<Versions>>);

#[derive(Debug, Default)]
struct Versions {
    current: Learned,
    /// What [`TokenNotes::take_change`] saw last.
    seen: Learned,
}

impl TokenNotes {
    /// Returns whether nothing is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.get() == Learned::default()
    }

    /// Returns the mechanism that worked last.
    #[must_use]
    pub fn mechanism(&self) -> Option<Pkcs11Mechanism> {
        self.0.lock().current.mechanism
    }

    /// Returns whether the notes have changed since they were read, or since the last call.
    #[must_use]
    pub fn take_change(&self) -> bool {
        let Versions { current, seen } = &mut *self.0.lock();
        std::mem::replace(seen, current.clone()) != *current
    }

    pub(super) fn get(&self) -> Learned {
        self.0.lock().current.clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Learned)) {
        change(&mut self.0.lock().current);
    }
}

impl Serialize for TokenNotes {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.get().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TokenNotes {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let current = Learned::deserialize(deserializer)?;
        Ok(Self(Arc::new(Mutex::new(Versions { seen: current.clone(), current }))))
    }
}
