//! The commands that seal and unseal (Part 3).

use crate::tpm::device::error::rc;
use crate::tpm::device::session::{
    Bytes, Call, Encrypted, Entity, Proof, Session, StorageKey, sha256,
};
use crate::tpm::device::transport::{Command, Link};
use crate::tpm::device::wire::{AES_128_CFB, EMPTY, NULL, Reader, SHA_256, sized};
use crate::tpm::device::{Sealed, TpmError};

const CREATE_PRIMARY: Command = Command("CreatePrimary", 0x131);
const CREATE: Command = Command("Create", 0x153);
const LOAD: Command = Command("Load", 0x157);
const UNSEAL: Command = Command("Unseal", 0x15e);
const READ_PUBLIC: Command = Command("ReadPublic", 0x173);
const PCR_READ: Command = Command("PCR_Read", 0x17e);
const POLICY_PCR: Command = Command("PolicyPCR", 0x17f);

const OWNER: u32 = 0x4000_0001;
/// Where the TCG's provisioning guidance, and systemd, keep a storage key.
const PERSISTENT_KEY: u32 = 0x8100_0001;
const KEYED_HASH: [u8; 2] = [0x00, 0x08];
const ECC: [u8; 2] = [0x00, 0x23];
const NIST_P256: [u8; 2] = [0x00, 0x03];
/// An empty `outsideInfo`, and no PCRs for the creation data.
const NO_CREATION_DATA: [u8; 6] = [0; 6];

// The attributes of objects (`TPMA_OBJECT`).
const FIXED_TPM: u32 = 1 << 1;
const FIXED_PARENT: u32 = 1 << 4;
const SENSITIVE_DATA_ORIGIN: u32 = 1 << 5;
const USER_WITH_AUTH: u32 = 1 << 6;
const ADMIN_WITH_POLICY: u32 = 1 << 7;
/// Exempts an object from the dictionary-attack counter, which also counts unclean shutdowns.
const NO_DA: u32 = 1 << 10;
const RESTRICTED: u32 = 1 << 16;
const DECRYPT: u32 = 1 << 17;
const STAYS_HERE: u32 = FIXED_TPM | FIXED_PARENT | NO_DA;

/// Returns the name of an object with this public area.
pub(crate) fn name_of(public: &[u8]) -> Vec<u8> {
    [&SHA_256[..], &sha256(&[public])].concat()
}

/// Returns the public area of a storage key, without its point.
fn storage_key_head() -> Vec<u8> {
    let attributes = STAYS_HERE | SENSITIVE_DATA_ORIGIN | USER_WITH_AUTH | RESTRICTED | DECRYPT;
    let attributes = attributes.to_be_bytes();

    [&ECC[..], &SHA_256, &attributes, &EMPTY, &AES_128_CFB, &NULL, &NIST_P256, &NULL].concat()
}

/// Loads the storage key. The TPM derives it from its owner seed and this template, so it is the same
/// key until the TPM is cleared, and takes no persistent room.
fn storage_key(link: &mut Link, owner_password: &[u8]) -> Result<StorageKey, TpmError> {
    let template = [&storage_key_head()[..], &sized(&[0; 32]), &sized(&[0; 32])].concat();
    let call = Call {
        command: CREATE_PRIMARY,
        entity: &Entity { handle: OWNER, name: OWNER.to_be_bytes().to_vec() },
        parameters: &[&sized(&[EMPTY, EMPTY].concat()), &sized(&template), &NO_CREATION_DATA],
        encrypted: Encrypted::Neither,
        loads: true,
    };
    let (handle, results) = match Session::with_password(link, owner_password)?.call(link, call) {
        Err(error) if error.code() == Some(rc::BAD_AUTH) => return Err(TpmError::OwnerPassword),
        created => created?,
    };
    read_storage_key(handle, &results)
}

/// Returns the TPM's persistent storage key, if it has one of the usual kind. It needs no password.
fn persistent_key(link: &mut Link) -> Result<Option<StorageKey>, TpmError> {
    match link.run(READ_PUBLIC, false, &[&PERSISTENT_KEY.to_be_bytes()]) {
        Err(error) if error.code().is_some_and(rc::is_about_input) => Ok(None),
        response => Ok(read_storage_key(PERSISTENT_KEY, &response?).ok()),
    }
}

fn read_storage_key(handle: u32, results: &[u8]) -> Result<StorageKey, TpmError> {
    let (public, head) = (Reader(results).sized()?, storage_key_head());
    let mut point = Reader(public.strip_prefix(&*head).ok_or(TpmError::Malformed)?);
    let (x, y) = (point.sized()?.to_vec(), point.sized()?.to_vec());
    Ok(StorageKey { entity: Entity { handle, name: name_of(public) }, x, y })
}

/// Returns the `TPML_PCR_SELECTION` of some PCRs in the bank of SHA-256.
fn selection(pcrs: &[u8]) -> Result<Vec<u8>, TpmError> {
    let mut bits = [0; 3];
    for &pcr in pcrs {
        *bits.get_mut(usize::from(pcr / 8)).ok_or(TpmError::NoSuchPcr(pcr))? |= 1 << (pcr % 8);
    }
    Ok([&1u32.to_be_bytes()[..], &SHA_256, &[3], &bits].concat())
}

pub(crate) fn read_pcr(link: &mut Link, pcr: u8) -> Result<Vec<u8>, TpmError> {
    let one = selection(&[pcr])?;
    let response = link.run(PCR_READ, false, &[&one])?;
    let mut response = Reader(&response);
    let _updates = response.u32()?;
    // A TPM silently leaves out what it lacks, and the policy would then bind nothing.
    let mut digests = Reader(response.0.strip_prefix(&*one).ok_or(TpmError::NoSuchPcr(pcr))?);
    let _count = digests.u32()?;
    Ok(digests.sized()?.to_vec())
}

/// Returns the digest of the policy that these PCRs have their present values.
fn pcr_policy(link: &mut Link, pcrs: &[u8]) -> Result<Vec<u8>, TpmError> {
    let (selected, mut values) = (selection(pcrs)?, Vec::new());
    for pcr in (0..24).filter(|pcr| pcrs.contains(pcr)) {
        values.extend(read_pcr(link, pcr)?);
    }
    Ok(sha256(&[&[0; 32], &POLICY_PCR.1.to_be_bytes(), &selected, &sha256(&[&values])]))
}

pub(crate) fn has_same_pcrs(link: &mut Link, sealed: &Sealed) -> Result<bool, TpmError> {
    if sealed.pcrs.is_empty() {
        return read_pcr(link, 0).map(|_| true);
    }
    // The policy follows the type, the hash and the attributes.
    let mut public = Reader(sealed.public.get(8..).ok_or(TpmError::Damaged)?);
    Ok(public.sized()? == pcr_policy(link, &sealed.pcrs)?)
}

pub(crate) fn needs_persistent_key(
    link: &mut Link,
    owner_password: &[u8],
    sealed: &Sealed,
) -> Result<bool, TpmError> {
    let is_its_key = |key: StorageKey| key.entity.name == sealed.storage_key;
    if !persistent_key(link)?.is_some_and(is_its_key) {
        return Ok(false);
    }
    match storage_key(link, owner_password) {
        Err(TpmError::OwnerPassword) => Ok(true),
        derived => Ok(!is_its_key(derived?)),
    }
}

pub(crate) fn seal(
    link: &mut Link,
    owner_password: &[u8],
    secret: &[u8],
    pcrs: &[u8],
) -> Result<Sealed, TpmError> {
    // Without USER_WITH_AUTH, no password can stand in for the policy.
    let (attributes, policy) = match pcrs {
        [] => (STAYS_HERE | USER_WITH_AUTH, Vec::new()),
        _ => (STAYS_HERE | ADMIN_WITH_POLICY, pcr_policy(link, pcrs)?),
    };
    let template =
        [&KEYED_HASH[..], &SHA_256, &attributes.to_be_bytes(), &sized(&policy), &NULL, &EMPTY];
    let data = Bytes::new(sized(secret));
    let sensitive = Bytes::new(sized(&Bytes::new([&EMPTY[..], &data].concat())));
    // The derived key comes first, because other software can evict a persistent one.
    let key = match storage_key(link, owner_password) {
        Err(TpmError::OwnerPassword) if owner_password.is_empty() => {
            persistent_key(link)?.ok_or(TpmError::OwnerPassword)?
        }
        key => key?,
    };
    let call = Call {
        command: CREATE,
        entity: &key.entity,
        parameters: &[&sensitive, &sized(&template.concat()), &NO_CREATION_DATA],
        encrypted: Encrypted::Command,
        loads: false,
    };
    let (_, results) = Session::salted(link, &key, Proof::Password)?.call(link, call)?;
    let mut results = Reader(&results);
    let (private, public) = (results.sized()?.to_vec(), results.sized()?.to_vec());
    Ok(Sealed { storage_key: key.entity.name, public, private, pcrs: pcrs.to_vec() })
}

pub(crate) fn unseal(
    link: &mut Link,
    owner_password: &[u8],
    sealed: &Sealed,
) -> Result<Bytes, TpmError> {
    let key = match persistent_key(link)? {
        Some(key) if key.entity.name == sealed.storage_key => key,
        _ => storage_key(link, owner_password)?,
    };
    // This also keeps a device on the bus from offering a key of its own for the salt.
    if key.entity.name != sealed.storage_key {
        return Err(TpmError::OtherTpm);
    }
    let mut session = Session::salted(link, &key, Proof::Password)?;
    let load = Call {
        command: LOAD,
        entity: &key.entity,
        parameters: &[&sized(&sealed.private), &sized(&sealed.public)],
        encrypted: Encrypted::Neither,
        loads: true,
    };
    let handle = match session.call(link, load) {
        Err(error) if error.code().is_some_and(rc::is_about_input) => {
            return Err(TpmError::Damaged);
        }
        loaded => loaded?.0,
    };
    if !sealed.pcrs.is_empty() {
        session = Session::salted(link, &key, Proof::Policy)?;
        let body = [&session.handle.to_be_bytes()[..], &EMPTY, &selection(&sealed.pcrs)?];
        link.run(POLICY_PCR, false, &body)?;
    }
    let unseal = Call {
        command: UNSEAL,
        entity: &Entity { handle, name: name_of(&sealed.public) },
        parameters: &[],
        encrypted: Encrypted::Response,
        loads: false,
    };
    match session.call(link, unseal) {
        Err(error) if error.code() == Some(rc::POLICY_FAIL) => {
            Err(TpmError::PcrsChanged(sealed.pcrs.clone()))
        }
        unsealed => Ok(Reader(&unsealed?.1).sized()?.to_vec().into()),
    }
}
