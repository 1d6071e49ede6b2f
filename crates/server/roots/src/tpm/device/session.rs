//! Sessions (Part 1, "Authorizations and Acknowledgments" and "Session-based encryption"). Each
//! authenticates commands and responses with an HMAC, so no password is sent. A session with a salt,
//! which only the storage key recovers, can also encrypt a parameter.

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey, UnparsedPublicKey, agree};
use aws_lc_rs::cipher::{
    AES_128, DecryptingKey, DecryptionContext, EncryptingKey, EncryptionContext, UnboundCipherKey,
};
use aws_lc_rs::iv::FixedLength;
use aws_lc_rs::{constant_time, digest, hmac};
use keyward_env::{Env, RealEnv};
use zeroize::Zeroizing;

use crate::tpm::device::TpmError;
use crate::tpm::device::transport::{Command, Link};
use crate::tpm::device::wire::{AES_128_CFB, NULL, Reader, SHA_256, sized};

const START_AUTH_SESSION: Command = Command("StartAuthSession", 0x176);
const NULL_HANDLE: u32 = 0x4000_0007;
const CONTINUE_SESSION: u8 = 0x01;
/// The size of a coordinate of P-256.
const COORDINATE_BYTES: usize = 32;
/// The counter and the output size of a key derivation that needs one block of SHA-256.
const FIRST_BLOCK: [u8; 4] = 1u32.to_be_bytes();
const BLOCK_BITS: [u8; 4] = 256u32.to_be_bytes();

pub(crate) type Bytes = Zeroizing<Vec<u8>>;

/// The type of an authorization session (`TPM_SE`), which proves the right to use an object.
#[derive(Clone, Copy)]
pub(crate) enum Proof {
    Password = 0,
    Policy = 1,
}

/// Whether the first parameter of the command or of the response is encrypted. The values are
/// session attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encrypted {
    Neither = 0,
    Command = 0x20,
    Response = 0x40,
}

/// A hierarchy or a loaded object.
pub(crate) struct Entity {
    pub handle: u32,
    pub name: Vec<u8>,
}

/// The loaded storage key, with the coordinates of its public key.
pub(crate) struct StorageKey {
    pub entity: Entity,
    pub x: Vec<u8>,
    pub y: Vec<u8>,
}

/// A command that needs the authorization of one entity.
pub(crate) struct Call<'a> {
    pub command: Command,
    pub entity: &'a Entity,
    pub parameters: &'a [&'a [u8]],
    pub encrypted: Encrypted,
    /// Whether the response begins with the handle of a new object.
    pub loads: bool,
}

pub(crate) struct Session {
    pub handle: u32,
    /// The session key, followed by the password of the entity that the session authorizes.
    key: Bytes,
    nonce_tpm: Vec<u8>,
}

pub(crate) fn sha256(parts: &[&[u8]]) -> Vec<u8> {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().to_vec()
}

fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> Bytes {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    parts.iter().for_each(|part| context.update(part));
    context.sign().as_ref().to_vec().into()
}

/// KDFa, which is SP 800-108 in counter mode, for 256 bits.
fn kdf_a(key: &[u8], label: &[u8], newer: &[u8], older: &[u8]) -> Bytes {
    hmac_sha256(key, &[&FIRST_BLOCK, label, &[0], newer, older, &BLOCK_BITS])
}

fn nonce() -> [u8; 32] {
    let mut nonce = [0; 32];
    RealEnv.entropy().fill(&mut nonce);
    nonce
}

/// Agrees on a salt with the storage key, by ECDH and KDFe (SP 800-56A). Returns the salt, and the
/// point from which the TPM computes it.
fn agree_on_salt(StorageKey { x, y, .. }: &StorageKey) -> Result<(Bytes, Vec<u8>), TpmError> {
    let mut theirs = vec![0x04];
    for coordinate in [x, y] {
        let zeros = COORDINATE_BYTES.checked_sub(coordinate.len()).ok_or(TpmError::Malformed)?;
        theirs.extend(std::iter::repeat_n(&0, zeros).chain(coordinate));
    }
    let private = PrivateKey::generate(&ECDH_P256)?;
    let public = private.compute_public_key()?;
    let (own_x, own_y) = public.as_ref()[1..].split_at(COORDINATE_BYTES);
    let salt =
        agree(&private, UnparsedPublicKey::new(&ECDH_P256, theirs), TpmError::Malformed, |z| {
            Ok(Bytes::new(sha256(&[&FIRST_BLOCK, z, b"SECRET\0", own_x, x])))
        })?;
    Ok((salt, [sized(own_x), sized(own_y)].concat()))
}

/// Returns the contents of the buffer that parameters begin with.
fn first_buffer(parameters: &mut [u8]) -> Result<&mut [u8], TpmError> {
    let size = Reader(parameters).sized()?.len();
    Ok(&mut parameters[2..][..size])
}

impl Session {
    /// Starts a session for an entity with this password. It cannot encrypt.
    pub fn with_password(link: &mut Link, password: &[u8]) -> Result<Self, TpmError> {
        let (handle, _, nonce_tpm) = start(link, NULL_HANDLE, &[], Proof::Password, &NULL)?;
        Ok(Self { handle, key: password.to_vec().into(), nonce_tpm })
    }

    /// Starts a salted session, for entities without a password.
    pub fn salted(link: &mut Link, key: &StorageKey, proof: Proof) -> Result<Self, TpmError> {
        let (salt, point) = agree_on_salt(key)?;
        let (handle, nonce, nonce_tpm) =
            start(link, key.entity.handle, &point, proof, &AES_128_CFB)?;
        Ok(Self { handle, key: kdf_a(&salt, b"ATH", &nonce_tpm, &nonce), nonce_tpm })
    }

    /// Returns the key and the initialization vector for one parameter.
    fn cipher(
        &self,
        newer: &[u8],
        older: &[u8],
    ) -> Result<(UnboundCipherKey, FixedLength<16>), TpmError> {
        let derived = kdf_a(&self.key, b"CFB", newer, older);
        let (key, iv) = derived.split_at(16);
        Ok((UnboundCipherKey::new(&AES_128, key)?, iv.try_into()?))
    }

    /// Runs a command, and verifies its response. Returns the handle that it has loaded, or 0, and
    /// the parameters of the response.
    pub fn call(&mut self, link: &mut Link, call: Call<'_>) -> Result<(u32, Bytes), TpmError> {
        let Call { command, entity, parameters, encrypted, loads } = call;
        let (code, nonce) = (command.1.to_be_bytes(), nonce());
        let attributes = [CONTINUE_SESSION | encrypted as u8];
        let mut parameters = Bytes::new(parameters.concat());
        if encrypted == Encrypted::Command {
            let (key, iv) = self.cipher(&nonce, &self.nonce_tpm)?;
            EncryptingKey::cfb128(key)?
                .less_safe_encrypt(first_buffer(&mut parameters)?, EncryptionContext::Iv128(iv))?;
        }
        let hash = sha256(&[&code, &entity.name, &parameters]);
        let tag = hmac_sha256(&self.key, &[&hash, &nonce, &self.nonce_tpm, &attributes]);
        let area = [&self.handle.to_be_bytes()[..], &sized(&nonce), &attributes, &sized(&tag)];
        let handle = entity.handle.to_be_bytes();
        // The size of the area has 32 bits.
        let response =
            link.run(command, true, &[&handle, &[0, 0], &sized(&area.concat()), &parameters])?;

        let mut response = Reader(&response);
        let loaded = if loads { link.own_handle(&mut response)? } else { 0 };
        let size = response.u32()? as usize;
        let mut results = Bytes::new(response.take(size)?.to_vec());
        let (nonce_tpm, attributes, tag) =
            (response.sized()?, response.take(1)?, response.sized()?);
        let hash = sha256(&[&[0; 4], &code, &results]);
        let expected = hmac_sha256(&self.key, &[&hash, nonce_tpm, &nonce, attributes]);
        // Without a key the HMAC proves nothing, and a TPM may omit it.
        if !self.key.is_empty() {
            constant_time::verify_slices_are_equal(&expected, tag)
                .map_err(|_| TpmError::Altered)?;
        }
        self.nonce_tpm = nonce_tpm.to_vec();
        if encrypted == Encrypted::Response {
            let (key, iv) = self.cipher(nonce_tpm, &nonce)?;
            DecryptingKey::cfb128(key)?
                .decrypt(first_buffer(&mut results)?, DecryptionContext::Iv128(iv))?;
        }
        Ok((loaded, results))
    }
}

/// Starts a session that is bound to no entity. Returns its handle, the caller's nonce and the TPM's.
fn start(
    link: &mut Link,
    salt_key: u32,
    salt: &[u8],
    proof: Proof,
    cipher: &[u8],
) -> Result<(u32, [u8; 32], Vec<u8>), TpmError> {
    let (handles, nonce) = ([salt_key, NULL_HANDLE].map(u32::to_be_bytes), nonce());
    let body =
        [handles.as_flattened(), &sized(&nonce), &sized(salt), &[proof as u8], cipher, &SHA_256];
    let response = link.run(START_AUTH_SESSION, false, &body)?;
    let mut response = Reader(&response);
    Ok((link.own_handle(&mut response)?, nonce, response.sized()?.to_vec()))
}
