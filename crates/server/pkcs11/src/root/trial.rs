//! Finds a mechanism that works in a token. The token's list of mechanisms is not enough: it says
//! nothing about parameters, and some tokens list what they then refuse.

use std::sync::Arc;

use cryptoki::mechanism::MechanismType;
use keyward_env::Entropy;
use keyward_hsm::Arena;

use super::error::{Pkcs11Error, SessionError};
use super::key::{KeyMaker, RootKey};
use super::mechanism::Pkcs11Mechanism;
use super::sealer::Sealer;
use crate::module::Session;

/// Tries mechanisms one after the other.
pub(super) struct Trial<'a> {
    session: &'a Session,
    entropy: &'a dyn Entropy,
    arena: &'a Arc<Arena>,
    /// The mechanisms that the token lists, in order of preference.
    pub(super) candidates: Vec<Pkcs11Mechanism>,
    pub(super) failures: Vec<(Pkcs11Mechanism, String)>,
}

impl<'a> Trial<'a> {
    /// Creates a trial of the mechanisms that the token offers, or only of `named` if it is given.
    pub(super) fn new(
        session: &'a Session,
        entropy: &'a dyn Entropy,
        arena: &'a Arc<Arena>,
        offered: &[MechanismType],
        named: Option<Pkcs11Mechanism>,
    ) -> Self {
        let mut candidates = named.map_or(Pkcs11Mechanism::ALL.to_vec(), |named| vec![named]);
        candidates.retain(|mechanism| mechanism.is_offered(offered));
        Self { session, entropy, arena, candidates, failures: Vec::new() }
    }

    /// Returns the first mechanism that works with the key. `strict` also tries altered values,
    /// which a token may log as attacks.
    pub(super) fn with_key(&mut self, key: &RootKey, strict: bool) -> Option<Pkcs11Mechanism> {
        for mechanism in self.candidates.iter().copied().filter(|one| key.allows(*one)) {
            let sealer = Sealer { session: self.session, key, mechanism, entropy: self.entropy };
            let tested = match strict {
                true => sealer.strict_test(self.arena),
                false => sealer.self_test(self.arena).map(drop),
            };
            match tested {
                Ok(()) => return Some(mechanism),
                Err(error) => self.failures.push((mechanism, error.reason())),
            }
        }
        None
    }

    /// Generates keys of one kind after the other, until one works. Destroys the others.
    pub(super) fn with_new_key(
        &mut self,
        maker: &mut KeyMaker<'_>,
        label: &str,
    ) -> Result<Option<(RootKey, Pkcs11Mechanism)>, SessionError> {
        let candidates = self.candidates.clone();
        for alike in candidates.chunk_by(|a, b| a.key_kind() == b.key_kind()) {
            match maker.root_key(alike[0].key_kind(), label) {
                Ok(key) => {
                    if let Some(mechanism) = self.with_key(&key, true) {
                        return Ok(Some((key, mechanism)));
                    }
                }
                Err(error) => self.failures.extend(alike.iter().map(|one| (*one, error.reason()))),
            }
            maker.destroy()?;
        }
        Ok(None)
    }

    /// Returns the error for a trial in which nothing worked.
    pub(super) fn error(&self, label: &str) -> Pkcs11Error {
        let failures = self.failures.iter().map(|(mechanism, why)| format!("{mechanism}: {why}"));
        let mut reasons = failures.collect::<Vec<_>>().join("; ");
        if reasons.is_empty() {
            reasons.push_str("the token lists none that the configuration and the key allow");
        }
        Pkcs11Error::NoMechanism { label: label.to_owned(), reasons }
    }
}
