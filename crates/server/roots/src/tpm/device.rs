//! Seals a secret to a TPM 2.0, without a C library. Comments cite the parts of the TCG's *Trusted
//! Platform Module Library* specification.
//!
//! # Invariants
//! * The secret crosses the bus only encrypted, and the owner password not at all.
//! * Nothing stays in the TPM: each call flushes what it has loaded, also if it fails.
//! * No call touches the TPM's dictionary-attack counter.
//!
//! # Files
//! * `commands.rs`: the storage key, sealing, unsealing, and the policy for PCRs.
//! * `session.rs`: authorization and encryption.
//! * `transport.rs`: the device or socket. `wire.rs`: the encoding of values.

mod commands;
mod error;
mod session;
mod transport;
mod wire;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

pub use self::error::TpmError;
use self::error::rc;
use self::transport::Link;

/// The maximum number of attempts of a call that fails with a transient error.
const ATTEMPTS: usize = 5;

/// Where a TPM is.
#[derive(Clone, Debug)]
pub enum Address {
    /// A device such as `/dev/tpmrm0`, or the Unix socket of swtpm.
    Path(PathBuf),
    /// The port of swtpm on 127.0.0.1.
    Port(u16),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::Port(port) => write!(f, "127.0.0.1:{port}"),
        }
    }
}

/// A secret that only one TPM can unseal.
#[derive(Clone, Debug)]
pub struct Sealed {
    /// The name of that TPM's storage key.
    pub storage_key: Vec<u8>,
    /// The public area of the sealed object.
    pub public: Vec<u8>,
    /// Its private area, which the storage key has encrypted.
    pub private: Vec<u8>,
    /// The PCRs that must keep their values.
    pub pcrs: Vec<u8>,
}

/// A TPM. Each call connects anew, and blocks.
pub struct Tpm {
    /// The device or socket through which the TPM is reached.
    pub address: Address,
    /// The password of its owner hierarchy. Most have an empty one.
    pub owner_password: Zeroizing<Vec<u8>>,
    /// How long a socket may be silent, or the TPM busy. A device has its driver's timeouts.
    pub timeout: Duration,
}

impl Tpm {
    /// Seals a secret to this TPM, and to the present values of `pcrs`.
    pub fn seal(&self, secret: &[u8], pcrs: &[u8]) -> Result<Sealed, TpmError> {
        if !(1..=128).contains(&secret.len()) {
            return Err(TpmError::SecretLength);
        }
        self.run(|link| commands::seal(link, &self.owner_password, secret, pcrs))
    }

    /// Returns the secret that was sealed.
    pub fn unseal(&self, sealed: &Sealed) -> Result<Zeroizing<Vec<u8>>, TpmError> {
        self.run(|link| commands::unseal(link, &self.owner_password, sealed))
    }

    /// Returns whether the PCRs still have the values that a secret needs. The TPM computes nothing for that.
    pub fn has_same_pcrs(&self, sealed: &Sealed) -> Result<bool, TpmError> {
        self.run(|link| commands::has_same_pcrs(link, sealed))
    }

    /// Returns whether anything was measured into a PCR. Each begins as all zeros or all ones.
    pub fn is_measured(&self, pcr: u8) -> Result<bool, TpmError> {
        let value = self.run(|link| commands::read_pcr(link, pcr))?;
        Ok(value != [0; 32] && value != [0xff; 32])
    }

    /// Returns whether evicting the persistent storage key would leave no way to unseal.
    pub fn needs_persistent_key(&self, sealed: &Sealed) -> Result<bool, TpmError> {
        self.run(|link| commands::needs_persistent_key(link, &self.owner_password, sealed))
    }

    fn run<T>(&self, work: impl Fn(&mut Link) -> Result<T, TpmError>) -> Result<T, TpmError> {
        let mut link = Link::open(&self.address, self.timeout)?;
        for _ in 1..ATTEMPTS {
            let result = work(&mut link);
            link.flush();
            match result.as_ref().err().and_then(TpmError::code) {
                // Any PCR was extended between the policy and its use.
                Some(rc::PCR_CHANGED) => {}
                Some(code) if rc::FULL.contains(&code) && link.is_emulator => {
                    link.flush_leftovers()?;
                }
                _ => return result,
            }
        }
        work(&mut link)
    }
}
