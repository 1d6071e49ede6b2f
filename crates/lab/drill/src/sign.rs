//! Signs and verifies reports: ECDSA P-256 with SHA-256, by the key of the operator.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, UnparsedPublicKey,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::history::sha256_hex;
use super::report::{HISTORY, JSON};

/// Returns the signed bytes: compact JSON with sorted fields. Reports contain no fractional
/// numbers, because these could be formatted differently when a report is verified.
fn signed_bytes(report: &Value) -> Vec<u8> {
    report.to_string().into_bytes()
}

/// Signs reports.
pub struct ReportSigner {
    certificate: String,
    key_pair: EcdsaKeyPair,
    random: ring::rand::SystemRandom,
}

fn signing_failure(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("cannot sign the report: {error}"))
        .next("use an operator key that Keyward created (ECDSA P-256, PKCS #8)")
}

impl ReportSigner {
    /// Returns a signer for a certificate and its private key, as PEM.
    ///
    /// # Errors
    /// The key cannot sign, or does not belong to the certificate.
    #[expect(
        clippy::disallowed_methods,
        reason = "ring takes the nonces of signatures only from its own random source"
    )]
    pub fn new((certificate, private_key): &(String, String)) -> Result<Self, Failure> {
        use ring::signature::KeyPair;
        let key = PrivateKeyDer::from_pem_slice(private_key.as_bytes())
            .map_err(|e| signing_failure(&e))?;
        let random = ring::rand::SystemRandom::new();
        let key_pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.secret_der(), &random)
                .map_err(|e| signing_failure(&e))?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map_err(|e| signing_failure(&e))?;
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|e| signing_failure(&e))?;
        if *parsed.public_key().subject_public_key.data != *key_pair.public_key().as_ref() {
            return Err(signing_failure(&"the private key does not belong to the certificate"));
        }
        Ok(Self { certificate: certificate.clone(), key_pair, random })
    }

    /// Returns the report with its signature.
    pub fn sign(&self, report: &Value) -> Result<Value, Failure> {
        let signature = self
            .key_pair
            .sign(&self.random, &signed_bytes(report))
            .map_err(|e| signing_failure(&e))?;
        Ok(json!({
            "Report": report,
            "Signature": {
                "Algorithm": "ECDSA_SHA_256",
                "Certificate": self.certificate,
                "Value": BASE64.encode(signature.as_ref()),
            },
        }))
    }
}

/// Verifies the signature of a report, and the hash of its history. Returns the report, and the
/// SHA-256 of the signer's certificate.
///
/// # Errors
/// The report is unreadable, or was changed after it was signed.
pub fn verify(dir: &Path) -> Result<(Value, String), Failure> {
    let invalid = |problem: &str| {
        Failure::new(format!("{}: {problem}", dir.join(JSON).display()))
            .next("use the original report, or run the drill again")
    };
    let signed: Value = serde_json::from_str(&Input::file(dir.join(JSON), Kind::REPORT)?.text()?)
        .map_err(|e| invalid(&format!("the file is not a report: {e}")))?;
    let text = |path: &[&str]| {
        let value = path.iter().fold(&signed, |value, name| &value[*name]);
        value.as_str().ok_or_else(|| invalid(&format!("{} is missing", path.join("."))))
    };
    let certificate =
        CertificateDer::from_pem_slice(text(&["Signature", "Certificate"])?.as_bytes())
            .map_err(|_| invalid("the certificate is malformed"))?;
    let (_, parsed) = X509Certificate::from_der(&certificate)
        .map_err(|_| invalid("the certificate is malformed"))?;
    let value = BASE64
        .decode(text(&["Signature", "Value"])?)
        .map_err(|_| invalid("the signature is malformed"))?;
    let key = UnparsedPublicKey::new(
        &ECDSA_P256_SHA256_ASN1,
        &parsed.public_key().subject_public_key.data,
    );
    key.verify(&signed_bytes(&signed["Report"]), &value).map_err(|_| {
        invalid("the signature does not match: the report was changed after it was signed")
    })?;
    let history = Input::file(dir.join(HISTORY), Kind::HISTORY)?;
    let sha256 = text(&["Report", "HistorySha256"])?;
    // A history is large, so it is decoded only if its bytes differ.
    if !str::from_utf8(history.bytes()).is_ok_and(|exact| sha256_hex(exact) == sha256)
        && sha256_hex(&history.text()?) != sha256
    {
        return Err(invalid(&format!("{HISTORY} was changed after the report was signed")));
    }
    let fingerprint = hex::encode(ring::digest::digest(&ring::digest::SHA256, &certificate));
    Ok((signed["Report"].clone(), fingerprint))
}
