//! The options of a root in a PKCS#11 token.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{EnvClock, RootError, RootId};
use keyward_pkcs11::{
    PKCS11_TIMEOUT_DEFAULT, PinSource, Pkcs11Config, Pkcs11Error, Pkcs11Mechanism, Pkcs11Root,
    TokenName, TokenNotes, TokenReport, probe_token,
};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use crate::spec::{OpenedRoot, RootOptions, RootSpec, warn_if_exposed};

/// A key in a PKCS#11 token.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Pkcs11Options {
    /// Path of the PKCS#11 module, a shared library
    #[arg(long, value_name = "FILE")]
    pub module: PathBuf,
    /// Label of the token
    #[arg(long, required_unless_present = "token_serial")]
    pub token_label: Option<String>,
    /// Serial number of the token. With a label, it only chooses among tokens with that label
    #[arg(long)]
    pub token_serial: Option<String>,
    /// Label of the key in the token. Adding a root creates a missing key; a probe does not
    #[arg(long)]
    pub key_label: String,
    /// File with mode 0600 that holds the user PIN. It is read at each login
    #[arg(long, value_name = "FILE")]
    pub pin_file: PathBuf,
    /// Use the PIN although the token has seen a wrong one. Only set this if the PIN is right, and
    /// only once
    #[arg(long)]
    #[serde(default)]
    pub pin_retry: bool,
    /// Timeout of a call to the token, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = default_timeout())]
    #[serde(default = "default_timeout")]
    pub timeout_seconds: u64,
    /// Mechanism: aes-gcm, aes-gcm-token-iv, aes-gcm-appended-iv, aes-key-wrap, aes-key-wrap-pad,
    /// rsa-oaep-sha256 or rsa-oaep-sha1 [default: the first of these that works]
    #[arg(long, value_name = "NAME")]
    pub mechanism: Option<Pkcs11Mechanism>,
    #[arg(skip)]
    #[serde(skip)]
    known: Known,
}

/// What the node knows about a root, apart from its options.
#[derive(Clone, Debug, Default)]
struct Known {
    id: Option<RootId>,
    notes: TokenNotes,
}

const fn default_timeout() -> u64 {
    PKCS11_TIMEOUT_DEFAULT.as_secs()
}

impl RootSpec {
    /// Returns what a root that was just opened has learned about its token, and removes the options
    /// that these notes replace.
    pub fn take_notes(&mut self) -> TokenNotes {
        let Self::Pkcs11(options) = self else { return TokenNotes::default() };
        options.mechanism = None;
        options.token_serial.take_if(|_| options.token_label.is_some());
        std::mem::take(&mut options.known).notes
    }

    /// Returns this root with what its record says.
    pub fn with_notes(&self, id: &RootId, notes: &TokenNotes) -> Self {
        let mut spec = self.clone();
        if let Self::Pkcs11(options) = &mut spec {
            options.known = Known { id: Some(id.clone()), notes: notes.clone() };
        }
        spec
    }
}

impl Pkcs11Options {
    fn config(&self, root: Option<RootId>) -> Result<Pkcs11Config, Failure> {
        let token = match (self.token_label.clone(), self.token_serial.clone()) {
            (Some(label), None) => TokenName::Label(label),
            (None, Some(serial)) => TokenName::Serial(serial),
            (Some(label), Some(serial)) => TokenName::LabelAndSerial(label, serial),
            (None, None) => {
                return Err(Failure::new("name the token with token_label or token_serial"));
            }
        };
        Ok(Pkcs11Config {
            module: self.module.clone(),
            token,
            key_label: self.key_label.clone(),
            pin: PinSource::File(self.pin_file.clone()),
            pin_retry: self.pin_retry,
            timeout: Duration::from_secs(self.timeout_seconds),
            mechanism: self.mechanism,
            root,
            notes: self.known.notes.clone(),
        })
    }

    fn failure(&self, error: RootError) -> Failure {
        match error {
            _ if matches!(
                Pkcs11Error::within(&error),
                Some(Pkcs11Error::PinRejected | Pkcs11Error::PinLength { .. })
            ) =>
            {
                Failure::from_error(error).about(self.pin_file.display())
            }
            // Without a recorded root, nothing is sealed yet that could be lost.
            RootError::Missing { path } if self.known.id.is_none() => Failure::new(format!(
                "{} does not exist: name the file that holds the token's user PIN",
                path.display()
            )),
            _ => Failure::from_error(error),
        }
    }

    /// Like [`Self::failure`], but with advice for a command instead of a node.
    fn probe_failure(&self, error: RootError) -> Failure {
        match Pkcs11Error::within(&error) {
            Some(Pkcs11Error::PinRejected) => Failure::new("the token rejected this PIN")
                .about(self.pin_file.display())
                .next("write the right PIN to the file, and probe again with --pin-retry"),
            Some(Pkcs11Error::PinCountLow) => Failure::new(
                "a wrong PIN was entered since the last login, so this PIN is not tried",
            )
            .next("check the PIN, and probe again with --pin-retry"),
            _ => self.failure(error),
        }
    }

    /// Reports what the token can do: see [`probe_token`]. Blocks.
    pub fn probe(&self, temporary_keys: bool) -> Result<TokenReport, Failure> {
        keyward_terminal::pem::warn_if_exposed(&self.pin_file);
        let (entropy, clock) = (RealEnv.entropy(), EnvClock::shared(RealEnv));
        probe_token(self.config(None)?, clock, entropy, temporary_keys)
            .map_err(|error| self.probe_failure(error))
    }
}

impl RootOptions for Pkcs11Options {
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        warn_if_exposed(&self.pin_file);
        let (entropy, clock) = (RealEnv.entropy(), EnvClock::shared(RealEnv));
        // Whoever may create the root accepts any key with the label.
        let config = self.config(self.known.id.clone().filter(|_| !create))?;
        let opened =
            Pkcs11Root::open(config, Arc::clone(&clock), Arc::clone(&entropy), allow_unlocked);
        let root = match opened {
            Err(error)
                if create
                    && matches!(Pkcs11Error::within(&error), Some(Pkcs11Error::KeyMissing(_))) =>
            {
                Pkcs11Root::create(self.config(None)?, clock, entropy, allow_unlocked)
            }
            opened => opened,
        };
        root.map(OpenedRoot::from).map_err(|error| self.failure(error))
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        vec![&mut self.module, &mut self.pin_file]
    }

    fn location(&self) -> String {
        let name = self.token_label.as_deref().or(self.token_serial.as_deref());
        let mechanism = self.known.notes.mechanism().map(|mechanism| format!(", {mechanism}"));
        let (name, mechanism) = (name.unwrap_or("?"), mechanism.unwrap_or_default());
        format!("token {name}, key {}{mechanism}", self.key_label)
    }
}
