//! Finds a root's token, logs in, and opens a session with the root's key.
//!
//! The label selects tokens, and the key's id decides which of them is the right one. A serial
//! number only says which to try first. A token with another serial number is a *stranger*: it may
//! be a restored HSM, or somebody else's token. Keys are visible only after a login, so a stranger
//! gets the PIN, but never again once it has rejected it.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::Entropy;
use keyward_hsm::{Arena, RootError, RootId, Secret, root_arena};
use parking_lot::Mutex;

use super::error::{Pkcs11Error, SessionError};
use super::key::{KeyMaker, RootKey};
use super::mechanism::Pkcs11Mechanism;
use super::notes::TokenNotes;
use super::pin::{Login, Pin};
use super::pool::run_with_timeout;
use super::sealer::Sealer;
use super::trial::Trial;
use super::{Pkcs11Config, TokenName};
use crate::module::{
    Error, Module, RootUse, RvError, Session, Slot, TokenClaim, TokenInfo, TokenUser,
};

/// The least time that generating keys may take. Small devices need a minute for an RSA key.
pub(super) const GENERATION_TIME: Duration = Duration::from_secs(300);

/// Everything that is needed to open a session with the root key.
pub(super) struct TokenConnector {
    pub(super) module: Arc<Module>,
    _use: RootUse,
    token: TokenName,
    pub(super) key_label: String,
    pin: Pin,
    pin_retry: bool,
    pub(super) mechanism: Option<Pkcs11Mechanism>,
    notes: TokenNotes,
    /// The id of the root, once it is known.
    id: Mutex<Option<RootId>>,
    /// The claim on the token of the last session. It is kept between sessions, so that no custom
    /// key store can take the token.
    claim: Mutex<Option<TokenClaim>>,
    pub(super) arena: Arc<Arena>,
    pub(super) entropy: Arc<dyn Entropy>,
}

/// A token that may have the root's key.
pub(super) struct Candidate {
    pub(super) slot: Slot,
    pub(super) info: TokenInfo,
    is_stranger: bool,
}

impl TokenConnector {
    /// Loads the module. Blocks for at most `config.timeout`.
    pub(super) fn new(
        config: Pkcs11Config,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let pin = Pin::new(config.pin, &arena)?;
        let (path, timeout) = (config.module.clone(), config.timeout);
        let module = run_with_timeout(timeout, move || Module::load(&path, timeout))?
            .map_err(|error| Pkcs11Error::of_module(&config.module, &error))?;
        Ok(Self {
            _use: module.use_for_root(),
            module,
            token: config.token,
            key_label: config.key_label,
            pin,
            pin_retry: config.pin_retry,
            mechanism: config.mechanism,
            notes: config.notes,
            id: Mutex::new(config.root),
            claim: Mutex::default(),
            arena,
            entropy,
        })
    }

    pub(super) fn was_open(&self) -> bool {
        self.claim.lock().is_some()
    }

    /// Returns the tokens that may have the key. Strangers come last.
    fn candidates(&self) -> Result<Vec<Candidate>, SessionError> {
        let (mut tokens, learned) = (self.module.tokens()?, self.notes.get());
        let (label, serial) = match &self.token {
            TokenName::Label(label) => (Some(label), None),
            TokenName::LabelAndSerial(label, serial) => (Some(label), Some(serial)),
            TokenName::Serial(serial) => {
                let has_serial = |(_, info): &(Slot, TokenInfo)| info.serial.as_str() == serial;
                if learned.label.is_none() || tokens.iter().filter(|t| has_serial(t)).count() == 1 {
                    tokens.retain(has_serial);
                    (None, Some(serial))
                } else {
                    (learned.label.as_ref(), Some(serial))
                }
            }
        };
        tokens.retain(|(_, info)| label.is_none_or(|label| info.label.as_str() == label));
        let known: Vec<&String> = serial.into_iter().chain(&learned.serial).collect();
        let is_present = |serial: &str| tokens.iter().any(|(_, i)| i.serial.as_str() == serial);
        let home = known.iter().find(|serial| is_present(serial));
        let is_only_one = known.is_empty() && tokens.len() == 1;
        let mut candidates: Vec<Candidate> = tokens
            .into_iter()
            .map(|(slot, info)| {
                let is_home = home.is_some_and(|serial| info.serial.as_str() == *serial);
                Candidate { slot, info, is_stranger: !is_home && !is_only_one }
            })
            .collect();
        candidates.sort_by_key(|candidate| candidate.is_stranger);
        Ok(candidates)
    }

    fn missing(&self) -> SessionError {
        SessionError::Broken(Pkcs11Error::TokenMissing(self.token.to_string()))
    }

    /// Returns the token for a root whose id is not known.
    pub(super) fn only_token(&self) -> Result<Candidate, SessionError> {
        let mut candidates = self.candidates()?.into_iter();
        match (candidates.next(), candidates.next()) {
            (None, _) => Err(self.missing()),
            (Some(first), Some(second)) if first.is_stranger == second.is_stranger => {
                Err(Pkcs11Error::TokenAmbiguous(self.token.to_string()).into())
            }
            (Some(first), _) => Ok(first),
        }
    }

    /// Opens a session and logs in.
    pub(super) fn log_in(
        &self,
        token: &Candidate,
        writes: bool,
    ) -> Result<(Session, TokenClaim), SessionError> {
        let serial = token.info.serial.clone();
        let refused = || SessionError::Broken(Pkcs11Error::TokenRefused(serial.clone()));
        if token.is_stranger && self.notes.get().refused.contains(&serial) {
            return Err(refused());
        }
        let claim = self
            .module
            .claim(&token.info, TokenUser::Root)
            .map_err(|_| Pkcs11Error::TokenOfStore(token.info.label.clone()))?;
        let session = token.slot.open_session(writes)?;
        let Err(error) = self.log_in_session(&session, &token.slot, &token.info) else {
            return Ok((session, claim));
        };
        session.close();
        match error {
            // `Broken` restarts the module, which may then see the right token again.
            SessionError::Permanent(ref error)
                if let Some(error) = Pkcs11Error::within(error)
                    && token.is_stranger
                    && self.id.lock().is_some() =>
            {
                if !matches!(error, Pkcs11Error::PinRejected) {
                    return Err(SessionError::Broken(error.clone()));
                }
                self.notes.update(|learned| learned.refused.push(serial.clone()));
                Err(refused())
            }
            error => Err(error),
        }
    }

    fn log_in_session(
        &self,
        session: &Session,
        slot: &Slot,
        info: &TokenInfo,
    ) -> Result<(), SessionError> {
        if session.info()?.is_logged_in || !info.login_required {
            return Ok(());
        }
        let pin = self.pin.read(&self.arena)?;
        let flags = || Ok(slot.token_info()?.pin);
        let try_pin = |pin: &Secret| match session.login(pin.expose()) {
            Ok(()) => Ok(Login::Accepted),
            Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(Login::NotNeeded),
            Err(Error::Pkcs11(RvError::PinLocked, _)) => Err(Pkcs11Error::PinLocked.into()),
            Err(Error::Pkcs11(
                RvError::PinIncorrect
                | RvError::PinInvalid
                | RvError::PinLenRange
                | RvError::PinExpired,
                _,
            )) => Ok(Login::Rejected),
            Err(error) => Err(error.into()),
        };
        // The guard is held during the login, since two threads must not try the same PIN at once.
        self.module.with_pins(info, |guard| guard.log_in(pin, self.pin_retry, flags, try_pin))
    }

    /// Generates the root key in the token, which must not have a key with this label.
    pub(super) fn create_key(&self) -> Result<(), SessionError> {
        let token = self.only_token()?;
        let (session, _claim) = self.log_in(&token, true)?;
        let created = self.create_in(&session, &token.slot);
        session.close();
        created
    }

    fn trial<'a>(&'a self, session: &'a Session, slot: &Slot) -> Result<Trial<'a>, SessionError> {
        let offered = slot.mechanisms()?;
        Ok(Trial::new(session, &*self.entropy, &self.arena, &offered, self.mechanism))
    }

    fn create_in(&self, session: &Session, slot: &Slot) -> Result<(), SessionError> {
        let label = &self.key_label;
        let exists = || SessionError::from(Pkcs11Error::KeyExists(label.clone()));
        match RootKey::find(session, label, None) {
            Ok(None) => {}
            Err(broken @ SessionError::Broken(_)) => return Err(broken),
            _ => return Err(exists()),
        }
        let mut trial = self.trial(session, slot)?;
        let mut maker = KeyMaker::new(session, &*self.entropy, true);
        let Some((key, _)) = trial.with_new_key(&mut maker, label)? else {
            return Err(trial.error(label).into());
        };
        match RootKey::find(session, label, None) {
            Ok(Some(found)) if found.id == key.id => Ok(()),
            // Another process has created a key with this label at the same time.
            _ => {
                maker.destroy()?;
                Err(exists())
            }
        }
    }

    /// Opens a session with the root key. The caller must hold [`Module::enter`]'s guard.
    pub(super) fn connect(&self, epoch: u64) -> Result<RootSession, SessionError> {
        let is_known = self.id.lock().is_some();
        let candidates = if is_known { self.candidates()? } else { vec![self.only_token()?] };
        let mut first_error = None;
        for token in candidates {
            let error = match self.connect_to(&token, epoch) {
                Ok(session) => return Ok(session),
                Err(error) => error,
            };
            let lacks_key = matches!(
                error.of_token(),
                Some(Pkcs11Error::KeyMissing(_) | Pkcs11Error::KeyChanged { .. })
            );
            first_error.get_or_insert(error);
            if !token.is_stranger && !lacks_key {
                break;
            }
        }
        Err(first_error.unwrap_or_else(|| self.missing()))
    }

    fn connect_to(&self, token: &Candidate, epoch: u64) -> Result<RootSession, SessionError> {
        let (session, claim) = self.log_in(token, false)?;
        let (key, mechanism) = match self.key_and_mechanism(&session, token) {
            Ok(found) => found,
            Err(error) => {
                session.close();
                return Err(error);
            }
        };
        *self.id.lock() = Some(key.id.clone());
        *self.claim.lock() = Some(claim);
        self.notes.update(|learned| {
            learned.mechanism = Some(mechanism);
            learned.label = Some(token.info.label.clone());
            learned.serial = Some(token.info.serial.clone());
        });
        Ok(RootSession { session, key, mechanism, epoch, entropy: Arc::clone(&self.entropy) })
    }

    fn key_and_mechanism(
        &self,
        session: &Session,
        token: &Candidate,
    ) -> Result<(RootKey, Pkcs11Mechanism), SessionError> {
        let (label, expected) = (self.key_label.clone(), self.id.lock().clone());
        // If the objects of a token are missing, the token itself may be missing. So a new session
        // may help.
        let Some(key) = RootKey::find(session, &label, expected.as_ref())? else {
            return Err(SessionError::Broken(Pkcs11Error::KeyMissing(label)));
        };
        if let Some(expected) = expected.filter(|expected| *expected != key.id) {
            let changed = Pkcs11Error::KeyChanged { label, expected, found: key.id };
            return Err(if token.is_stranger {
                SessionError::Broken(changed)
            } else {
                changed.into()
            });
        }
        let learned = self.notes.get();
        let is_same_token =
            self.was_open() && learned.serial.as_deref() == Some(token.info.serial.as_str());
        if let Some(mechanism) = learned.mechanism.filter(|_| is_same_token) {
            return Ok((key, mechanism));
        }
        let mut trial = self.trial(session, &token.slot)?;
        trial.candidates.sort_by_key(|mechanism| Some(*mechanism) != learned.mechanism);
        match trial.with_key(&key, false) {
            None => Err(SessionError::Broken(trial.error(&label))),
            Some(mechanism) => Ok((key, mechanism)),
        }
    }
}

/// An authenticated session, and the root key in it.
pub(super) struct RootSession {
    session: Session,
    pub(super) key: RootKey,
    mechanism: Pkcs11Mechanism,
    /// The module's epoch that the handles belong to.
    pub(super) epoch: u64,
    entropy: Arc<dyn Entropy>,
}

impl RootSession {
    pub(super) fn end(self) {
        self.session.close();
    }

    pub(super) fn sealer(&self) -> Sealer<'_> {
        let Self { session, key, mechanism, entropy, .. } = self;
        Sealer { session, key, mechanism: *mechanism, entropy: &**entropy }
    }
}
