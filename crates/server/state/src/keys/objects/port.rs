//! The certificate that all nodes present on their KMIP port.

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::ids::Fingerprint;
use crate::keys::KeysPart;
use crate::tables::meta_row;
use crate::tx::Tx;

/// The certificate of the KMIP port and its authority, with their sealed keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortCertificate {
    /// The certificate, DER.
    #[serde(with = "codec::Requires::<18>")]
    pub certificate: Vec<u8>,
    /// Its private key.
    pub private_key: SealedToken,
    /// Its host names and addresses.
    pub names: Vec<String>,
    /// When it expires.
    pub not_after: Timestamp,
    /// The certificate of its authority, DER.
    pub authority: Vec<u8>,
    /// The private key of that authority.
    pub authority_key: SealedToken,
    /// The fingerprint of the Region's authority when that key was made. The Region replaces its authority
    /// whenever somebody else may know its secrets.
    pub made_under: Fingerprint,
}

meta_row! {
    PortCertificateRow: "kmip_certificate" in keys::KeysPart, since OBJECTS, backup AtOnce;
    fn put_port_certificate(PortCertificate) = |part, row| part.port_certificate = Some(Arc::new(row))
}

impl KeysPart {
    /// Returns the certificate of the KMIP port, once a node has served that port.
    #[must_use]
    pub fn port_certificate(&self) -> Option<&Arc<PortCertificate>> {
        self.port_certificate.as_ref()
    }
}

impl Tx<'_, KeysPart> {
    pub(super) fn set_port_certificate(
        &mut self,
        new: &PortCertificate,
        former: Option<&Vec<u8>>,
    ) -> Result<(), KmsError> {
        if self.state.port_certificate().map(|it| &it.certificate) != former {
            let why = "the certificate of the KMIP port was replaced meanwhile: try again";
            return Err(KmsError::new(ErrorCode::ConflictException, why));
        }
        self.put_port_certificate(new.clone());
        Ok(())
    }
}
