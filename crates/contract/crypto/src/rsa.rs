//! RSA signatures and RSA-OAEP encryption (RFC 8017).

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{
    self, KeySize, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey,
};
use aws_lc_rs::signature::{
    self as lc, KeyPair as _, ParsedPublicKey, RsaParameters, RsaSignatureEncoding,
};
use keyward_env::Entropy;
use keyward_model::{Algorithm, KeySpec, KeyUsage};

use crate::CryptoError::{
    self, InvalidKeyMaterial, InvalidPublicKey, Library, UnsupportedAlgorithm,
};
use crate::encoding::ENCODING_FAILED;
use crate::message::SigningInput;
use crate::operations::{ParsedPair, PublicOperations, SecretOperations};
use crate::{Result, SecretBytes};

pub(crate) fn key_size(spec: KeySpec) -> Result<KeySize> {
    match spec {
        KeySpec::Rsa2048 => Ok(KeySize::Rsa2048),
        KeySpec::Rsa3072 => Ok(KeySize::Rsa3072),
        KeySpec::Rsa4096 => Ok(KeySize::Rsa4096),
        _ => Err(UnsupportedAlgorithm),
    }
}

/// Returns the OAEP variant and the output size of its hash function in bytes.
fn oaep(algorithm: Algorithm) -> Result<(&'static OaepAlgorithm, usize)> {
    match algorithm {
        Algorithm::RsaOaepSha1 => Ok((&rsa::OAEP_SHA1_MGF1SHA1, 20)),
        Algorithm::RsaOaepSha256 => Ok((&rsa::OAEP_SHA256_MGF1SHA256, 32)),
        _ => Err(UnsupportedAlgorithm),
    }
}

/// Returns the parameters for signing and for verification. A PSS salt is as long as the digest.
fn signature_scheme(
    algorithm: Algorithm,
) -> Result<(&'static RsaSignatureEncoding, &'static RsaParameters)> {
    match algorithm {
        Algorithm::RsaPkcs1Sha256 => Ok((&lc::RSA_PKCS1_SHA256, &lc::RSA_PKCS1_2048_8192_SHA256)),
        Algorithm::RsaPkcs1Sha384 => Ok((&lc::RSA_PKCS1_SHA384, &lc::RSA_PKCS1_2048_8192_SHA384)),
        Algorithm::RsaPkcs1Sha512 => Ok((&lc::RSA_PKCS1_SHA512, &lc::RSA_PKCS1_2048_8192_SHA512)),
        Algorithm::RsaPssSha256 => Ok((&lc::RSA_PSS_SHA256, &lc::RSA_PSS_2048_8192_SHA256)),
        Algorithm::RsaPssSha384 => Ok((&lc::RSA_PSS_SHA384, &lc::RSA_PSS_2048_8192_SHA384)),
        Algorithm::RsaPssSha512 => Ok((&lc::RSA_PSS_SHA512, &lc::RSA_PSS_2048_8192_SHA512)),
        _ => Err(UnsupportedAlgorithm),
    }
}

/// Checks that an RSA key of this spec can encrypt `plaintext` (RFC 8017, section 7.1.1).
pub fn check_plaintext(spec: KeySpec, algorithm: Algorithm, plaintext: &[u8]) -> Result<()> {
    let (_, hash_bytes) = oaep(algorithm)?;
    let bytes_max = key_size(spec)?.len() - 2 * hash_bytes - 2;
    if plaintext.len() > bytes_max {
        return Err(CryptoError::PlaintextTooLong { bytes_max });
    }
    Ok(())
}

pub(crate) fn generate(spec: KeySpec) -> Result<SecretBytes> {
    let pair =
        rsa::KeyPair::generate(key_size(spec)?).map_err(|_| Library("generate an RSA key"))?;
    Ok(pair.as_der().map_err(|_| ENCODING_FAILED)?.as_ref().to_vec().into())
}

struct RsaPrivateKey {
    signing: rsa::KeyPair,
    decrypting: OaepPrivateDecryptingKey,
}

pub(crate) fn parse_private(spec: KeySpec, material: &[u8]) -> Result<ParsedPair> {
    let key = PrivateDecryptingKey::from_pkcs8(material).map_err(|_| InvalidKeyMaterial)?;
    if key.key_size_bits() != key_size(spec)?.len() * 8 {
        return Err(InvalidKeyMaterial);
    }
    let decrypting = OaepPrivateDecryptingKey::new(key).map_err(|_| InvalidKeyMaterial)?;
    let signing = rsa::KeyPair::from_pkcs8(material).map_err(|_| InvalidKeyMaterial)?;
    let public = signing.public_key().as_ref().to_vec();
    Ok((Box::new(RsaPrivateKey { signing, decrypting }), public))
}

impl SecretOperations for RsaPrivateKey {
    fn sign(&self, input: &SigningInput<'_>, _entropy: &dyn Entropy) -> Result<Vec<u8>> {
        let (padding, _) = signature_scheme(input.algorithm)?;
        let mut signature = vec![0; self.signing.public_modulus_len()];
        self.signing
            .sign_digest(padding, &input.digest()?, &mut signature)
            .map_err(|_| Library("sign with RSA"))?;
        Ok(signature)
    }

    fn decrypt(&self, algorithm: Algorithm, ciphertext: &[u8]) -> Result<SecretBytes> {
        let (padding, _) = oaep(algorithm)?;
        let mut plaintext = SecretBytes::new(vec![0; self.decrypting.min_output_size()]);
        let decrypted = self.decrypting.decrypt(padding, ciphertext, &mut plaintext, None);
        let length = decrypted.map_err(|_| CryptoError::InvalidCiphertext)?.len();
        plaintext.truncate(length);
        Ok(plaintext)
    }
}

struct RsaPublicKey {
    /// One entry for each signing algorithm, because the library binds a key to an algorithm.
    verifying: Vec<(Algorithm, ParsedPublicKey)>,
    encrypting: OaepPublicEncryptingKey,
}

pub(crate) fn parse_public(spec: KeySpec, spki: &[u8]) -> Result<Box<dyn PublicOperations>> {
    let key = PublicEncryptingKey::from_der(spki).map_err(|_| InvalidPublicKey)?;
    if key.key_size_bits() != key_size(spec)?.len() * 8 {
        return Err(InvalidPublicKey);
    }
    let encrypting = OaepPublicEncryptingKey::new(key).map_err(|_| InvalidPublicKey)?;
    let mut verifying = Vec::new();
    for &algorithm in spec.algorithms(KeyUsage::SignVerify) {
        let (_, parameters) = signature_scheme(algorithm)?;
        let key = ParsedPublicKey::new(parameters, spki).map_err(|_| InvalidPublicKey)?;
        verifying.push((algorithm, key));
    }
    Ok(Box::new(RsaPublicKey { verifying, encrypting }))
}

impl PublicOperations for RsaPublicKey {
    fn verify(&self, input: &SigningInput<'_>, signature: &[u8]) -> Result<()> {
        let entry = self.verifying.iter().find(|(algorithm, _)| *algorithm == input.algorithm);
        let (_, key) = entry.ok_or(UnsupportedAlgorithm)?;
        key.verify_digest_sig(&input.digest()?, signature)
            .map_err(|_| CryptoError::InvalidSignature)
    }

    fn encrypt(&self, algorithm: Algorithm, plaintext: &[u8]) -> Result<Vec<u8>> {
        let (padding, _) = oaep(algorithm)?;
        let mut ciphertext = vec![0; self.encrypting.ciphertext_size()];
        self.encrypting
            .encrypt(padding, plaintext, &mut ciphertext, None)
            .map_err(|_| Library("encrypt with RSA"))?;
        Ok(ciphertext)
    }
}
