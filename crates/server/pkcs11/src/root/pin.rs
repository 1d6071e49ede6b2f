//! The source of a token's PIN, and the rules for trying it. A token locks itself permanently after
//! a few wrong PINs, so a rejected PIN is never retried automatically.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_hsm::{Arena, CryptoProvider, RingProvider, RootError, SLOT_BYTES, Secret, SecretVec};
use keyward_input::{Input, Kind};

use super::error::Pkcs11Error;
use crate::module::PinFlags;

/// Maximum number of different PINs that are tried in a row. Most tokens lock earlier.
const REJECTED_MAX: usize = 8;

/// The source of a token's PIN.
pub enum PinSource {
    /// A file, which is read again at each login. So the PIN can be corrected
    /// while the node runs.
    File(PathBuf),
    /// The PIN itself, 1 to 64 bytes.
    Bytes(SecretVec),
}

/// A [`PinSource`] whose PIN is in locked memory.
pub(super) enum Pin {
    File(PathBuf),
    InMemory(Secret),
}

fn in_arena(bytes: &[u8], arena: &Arc<Arena>) -> Result<Secret, RootError> {
    if !(1..=SLOT_BYTES).contains(&bytes.len()) {
        return Err(Pkcs11Error::PinLength { bytes: bytes.len() }.into());
    }
    Ok(arena.copy_in(bytes)?)
}

impl Pin {
    pub(super) fn new(source: PinSource, arena: &Arc<Arena>) -> Result<Self, RootError> {
        Ok(match source {
            PinSource::File(path) => Self::File(path),
            PinSource::Bytes(bytes) => Self::InMemory(in_arena(bytes.expose(), arena)?),
        })
    }

    pub(super) fn read(&self, arena: &Arc<Arena>) -> Result<Spellings, RootError> {
        match self {
            Self::File(path) => Spellings::read(path, arena),
            Self::InMemory(pin) => {
                Ok(Spellings { pin: arena.copy_in(pin.expose())?, earlier: None })
            }
        }
    }
}

/// The PIN that was read from a source, and how earlier releases read it.
pub(super) struct Spellings {
    pin: Secret,
    /// What earlier releases read in the same file, for example with a carriage return. The token
    /// may have been given this PIN.
    earlier: Option<Secret>,
}

impl Spellings {
    /// Does not check the file's mode, since systemd and container platforms mount secrets with
    /// modes of their own.
    fn read(path: &Path, arena: &Arc<Arena>) -> Result<Self, RootError> {
        let file = Input::file(path, Kind::SECRET).map_err(|error| match error.is_missing() {
            true => RootError::Missing { path: path.to_owned() },
            false => error.into(),
        })?;
        // A PIN that is certainly wrong must not use up a try.
        if let Ok(text) = file.text()
            && let Some(at) = text.trim_end_matches('\n').find('\n')
        {
            return Err(text.error_at(at + 1, "a PIN has one line: remove the others").into());
        }
        Ok(Self {
            pin: in_arena(&file.secret(), arena)?,
            earlier: file.earlier_secret().and_then(|bytes| in_arena(&bytes, arena).ok()),
        })
    }
}

/// A token's answer to a PIN.
#[derive(PartialEq, Eq)]
pub(super) enum Login {
    Accepted,
    Rejected,
    /// Another session has logged in, so the token did not look at the PIN.
    NotNeeded,
}

/// The results of earlier logins at a token. There is one for each token, for the lifetime of the
/// process.
#[derive(Default)]
pub(crate) struct PinGuard {
    /// The last PIN that worked.
    last_accepted: Option<Secret>,
    /// The PINs that the token rejected since.
    rejected: Vec<Secret>,
}

impl PinGuard {
    /// Logs in, if that cannot lock the token. `retry` is the operator's confirmation that the PIN
    /// is right.
    pub(super) fn log_in<E: From<Pkcs11Error>>(
        &mut self,
        Spellings { mut pin, mut earlier }: Spellings,
        retry: bool,
        flags: impl Fn() -> Result<PinFlags, E>,
        try_pin: impl Fn(&Secret) -> Result<Login, E>,
    ) -> Result<(), E> {
        if let Some(known) = earlier.take_if(|earlier| self.has_accepted(earlier)) {
            pin = known;
        }
        let mut before = flags()?;
        loop {
            self.check(&pin, before, retry)?;
            match try_pin(&pin)? {
                Login::Accepted => {
                    self.record_accepted(pin);
                    return Ok(());
                }
                Login::NotNeeded => return Ok(()),
                Login::Rejected => self.record_rejected(pin),
            }
            // The other spelling is safe only if this was the token's first wrong PIN, and if the
            // token shows that it counts. It would then announce the final try.
            let after = flags()?;
            let is_safe = !before.count_low && (after.count_low || retry) && !after.final_try;
            pin = earlier.take().filter(|_| is_safe).ok_or(Pkcs11Error::PinRejected)?;
            before = after;
        }
    }

    fn has_accepted(&self, pin: &Secret) -> bool {
        self.last_accepted
            .as_ref()
            .is_some_and(|known| RingProvider.equal(known.expose(), pin.expose()))
    }

    /// Checks whether a PIN may be tried.
    fn check(&self, pin: &Secret, flags: PinFlags, retry: bool) -> Result<(), Pkcs11Error> {
        let same = |known: &Secret| RingProvider.equal(known.expose(), pin.expose());
        if flags.locked {
            return Err(Pkcs11Error::PinLocked);
        }
        if flags.final_try {
            return Err(Pkcs11Error::PinFinalTry);
        }
        if self.rejected.len() >= REJECTED_MAX || self.rejected.iter().any(same) {
            return Err(Pkcs11Error::PinRejected);
        }
        // If this process itself caused the failed logins, the operator has supplied another PIN
        // since. That counts as a confirmation.
        let corrected = !self.rejected.is_empty();
        if flags.count_low && !retry && !corrected && !self.has_accepted(pin) {
            return Err(Pkcs11Error::PinCountLow);
        }
        Ok(())
    }

    fn record_accepted(&mut self, pin: Secret) {
        self.rejected.clear();
        self.last_accepted = Some(pin);
    }

    fn record_rejected(&mut self, pin: Secret) {
        self.rejected.push(pin);
    }
}

#[cfg(test)]
mod tests {
    use keyward_hsm::root_arena;

    use super::*;

    const LOW: PinFlags = PinFlags { count_low: true, final_try: false, locked: false };

    /// A simulated token that locks after three wrong PINs, as the standard describes.
    struct LockingToken {
        right: &'static str,
        wrong_tries: u32,
        tried: u32,
    }

    impl LockingToken {
        fn flags(&self) -> PinFlags {
            PinFlags {
                count_low: self.wrong_tries > 0,
                final_try: self.wrong_tries == 2,
                locked: self.wrong_tries >= 3,
            }
        }

        /// Logs in like a root session does.
        fn login(
            &mut self,
            guard: &mut PinGuard,
            pin: &str,
            retry: bool,
        ) -> Result<(), Pkcs11Error> {
            let secret = |pin: &str| root_arena(true).unwrap().copy_in(pin.as_bytes()).unwrap();
            let line = pin.strip_suffix('\r');
            let spellings =
                Spellings { pin: secret(line.unwrap_or(pin)), earlier: line.map(|_| secret(pin)) };
            let token = std::cell::RefCell::new(self);
            guard.log_in(
                spellings,
                retry,
                || Ok(token.borrow().flags()),
                |pin| {
                    let mut token = token.borrow_mut();
                    let is_right = pin.expose() == token.right.as_bytes();
                    token.tried += 1;
                    token.wrong_tries = if is_right { 0 } else { token.wrong_tries + 1 };
                    Ok(if is_right { Login::Accepted } else { Login::Rejected })
                },
            )
        }
    }

    #[test]
    fn a_pin_with_a_carriage_return_works_in_both_spellings() {
        for (right, tried) in [("1234", 2), ("1234\r", 3)] {
            let mut token = LockingToken { right, wrong_tries: 0, tried: 0 };
            let mut guard = PinGuard::default();
            token.login(&mut guard, "1234\r", false).unwrap();
            token.login(&mut guard, "1234\r", false).unwrap();
            assert_eq!((token.tried, token.wrong_tries), (tried, 0));
        }
    }

    #[test]
    fn the_second_spelling_of_a_wrong_pin_never_locks_the_token() {
        for (wrong_tries, retry) in [(0, false), (0, true), (1, false), (1, true), (2, true)] {
            let mut token = LockingToken { right: "1234", wrong_tries, tried: 0 };
            for _ in 0..5 {
                assert!(token.login(&mut PinGuard::default(), "9999\r", retry).is_err());
            }
            assert!(!token.flags().locked);
        }
        // Tokens that report no count, or not the final try, get one spelling.
        for (flags, retry) in [(PinFlags::default(), false), (LOW, true)] {
            let secret = |pin: &[u8]| root_arena(true).unwrap().copy_in(pin).unwrap();
            let spellings = Spellings { pin: secret(b"9"), earlier: Some(secret(b"9\r")) };
            let result = PinGuard::default().log_in(
                spellings,
                retry,
                || Ok(flags),
                |pin| {
                    assert_eq!(pin.expose(), b"9");
                    Ok(Login::Rejected)
                },
            );
            assert!(matches!(result, Err(Pkcs11Error::PinRejected)));
        }
    }

    #[test]
    fn a_wrong_pin_is_tried_only_once_and_a_corrected_one_works() {
        let mut token = LockingToken { right: "1234", wrong_tries: 0, tried: 0 };
        let mut guard = PinGuard::default();
        for _ in 0..10 {
            let result = token.login(&mut guard, "9999", false);
            assert!(matches!(result, Err(Pkcs11Error::PinRejected)));
            // Not even with the operator's confirmation, since this process knows that the PIN is
            // wrong.
            assert!(token.login(&mut guard, "9999", true).is_err());
        }
        assert_eq!(token.tried, 1);
        token.login(&mut guard, "1234", false).unwrap();
        assert_eq!((token.tried, token.wrong_tries), (2, 0));
        // After another PIN has worked, the old one may have become right.
        token.right = "9999";
        token.login(&mut guard, "9999", false).unwrap();
    }

    /// A service manager that restarts a node repeatedly must not lock the token.
    #[test]
    fn restarts_do_not_use_up_the_tries_without_the_operators_confirmation() {
        let mut token = LockingToken { right: "1234", wrong_tries: 0, tried: 0 };
        assert!(token.login(&mut PinGuard::default(), "9999", false).is_err());
        for _ in 0..10 {
            let result = token.login(&mut PinGuard::default(), "9999", false);
            assert!(matches!(result, Err(Pkcs11Error::PinCountLow)));
        }
        assert_eq!(token.tried, 1);
        assert!(token.login(&mut PinGuard::default(), "8888", true).is_err());
        assert_eq!(token.tried, 2);
        for pin in ["8888", "1234"] {
            let result = token.login(&mut PinGuard::default(), pin, true);
            assert!(matches!(result, Err(Pkcs11Error::PinFinalTry)));
        }
        token.wrong_tries = 3;
        let result = token.login(&mut PinGuard::default(), "1234", true);
        assert!(matches!(result, Err(Pkcs11Error::PinLocked)));
        assert_eq!(token.tried, 2);
    }

    #[test]
    fn the_last_accepted_pin_is_tried_after_another_user_entered_a_wrong_one() {
        let arena = root_arena(true).unwrap();
        let pin = |text: &str| arena.copy_in(text.as_bytes()).unwrap();
        let mut guard = PinGuard::default();
        guard.record_accepted(pin("1234"));
        assert!(guard.check(&pin("1234"), LOW, false).is_ok());
        assert!(matches!(guard.check(&pin("12345"), LOW, false), Err(Pkcs11Error::PinCountLow)));
        guard.record_rejected(pin("1234"));
        assert!(matches!(guard.check(&pin("1234"), LOW, true), Err(Pkcs11Error::PinRejected)));
    }

    #[test]
    fn the_number_of_different_pins_is_limited_for_tokens_without_a_count() {
        let mut token = LockingToken { right: "never", wrong_tries: 0, tried: 0 };
        let mut guard = PinGuard::default();
        for number in 0..100 {
            token.wrong_tries = 0;
            assert!(token.login(&mut guard, &number.to_string(), true).is_err());
        }
        assert_eq!(token.tried as usize, REJECTED_MAX);
    }

    #[test]
    fn pins_come_from_a_file_that_can_be_corrected_or_from_memory() {
        let (arena, dir) = (root_arena(true).unwrap(), tempfile::tempdir().unwrap());
        let path = dir.path().join("pin");
        let from_file = Pin::new(PinSource::File(path.clone()), &arena).unwrap();
        assert!(matches!(from_file.read(&arena), Err(RootError::Missing { .. })));
        for text in ["1234", "4321"] {
            std::fs::write(&path, format!("{text}\n")).unwrap();
            assert_eq!(from_file.read(&arena).unwrap().pin.expose(), text.as_bytes());
        }
        std::fs::write(&path, "1234\n# the PIN\n").unwrap();
        assert!(matches!(from_file.read(&arena), Err(RootError::Input(_))));
        std::fs::write(&path, "x".repeat(65)).unwrap();
        assert!(matches!(
            from_file.read(&arena),
            Err(error) if matches!(Pkcs11Error::within(&error), Some(Pkcs11Error::PinLength { bytes: 65 }))
        ));
        let bytes = PinSource::Bytes(SecretVec::new(b"1234".to_vec()));
        let kept = Pin::new(bytes, &arena).unwrap();
        assert_eq!(kept.read(&arena).unwrap().pin.expose(), b"1234");
        let empty = Pin::new(PinSource::Bytes(SecretVec::new(Vec::new())), &arena);
        assert!(
            matches!(empty, Err(error) if matches!(Pkcs11Error::within(&error), Some(Pkcs11Error::PinLength { bytes: 0 })))
        );
    }
}
