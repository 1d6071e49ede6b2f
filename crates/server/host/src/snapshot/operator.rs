//! A new operator for a restored Region, whose other operators may have lost their certificates.

use std::path::{Path, PathBuf};

use keyward_authority::{IssuedCertificate, signing_request};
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
    private_key: zeroize::Zeroizing<Vec<u8>>,
    pub certificate_file: PathBuf,
    pub key_file: PathBuf,
}

impl NewOperator {
    /// Issues a certificate to an operator that is named after the restored `node`. Its files
    /// will be in `directory`.
    pub fn issue(
        authority: &RegionAuthority,
        state: &State,
        node: NodeId,
        directory: &Path,
    ) -> Result<Self, Failure> {
        let arn = state.operator_of_restore(node).parse().map_err(Failure::from_error)?;
        let (private_key, request) = signing_request().map_err(Failure::from_error)?;
        let now = Timestamp(RealEnv.wall_now_ms());
        let issued = authority
            .issue(&request, &arn, CERTIFICATE_DAYS_DEFAULT, &*RealEnv.entropy(), now)
            .map_err(Failure::from_error)?;
        let directory = std::path::absolute(directory).map_err(io_error("find", directory))?;
        let (certificate_file, key_file) =
            (directory.join("operator.pem"), directory.join("operator.key"));
        Ok(Self { arn, issued, private_key, certificate_file, key_file })
    }

    /// Returns the paths of the certificate and its private key.
    pub fn files(&self) -> [&Path; 2] {
        [&self.certificate_file, &self.key_file]
    }

    /// Writes the certificate and its private key. Returns the new paths of the files that were
    /// moved aside.
    pub fn install(&self, rollback: &mut FileRollback) -> Result<Vec<PathBuf>, Failure> {
        let mut moved_aside = Vec::new();
        for (path, label, der, mode) in [
            (&self.certificate_file, "CERTIFICATE", &self.issued.certificate, 0o644),
            (&self.key_file, "PRIVATE KEY", &*self.private_key, 0o600),
        ] {
            moved_aside.extend(rollback.make_room(path)?);
            pem::write(path, label, der, mode)?;
        }
        Ok(moved_aside)
    }
}
