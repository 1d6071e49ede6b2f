//! The shares of roots and of break-glass: Shamir's secret sharing (A. Shamir, "How to Share a
//! Secret", 1979), byte by byte over GF(256), with the `vsss-rs` crate.
//!
//! A share is 60 bytes, written as 96 characters of Crockford's base32 in 24 groups of four. The
//! case of letters, blanks and hyphens do not matter, and `I`, `L` and `O` are read as 1, 1 and 0.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 16 | the id of the secret; for a root, the digits of its id |
//! | 17 | 1 | how many shares give the secret |
//! | 18 | 1 | how many shares there are |
//! | 19 | 1 | number of this share, from 1 |
//! | 20 | 32 | value of this share |
//! | 52 | 8 | checksum: the beginning of SHA-256 over a label and all of the above |

use std::sync::Arc;

use keyward_env::Entropy;
use keyward_input::{Input, InputError};
use vsss_rs::Gf256;
use zeroize::{Zeroize, Zeroizing};

use super::core::root_arena;
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::provider::{AES_256_KEY_BYTES, CryptoProvider, RingProvider, scrub_after, scrub_stack};
use crate::reseal::Rng;
use crate::secret_vec::SecretVec;

/// Maximum number of shares of a secret.
pub const SHARES_MAX: u8 = 16;
const NEEDED_MIN: u8 = 2;

const VERSION: u8 = 1;
const COUNTS_AT: usize = 17;
pub(super) const VALUE_AT: usize = 20;
pub(super) const CHECKSUM_AT: usize = VALUE_AT + AES_256_KEY_BYTES;
const SHARE_BYTES: usize = 60;
/// Number of characters in a share's text, without separators.
pub const SHARE_CHARS: usize = SHARE_BYTES * 8 / 5;
const GROUP_CHARS: usize = 4;
pub(super) const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

const CHECKSUM_LABEL: &[u8] = b"keyward share checksum v1";

pub(super) fn check_counts(needed: u8, shares: u8) -> Result<(), RootError> {
    if NEEDED_MIN <= needed && needed <= shares && shares <= SHARES_MAX {
        Ok(())
    } else {
        Err(RootError::ShareCounts { needed, shares })
    }
}

/// Splits secrets of 32 bytes into shares, and reads shares. It keeps them in locked memory.
pub struct Sharing(pub(super) Arc<Arena>);

impl Sharing {
    /// Reserves memory for shares. It is locked if the system allows that.
    ///
    /// # Errors
    /// The memory cannot be reserved.
    pub fn new() -> Result<Self, RootError> {
        root_arena(true).map(Self)
    }

    /// Splits the secret with this `id` into `count` shares, of which `needed` give it again.
    ///
    /// # Errors
    /// [`RootError::ShareCounts`] unless 2 <= `needed` <= `count` <= [`SHARES_MAX`].
    pub fn split(
        &self,
        id: [u8; 16],
        secret: &[u8],
        (needed, count): (u8, u8),
        entropy: &dyn Entropy,
    ) -> Result<Shares, RootError> {
        check_counts(needed, count)?;
        let parts =
            scrub_after(|| Gf256::split_bytes(needed.into(), count.into(), secret, Rng(entropy)));
        let parts = Zeroizing::new(parts.map_err(|_| RootError::Crypto("secret sharing"))?);
        let shares = parts.iter().map(|part| Ok(self.share(id, (needed, count), part)?.0));
        let shares: Vec<Secret> = shares.collect::<Result<_, RootError>>()?;
        match shares.iter().map(index_of).eq(1..=count) {
            true => Ok(Shares(shares)),
            false => Err(RootError::Crypto("secret sharing")),
        }
    }

    /// Builds a share. `part` is its number, followed by its value.
    ///
    /// # Errors
    /// [`RootError::ShareDamaged`] if the number, the counts or the length are impossible.
    pub fn share(
        &self,
        id: [u8; 16],
        (needed, count): (u8, u8),
        part: &[u8],
    ) -> Result<Share, RootError> {
        if part.len() != 1 + AES_256_KEY_BYTES {
            return Err(RootError::ShareDamaged);
        }
        let mut share = self.0.zeroed(SHARE_BYTES)?;
        let bytes = share.expose_mut();
        bytes[0] = VERSION;
        bytes[1..COUNTS_AT].copy_from_slice(&id);
        bytes[COUNTS_AT..VALUE_AT - 1].copy_from_slice(&[needed, count]);
        bytes[VALUE_AT - 1..CHECKSUM_AT].copy_from_slice(part);
        let sum = checksum(bytes);
        bytes[CHECKSUM_AT..].copy_from_slice(&sum);
        Share(share).checked()
    }

    /// Reads the text of a share.
    ///
    /// # Errors
    /// [`RootError::ShareFormat`] and [`RootError::ShareDamaged`].
    pub fn parse(&self, text: &[u8]) -> Result<Share, RootError> {
        Share(decode(text, &self.0)?).checked()
    }

    /// Returns the text of the only share in a file.
    ///
    /// # Errors
    /// The file has no share with a valid checksum, or several.
    pub fn find(&self, file: &Input) -> Result<SecretVec, InputError> {
        let text = file.share(&[SHARE_CHARS], &|text| self.parse(text).is_ok())?;
        Ok(SecretVec::new(text.to_vec()))
    }

    /// Combines shares with different numbers. Too few shares, or a forged one, give a wrong
    /// secret, so the caller must check the result.
    #[must_use]
    pub fn combine(shares: &[Share]) -> Option<SecretVec> {
        let part = |share: &Share| share.0.expose()[VALUE_AT - 1..CHECKSUM_AT].to_vec();
        let parts = Zeroizing::new(shares.iter().map(part).collect::<Vec<_>>());
        let combined = scrub_after(|| Gf256::combine_bytes(&*parts).map(SecretVec::new));
        combined.ok()
    }
}

/// One share, with a valid checksum.
pub struct Share(Secret);

impl Share {
    fn checked(self) -> Result<Self, RootError> {
        let (bytes, (needed, count)) = (self.0.expose(), self.counts());
        let is_valid = bytes[0] == VERSION
            && RingProvider.equal(&checksum(bytes), &bytes[CHECKSUM_AT..])
            && check_counts(needed, count).is_ok()
            && (1..=count).contains(&self.number());
        if is_valid { Ok(self) } else { Err(RootError::ShareDamaged) }
    }

    /// Returns the id of the secret.
    #[must_use]
    pub fn id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id.copy_from_slice(&self.0.expose()[1..COUNTS_AT]);
        id
    }

    /// Returns how many shares give the secret, and how many there are.
    #[must_use]
    pub fn counts(&self) -> (u8, u8) {
        (self.0.expose()[COUNTS_AT], self.0.expose()[COUNTS_AT + 1])
    }

    /// Returns the number of the share, which starts at 1.
    #[must_use]
    pub fn number(&self) -> u8 {
        index_of(&self.0)
    }
}

fn index_of(share: &Secret) -> u8 {
    share.expose()[VALUE_AT - 1]
}

pub(super) fn checksum(share: &[u8]) -> [u8; SHARE_BYTES - CHECKSUM_AT] {
    let digest = RingProvider.sha256(&[CHECKSUM_LABEL, &share[..CHECKSUM_AT]]);
    scrub_stack();
    let mut sum = [0; SHARE_BYTES - CHECKSUM_AT];
    sum.copy_from_slice(&digest[..SHARE_BYTES - CHECKSUM_AT]);
    sum
}

/// The shares of a new secret. Each stays in locked memory until it is taken. Shares that nobody
/// takes are wiped on drop.
pub struct Shares(Vec<Secret>);

impl Shares {
    /// Takes the share with this number. Numbers start at 1. Returns `None` if the share was
    /// already taken.
    pub fn take_share(&mut self, number: u8) -> Option<ShareText> {
        let position = self.0.iter().position(|share| index_of(share) == number)?;
        Some(encode(&self.0.remove(position)))
    }

    /// Returns whether the share with this number was not taken yet.
    #[must_use]
    pub fn contains(&self, number: u8) -> bool {
        self.0.iter().any(|share| index_of(share) == number)
    }
}

impl Iterator for Shares {
    type Item = ShareText;

    fn next(&mut self) -> Option<ShareText> {
        let number = index_of(self.0.first()?);
        self.take_share(number)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.0.len(), Some(self.0.len()))
    }
}

/// The text of one share, which is wiped on drop. It cannot be printed by accident, cloned or
/// serialized.
pub struct ShareText {
    index: u8,
    text: SecretVec,
}

impl ShareText {
    /// Returns the number of the share, which starts at 1 and is not secret.
    #[must_use]
    pub fn index(&self) -> u8 {
        self.index
    }

    /// Returns the text: 24 groups of four characters, separated by hyphens. The caller must wipe
    /// any copy of it.
    #[must_use]
    pub fn expose(&self) -> &SecretVec {
        &self.text
    }
}

/// Encodes a share in Crockford's base32. The alphabet is not used as a lookup table, so that the
/// access pattern does not leak the share through the CPU cache.
pub(super) fn encode(share: &Secret) -> ShareText {
    let mut text = Vec::with_capacity(SHARE_CHARS + SHARE_CHARS / GROUP_CHARS);
    // Five bytes are eight characters of five bits each.
    for (chunk, [a, b, c, d, e]) in share.expose().as_chunks::<5>().0.iter().enumerate() {
        let mut bits = u64::from_be_bytes([0, 0, 0, *a, *b, *c, *d, *e]);
        for index in 0..8 {
            if (chunk * 8 + index) % GROUP_CHARS == 0 && !text.is_empty() {
                text.push(b'-');
            }
            text.push(character(((bits >> (35 - 5 * index)) & 31) as u8));
        }
        bits.zeroize();
    }
    ShareText { index: index_of(share), text: SecretVec::new(text) }
}

fn character(value: u8) -> u8 {
    let mut found = 0;
    for (number, symbol) in (0u8..).zip(ALPHABET) {
        found |=
            symbol & (subtle::ConstantTimeEq::ct_eq(&number, &value).unwrap_u8().wrapping_neg());
    }
    found
}

pub(super) fn decode(text: &[u8], arena: &Arc<Arena>) -> Result<Secret, RootError> {
    let mut share = arena.zeroed(SHARE_BYTES)?;
    let (mut bits, mut pending_bits, mut bytes_written) = (0u32, 0, 0);
    for byte in text.iter().filter(|byte| !matches!(byte, b'-' | b' ' | b'\t' | b'\r' | b'\n')) {
        let value = value_of(*byte).ok_or(RootError::ShareFormat)?;
        bits = (bits << 5 | u32::from(value)) & 0xfff;
        pending_bits += 5;
        if pending_bits >= 8 {
            pending_bits -= 8;
            let target = share.expose_mut().get_mut(bytes_written).ok_or(RootError::ShareFormat)?;
            *target = (bits >> pending_bits) as u8;
            bytes_written += 1;
        }
    }
    bits.zeroize();
    if bytes_written == SHARE_BYTES && pending_bits == 0 {
        Ok(share)
    } else {
        Err(RootError::ShareFormat)
    }
}

fn value_of(byte: u8) -> Option<u8> {
    let symbol = match byte.to_ascii_uppercase() {
        b'I' | b'L' => b'1',
        b'O' => b'0',
        symbol => symbol,
    };
    let (mut found, mut known) = (0, 0);
    for (number, candidate) in (0u8..).zip(ALPHABET) {
        let same = subtle::ConstantTimeEq::ct_eq(candidate, &symbol).unwrap_u8();
        found |= number & same.wrapping_neg();
        known |= same;
    }
    (known == 1).then_some(found)
}
