//! AES-GCM in a token. Certified tokens make the initialization vector themselves, and PKCS#11 2.40
//! does not say how they return it. All variants here give the same result: the vector, the
//! ciphertext and the tag.

use cryptoki::context::Function;
use cryptoki::error::Error::Pkcs11;
use cryptoki::error::RvError;
use keyward_env::Entropy;
use keyward_hsm::{GCM_NONCE_BYTES, GCM_TAG_BYTES};
use zeroize::Zeroizing;

use crate::module::{Error, Mechanism, ObjectHandle, Session};

const APPENDED_BYTES: usize = 16;

/// Where the initialization vector comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Iv {
    /// The caller supplies the IV.
    Given,
    /// The caller gives zeros, and the token overwrites them (AWS CloudHSM).
    Overwritten,
    /// The caller gives none, and the token appends it to the tag (Luna in FIPS mode).
    Appended,
}

impl Iv {
    pub(crate) const ALL: [Self; 3] = [Self::Given, Self::Overwritten, Self::Appended];

    pub(crate) const fn bytes(self) -> usize {
        match self {
            Self::Given | Self::Overwritten => GCM_NONCE_BYTES,
            Self::Appended => APPENDED_BYTES,
        }
    }
}

/// Returns the vector, the ciphertext and the tag. `fresh` must be random. Fails with
/// [`Error::InvalidValue`] if the token does not treat the vector as `source` says.
pub(crate) fn encrypt(
    session: &Session,
    key: ObjectHandle,
    source: Iv,
    fresh: [u8; GCM_NONCE_BYTES],
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, Error> {
    let iv: &[u8] = match source {
        Iv::Given => &fresh,
        Iv::Overwritten => &[0; GCM_NONCE_BYTES],
        Iv::Appended => &[],
    };
    let (buffer, output) = session.encrypt(&Mechanism::AesGcm { iv, aad }, key, plaintext)?;
    let passed = buffer.get(..iv.len()).ok_or(Error::InvalidValue)?;
    let (encrypted, appended) =
        output.split_at_checked(plaintext.len() + GCM_TAG_BYTES).ok_or(Error::InvalidValue)?;
    let iv = if source == Iv::Appended { appended } else { passed };
    let fits = match source {
        Iv::Given => iv == fresh,
        // A token that has used the zeros would use them again, which breaks GCM. So this
        // ciphertext must not leave the process.
        Iv::Overwritten | Iv::Appended => iv.iter().any(|byte| *byte != 0),
    };
    if !fits || passed.len() + appended.len() != source.bytes() {
        return Err(Error::InvalidValue);
    }
    Ok([iv, encrypted].concat())
}

/// Decrypts what [`encrypt`] returned.
pub(crate) fn decrypt(
    session: &Session,
    key: ObjectHandle,
    source: Iv,
    aad: &[u8],
    sealed: &[u8],
) -> Result<Zeroizing<Vec<u8>>, Error> {
    if sealed.len() < source.bytes() + GCM_TAG_BYTES {
        return Err(Pkcs11(RvError::EncryptedDataLenRange, Function::Decrypt).into());
    }
    let (iv, encrypted) = sealed.split_at(source.bytes());
    session.decrypt(&Mechanism::AesGcm { iv, aad }, key, encrypted)
}

/// Returns the first variant with which the token decrypts what it encrypted, and rejects other
/// additional data. If there is none, returns the error of the first.
pub(crate) fn detect(
    session: &Session,
    key: ObjectHandle,
    entropy: &dyn Entropy,
) -> Result<Iv, Error> {
    const AAD: &[u8] = b"keyward gcm trial";
    let try_out = |source| {
        let (mut fresh, mut value) = ([0; GCM_NONCE_BYTES], [0; 32]);
        entropy.fill(&mut fresh);
        entropy.fill(&mut value);
        let sealed = encrypt(session, key, source, fresh, AAD, &value)?;
        let works = *decrypt(session, key, source, AAD, &sealed)? == value
            && decrypt(session, key, source, &AAD[1..], &sealed).is_err();
        if works { Ok(source) } else { Err(Error::InvalidValue) }
    };
    let [first, others @ ..] = Iv::ALL;
    try_out(first)
        .or_else(|error| others.into_iter().find_map(|source| try_out(source).ok()).ok_or(error))
}
