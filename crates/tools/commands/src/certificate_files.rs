//! The files of a new certificate: its private key, its signing request and the certificate.

use std::path::Path;

use keyward_authority::{requested_key_sha256, signing_request, signing_request_for};
use keyward_client::DetailedError;
use keyward_input::{Input, Kind};
use keyward_terminal::output::{Format, print_fields};
use keyward_terminal::{Failure, NewFile, fields, pem};
use serde_json::json;
use zeroize::Zeroizing;

use crate::pending::{PendingFile, with_suffix};

/// The files for a certificate that is about to be issued.
pub struct CertificateFiles {
    certificate: NewFile,
    /// `None` if the holder has made the key.
    key: Option<NewKey>,
    /// The signing request, DER.
    pub request: Vec<u8>,
}

struct NewKey {
    file: NewFile,
    pending: PendingFile,
    der: Zeroizing<Vec<u8>>,
}

impl CertificateFiles {
    /// Creates PREFIX.pem, and without a signing request also PREFIX.key. Fails if one of them
    /// exists, because a private key is never overwritten.
    pub fn open(prefix: &Path, csr: Option<&Path>) -> Result<Self, Failure> {
        let certificate = NewFile::open(&with_suffix(prefix, ".pem"), 0o644)?;
        if let Some(csr) = csr {
            return Ok(Self { certificate, key: None, request: read_request(csr)? });
        }
        let file = NewFile::open(&with_suffix(prefix, ".key"), 0o600)?;
        let pending = PendingFile::beside(file.path())?;
        let (der, request) = match pending.content() {
            Some(der) => {
                let request = signing_request_for(der);
                let request = request.map_err(|_| pending.unusable(&"it holds no private key"))?;
                (Zeroizing::new(der.to_vec()), request)
            }
            None => signing_request().map_err(Failure::from_error)?,
        };
        Ok(Self { certificate, key: Some(NewKey { file, pending, der }), request })
    }

    /// Returns the new private key (PKCS #8, DER), unless the holder has made one.
    pub(crate) fn private_key(&self) -> Option<&[u8]> {
        self.key.as_ref().map(|key| key.der.as_slice())
    }

    /// Returns the failure for a rejected call. Keeps the key if the call waits for approval.
    pub fn rejected(&self, error: DetailedError) -> Failure {
        match &self.key {
            Some(key) => key.pending.keep(&key.der, error),
            None => error.into(),
        }
    }

    /// Writes the files. Returns a message for the user.
    pub fn write(self, certificate: &[u8]) -> Result<String, Failure> {
        let not_saved = |failure: Failure| {
            failure.next(
                "the certificate was issued but not saved: `keyward principal renew ARN --out \
                 PREFIX` issues another one",
            )
        };
        let mut message = format!("wrote {}", self.certificate.path().display());
        let mut pending = None;
        if let Some(key) = self.key {
            message = format!("{message} and {}", key.file.path().display());
            key.file.write(pem::encode("PRIVATE KEY", &key.der).as_bytes()).map_err(not_saved)?;
            pending = Some(key.pending);
        }
        let certificate = pem::encode("CERTIFICATE", certificate);
        self.certificate.write(certificate.as_bytes()).map_err(not_saved)?;
        pending.as_ref().map_or(Ok(()), PendingFile::remove)?;
        Ok(message)
    }
}

/// Reads a signing request in PEM or DER, and verifies its signature.
fn read_request(path: &Path) -> Result<Vec<u8>, Failure> {
    let invalid = |why: String| {
        Failure::new(format!("{} holds no valid signing request (PKCS #10): {why}", path.display()))
            .next("its holder makes one with `keyward certificate request --out PREFIX`")
    };
    let der = Input::file(path, Kind::PEM)?.signing_request().map_err(|e| invalid(e.detail()))?;
    requested_key_sha256(&der).map_err(|error| invalid(error.to_string()))?;
    Ok(der)
}

/// Writes a new private key to PREFIX.key, and its signing request to PREFIX.csr.
pub fn write_request(prefix: &Path, format: Format) -> Result<(), Failure> {
    let (key_path, request_path) = (with_suffix(prefix, ".key"), with_suffix(prefix, ".csr"));
    let files = (NewFile::open(&key_path, 0o600)?, NewFile::open(&request_path, 0o644)?);
    let (key, request) = signing_request().map_err(Failure::from_error)?;
    let sha256 = requested_key_sha256(&request).map_err(Failure::from_error)?;
    files.0.write(pem::encode("PRIVATE KEY", &key).as_bytes())?;
    files.1.write(pem::encode("CERTIFICATE REQUEST", &request).as_bytes())?;
    let [key, request] = [key_path, request_path].map(|path| json!(path.display().to_string()));
    print_fields(format, &fields![Key = key, Request = request, PublicKeySha256 = sha256]);
    Ok(())
}
