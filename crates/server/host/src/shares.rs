//! The shares of a break-glass secret. They have the format of a root's shares. The secret is 32
//! random bytes in hex, and its id is the beginning of its SHA-256.

use std::path::PathBuf;

use keyward_env::{Env, RealEnv};
use keyward_hsm::{SHARE_CHARS, SHARES_MAX, Share, Shares, Sharing};
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;
use ring::digest::{Digest, SHA256, digest};
use zeroize::Zeroizing;

/// The length of a share of earlier releases, which follows `keyward-break-glass-v1-`.
const OLD_SHARE_CHARS: usize = 100;

pub(super) fn sha256(bytes: &[u8]) -> Digest {
    digest(&SHA256, bytes)
}

/// Returns 8 bytes and zeros, because old shares have no more.
fn id_from(bytes: &[u8]) -> [u8; 16] {
    std::array::from_fn(|index| if index < 8 { bytes[index] } else { 0 })
}

fn id_of(secret: &str) -> [u8; 16] {
    id_from(sha256(secret.as_bytes()).as_ref())
}

/// Returns the shares of a new secret.
pub(super) fn generate(count: u8, threshold: u8) -> Result<Shares, Failure> {
    let (entropy, mut secret) = (RealEnv.entropy(), Zeroizing::new([0; 32]));
    entropy.fill(&mut *secret);
    let id = id_of(&Zeroizing::new(hex::encode(secret.as_slice())));
    Sharing::new()
        .and_then(|sharing| sharing.split(id, &*secret, (threshold, count), &*entropy))
        .map_err(Failure::from_error)
}

/// Reads a share. An old one has, in hex: the id (8 bytes), the threshold, its number and value (33
/// bytes), and the first 8 bytes of the SHA-256 of all that.
fn parse(sharing: &Sharing, text: &[u8]) -> Option<Share> {
    if text.len() != OLD_SHARE_CHARS {
        return sharing.parse(text).ok();
    }
    let bytes = Zeroizing::new(hex::decode(text).ok()?);
    let (body, _) = bytes
        .split_at_checked(42)
        .filter(|(body, checksum)| sha256(body).as_ref()[..8] == **checksum)?;
    sharing.share(id_from(body), (body[8], SHARES_MAX), &body[9..]).ok()
}

/// Returns the secret from the shares in these files. There must be at least one file.
pub(super) fn combine(files: &[PathBuf]) -> Result<Zeroizing<String>, Failure> {
    let (sharing, mut shares) = (Sharing::new().map_err(Failure::from_error)?, Vec::<Share>::new());
    for file in files {
        keyward_terminal::pem::warn_if_exposed(file);
        let input = Input::file(file, Kind::TOKEN)?;
        let text =
            input.share(&[SHARE_CHARS, OLD_SHARE_CHARS], &|text| parse(&sharing, text).is_some());
        let share = text.and_then(|text| {
            parse(&sharing, &text).ok_or_else(|| input.error("it cannot be parsed"))
        });
        let share = share.map_err(|error| {
            let (file, why) = (file.display(), error.detail());
            Failure::new(format!("{file} is damaged, or is not a break-glass share: {why}"))
                .next("copy the file again, or use another share")
        })?;
        if shares
            .first()
            .is_some_and(|one| (one.id(), one.counts()) != (share.id(), share.counts()))
        {
            let (first, other) = (files[0].display(), file.display());
            return Err(Failure::new(format!("{first} and {other} belong to different seals"))
                .next("pass only shares of the latest seal"));
        }
        if shares.iter().all(|known| known.number() != share.number()) {
            shares.push(share);
        }
    }
    let (given, threshold) = (shares.len(), usize::from(shares[0].counts().0));
    if given < threshold {
        return Err(Failure::usage(format!("too few different shares: {given} of {threshold}"))
            .next(format!("pass {} more", threshold - given)));
    }
    Sharing::combine(&shares)
        .map(|bytes| Zeroizing::new(hex::encode(bytes.expose())))
        .filter(|secret| id_of(secret) == shares[0].id())
        .ok_or_else(|| {
            Failure::new(
                "the shares do not give the sealed secret: one of them was altered, or they belong \
                 to a root",
            )
            .next("try another combination of shares")
        })
}
