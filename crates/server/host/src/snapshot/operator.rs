//! A new operator for a restored Region, whose other operators may have lost their certificates.

use std::path::{Path, PathBuf};

use keyward_authority::{IssuedCertificate, Subject, requested_key, signing_request};
use keyward_env::{Env, RealEnv};
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{NodeId, PrincipalArn, Timestamp};
use keyward_node::setup::file_rollback::FileRollback;
use keyward_service::RegionAuthority;
use keyward_state::State;
use keyward_terminal::{Failure, pem};

use super::restore_error::io_error;

/// An operator that the restore creates. It is never one of the backup: that one may be disabled,
/// and enabling it would revive its certificates.
pub struct NewOperator {
    pub arn: PrincipalArn,
    pub issued: IssuedCertificate,
    /// `None` if the operator has brought a public key.
    private_key: Option<PrivateKey>,
    pub certificate_file: PathBuf,
    pub key_file: Option<PathBuf>,
}

/// A private key, PKCS #8 DER.
type PrivateKey = zeroize::Zeroizing<Vec<u8>>;

/// Returns the public key in a file, or else a new key pair.
pub fn new_or_given_key(file: Option<&Path>) -> Result<(Option<PrivateKey>, Vec<u8>), Failure> {
    if let Some(file) = file {
        return Ok((None, keyward_node::founder::public_key(file)?));
    }
    let (key, request) = signing_request().map_err(Failure::from_error)?;
    Ok((Some(key), requested_key(&request).map_err(Failure::from_error)?))
}

impl NewOperator {
    /// Issues a certificate to an operator that is named after the restored `node`. Its files
    /// will be in `directory`.
    pub fn issue(
        authority: &RegionAuthority,
        state: &State,
        node: NodeId,
        (directory, public_key): (&Path, Option<&Path>),
    ) -> Result<Self, Failure> {
        let arn = state.operator_of_restore(node).parse().map_err(Failure::from_error)?;
        let (private_key, public_key) = new_or_given_key(public_key)?;
        let now = Timestamp(RealEnv.wall_now_ms());
        let (subject, end) = (
            Subject::Principal(PrincipalArn::clone(&arn)),
            now.plus_days(CERTIFICATE_DAYS_DEFAULT),
        );
        let issued =
            authority.issue_for_key(&public_key, &subject, &[], end, &*RealEnv.entropy(), now);
        let issued = issued.map_err(Failure::from_error)?;
        let directory = std::path::absolute(directory).map_err(io_error("find", directory))?;
        let (certificate_file, key_file) = (
            directory.join("operator.pem"),
            private_key.as_ref().map(|_| directory.join("operator.key")),
        );
        Ok(Self { arn, issued, private_key, certificate_file, key_file })
    }

    /// Returns the paths of the certificate and its private key.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        std::iter::once(&*self.certificate_file).chain(self.key_file.as_deref())
    }

    /// Writes the certificate and its private key. Returns the new paths of the files that were
    /// moved aside.
    pub fn install(&self, rollback: &mut FileRollback) -> Result<Vec<PathBuf>, Failure> {
        let mut moved_aside = Vec::new();
        let key = self
            .key_file
            .iter()
            .zip(&self.private_key)
            .map(|(file, key)| (file, "PRIVATE KEY", &**key, 0o600));
        for (path, label, der, mode) in
            key.chain([(&self.certificate_file, "CERTIFICATE", &self.issued.certificate, 0o644)])
        {
            moved_aside.extend(rollback.make_room(path)?);
            pem::write(path, label, der, mode)?;
        }
        Ok(moved_aside)
    }
}
