//! Decides whether the holder of a recovery key trusts a snapshot.
//!
//! Anybody can seal a snapshot to the public part. So its signature is checked against the pinned
//! authority before anything in it is opened.

use std::path::{Path, PathBuf};

use clap::Args;
use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_hsm::Hsm;
use keyward_snapshot::{Header, Reader, SnapshotError, Trailer};
use keyward_terminal::{ConnectArgs, Failure, pem};

use super::content::open_with;
use super::offline_hsm::path_string;
use super::restore_error::RestoreError;
use crate::recovery_key::{PrivatePart, read_private};

/// The option that names a recovery key.
#[derive(Args, Clone, Debug)]
pub struct RecoveryKeyArgs {
    /// The Region's recovery key, instead of a root; `-` is standard input. For a key in shares,
    /// give it once for each share. A key that pins no authority also needs --ca
    #[arg(long = "recovery-key", value_name = "FILE")]
    recovery_key: Vec<PathBuf>,
}

/// A recovery key, with the authorities whose snapshots it accepts.
pub struct TrustedKey {
    key: PrivatePart,
    /// The authorities in `--ca`, DER. Empty if the key pins one, or without that option.
    authorities: Vec<Vec<u8>>,
}

impl RecoveryKeyArgs {
    /// Reads the key, if one is given.
    pub fn read(&self, connect: &ConnectArgs) -> Result<Option<TrustedKey>, Failure> {
        if self.recovery_key.is_empty() {
            return Ok(None);
        }
        keyward_hsm::harden_process().map_err(Failure::from_error)?;
        let key = read_private(&self.recovery_key)?;
        let authorities = match (key.public.pin, &connect.ca) {
            (None, Some(file)) => pem::authorities(file)?,
            _ => Vec::new(),
        };
        Ok(Some(TrustedKey { key, authorities }))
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
    /// Returns the key's fingerprint.
    pub fn fingerprint(&self) -> String {
        self.key.public.fingerprint()
    }

    /// Returns whether a snapshot says that it is for this key.
    pub fn is_named_by(&self, header: &Header) -> bool {
        header.recovery.as_ref().is_some_and(|it| it.fingerprint == self.fingerprint())
    }

    /// Checks that a snapshot is for this key, and comes from the key's Region.
    pub fn verify(&self, header: &Header, trailer: &Trailer) -> Result<(), RestoreError> {
        trailer.verify_signature()?;
        let recovery = header.recovery.as_ref().ok_or(RestoreError::NoRecoveryKey)?;
        if !self.is_named_by(header) {
            // The header is not trusted yet.
            let wanted = recovery.fingerprint.chars().take(64).collect();
            return Err(RestoreError::OtherRecoveryKey { wanted, given: self.fingerprint() });
        }
        let signed_for = |authority: &Vec<u8>| verify_signer(header, trailer, authority).is_ok();
        match &self.key.public.pin {
            Some(pin) => recovery.verify(trailer, pin).map_err(|_| RestoreError::Forged),
            None if self.authorities.iter().any(signed_for) => Ok(()),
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
        self.verify(&header, &trailer)?;
        let all = header.recovery.into_iter().chain(of_parts);
        for recovery in all.filter(|it| it.fingerprint == self.fingerprint()) {
            hsm.open_recovered(&self.key.secret, &recovery.domain_keys()?)
                .map_err(SnapshotError::Hsm)?;
        }
        Ok(())
    }
}
