//! Decides whether the holder of a recovery key trusts a snapshot.
//!
//! Anybody can seal a snapshot to the public part. So its signature is checked against the pinned
//! authority before anything in it is opened.

use std::path::{Path, PathBuf};

use clap::Args;
use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{Hsm, RecoverySecret};
use keyward_node::recovery_key::{PrivatePart, read_private};
use keyward_snapshot::{Header, Reader, SnapshotError, Trailer};
use keyward_terminal::{ConnectArgs, Failure, pem};

use super::content::open_with;
use super::offline_hsm::path_string;
use super::restore_error::RestoreError;

/// The option that names a recovery key.
#[derive(Args, Clone, Debug)]
pub struct RecoveryKeyArgs {
    /// The Region's recovery key, instead of a root; `-` is standard input. For a key in shares,
    /// give it once for each share. If the key was replaced between the states of a restore, give
    /// both. A key that pins no authority also needs --ca
    #[arg(long = "recovery-key", value_name = "FILE")]
    recovery_key: Vec<PathBuf>,
}

/// One recovery key or several, with the authorities whose snapshots they accept.
pub struct TrustedKey {
    keys: Vec<PrivatePart>,
    /// The authorities in `--ca`, DER. Empty if all keys pin one, or without that option.
    authorities: Vec<Vec<u8>>,
}

impl RecoveryKeyArgs {
    pub fn is_given(&self) -> bool {
        !self.recovery_key.is_empty()
    }

    /// Reads the keys, if any is given.
    pub fn read(&self, connect: &ConnectArgs) -> Result<Option<TrustedKey>, Failure> {
        if !self.is_given() {
            return Ok(None);
        }
        let keys = read_private(&self.recovery_key)?;
        let authorities = match &connect.ca {
            Some(file) if keys.iter().any(|key| key.public.pin.is_none()) => {
                pem::authorities(file)?
            }
            _ => Vec::new(),
        };
        Ok(Some(TrustedKey { keys, authorities }))
    }
}

/// Verifies that `authority` (DER) has signed a snapshot, or has endorsed the one that did.
pub fn verify_signer(
    header: &Header,
    trailer: &Trailer,
    authority: &[u8],
) -> Result<(), SnapshotError> {
    trailer.verify(authority).or_else(|error| match &header.recovery {
        Some(recovery) => recovery.verify(trailer, &fingerprint(authority)),
        None => Err(error),
    })
}

impl TrustedKey {
    fn key_for(&self, header: &Header) -> Option<&PrivatePart> {
        let wanted = &header.recovery.as_ref()?.fingerprint;
        self.keys.iter().find(|key| key.public.fingerprint() == *wanted)
    }

    pub fn secrets(&self) -> Vec<&RecoverySecret> {
        self.keys.iter().map(|key| &key.secret).collect()
    }

    /// Returns whether a snapshot says that it is for one of the keys.
    pub fn is_named_by(&self, header: &Header) -> bool {
        self.key_for(header).is_some()
    }

    /// Checks that a snapshot is for one of the keys, and comes from its Region. Returns that key.
    pub fn verify(&self, header: &Header, trailer: &Trailer) -> Result<&PrivatePart, RestoreError> {
        trailer.verify_signature()?;
        let recovery = header.recovery.as_ref().ok_or(RestoreError::NoRecoveryKey)?;
        let Some(key) = self.key_for(header) else {
            // The header is not trusted yet.
            let wanted = recovery.fingerprint.chars().take(64).collect();
            let given: Vec<_> = self.keys.iter().map(|key| key.public.fingerprint()).collect();
            return Err(RestoreError::OtherRecoveryKey { wanted, given: given.join(" and ") });
        };
        let signed_for = |authority: &Vec<u8>| verify_signer(header, trailer, authority).is_ok();
        match &key.public.pin {
            Some(pin) => {
                recovery.verify(trailer, pin).map(|()| key).map_err(|_| RestoreError::Forged)
            }
            None if self.authorities.iter().any(signed_for) => Ok(key),
            None if self.authorities.is_empty() => Err(RestoreError::NotPinned),
            None => Err(RestoreError::NotSignedByCa),
        }
    }

    /// Verifies a snapshot, and then opens its domain keys in `hsm`. The file may change
    /// afterwards: only whoever knows these keys can write another one that they decrypt.
    pub async fn unlock(&self, file: &Path, hsm: &Hsm) -> Result<(), RestoreError> {
        if file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(RestoreError::NotAFile(path_string(file)));
        }
        // Whoever reads the rows decides whether parts may be missing.
        let reader = open_with(file, "checking the signature", Reader::open_with_gaps)?;
        let of_parts: Vec<_> = reader.part_headers().filter_map(|it| it.recovery.clone()).collect();
        let header = reader.header().clone();
        let trailer = RealEnv.blocking(move || reader.skip()).await?;
        let key = self.verify(&header, &trailer)?;
        let all = header.recovery.into_iter().chain(of_parts);
        for recovery in all.filter(|it| it.fingerprint == key.public.fingerprint()) {
            hsm.open_recovered(&key.secret, &recovery.domain_keys()?)
                .map_err(|it| SnapshotError::Hsm(it.into()))?;
        }
        Ok(())
    }
}
