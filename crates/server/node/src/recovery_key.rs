//! The files of a recovery key. Each has a few lines of explanation, and one value with a checksum.
//!
//! | file | value |
//! |---|---|
//! | the key | the private part, 32 bytes |
//! | a share | the text of a share of the private part, without hyphens; its id begins the fingerprint |
//! | the public part | an uncompressed P-256 point |
//!
//! The pin follows each value, unless the key is not pinned yet: the SHA-256 of the certificate of
//! the Region's authority.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{RecoverySecret, SHARE_CHARS, Sharing, check_recovery_key};
use keyward_input::{Input, Kind, TokenFormat};
use keyward_terminal::output::errln;
use keyward_terminal::{AtomicFile, Failure, NewFile};
use zeroize::Zeroizing;

use crate::setup::file_rollback::FileRollback;

/// The SHA-256 of an authority's certificate.
pub type Pin = [u8; 32];

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartKind {
    Key,
    Share,
    Public,
}

impl PartKind {
    const ALL: [Self; 3] = [Self::Key, Self::Share, Self::Public];

    fn format(self) -> TokenFormat {
        let (name, prefix) = match self {
            Self::Key => ("recovery key", "keyward-recovery-key-1."),
            Self::Share => ("share of a recovery key", "keyward-recovery-share-1."),
            Self::Public => ("public part of a recovery key", "keyward-recovery-public-1."),
        };
        TokenFormat { name, prefix }
    }

    fn value_bytes(self) -> usize {
        match self {
            Self::Key => RecoverySecret::BYTES,
            Self::Share => SHARE_CHARS,
            Self::Public => RecoverySecret::PUBLIC_BYTES,
        }
    }
}

/// The content of one file.
struct Part {
    kind: PartKind,
    value: Zeroizing<Vec<u8>>,
    pin: Option<Pin>,
}

/// The public part of a recovery key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicPart {
    /// An uncompressed P-256 point.
    pub key: Vec<u8>,
    /// The authority that the private part pins.
    pub pin: Option<Pin>,
}

/// A whole recovery key.
pub struct PrivatePart {
    /// The private part itself.
    pub secret: RecoverySecret,
    /// The public part, with the pin that all files agree on.
    pub public: PublicPart,
}

/// The files of a new recovery key.
pub struct Created {
    /// The public part.
    pub public: PublicPart,
    /// The file with the key, or those with its shares.
    pub secrets: Vec<PathBuf>,
    /// The file with the public part.
    pub public_file: PathBuf,
}

impl PublicPart {
    /// Returns the SHA-256 of the key, hexadecimal.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(fingerprint(&self.key))
    }
}

/// Returns the id of the shares of the key with this public part.
fn share_id(public_key: &[u8]) -> [u8; 16] {
    fingerprint(public_key).first_chunk().copied().unwrap_or_default()
}

fn sharing() -> Result<Sharing, Failure> {
    Sharing::new().map_err(Failure::from_error)
}

impl Part {
    fn parse(input: &Input) -> Result<Self, Failure> {
        let mut damaged = None;
        for kind in PartKind::ALL {
            let format = kind.format();
            match format.decode(input) {
                Ok(message) => {
                    return Self::of_message(kind, &message).ok_or_else(|| {
                        input.error(format!("this is not a valid {}", format.name)).into()
                    });
                }
                Err(error) if input.text().is_ok_and(|text| text.contains(format.prefix)) => {
                    damaged = Some(error);
                }
                Err(_) => {}
            }
        }
        Err(match damaged {
            Some(error) => Failure::from(error).next("correct it, or use another copy"),
            None => Failure::from(input.error("this is no file of a recovery key"))
                .next("pass a file that `keyward recovery-key create` or `cluster init` wrote"),
        })
    }

    fn of_message(kind: PartKind, message: &[u8]) -> Option<Self> {
        let (value, pin) = message.split_at_checked(kind.value_bytes())?;
        let pin = if pin.is_empty() { None } else { Some(pin.try_into().ok()?) };
        let is_valid = kind != PartKind::Public || check_recovery_key(value).is_ok();
        is_valid.then(|| Self { kind, value: value.to_vec().into(), pin })
    }

    /// Reads a file of any kind. `-` is standard input.
    fn read(file: &Path) -> Result<Self, Failure> {
        if file == Path::new("-") {
            return Self::parse(&Input::argument(file, Kind::TOKEN)?);
        }
        let part = Self::parse(&Input::file(file, Kind::TOKEN)?)?;
        if part.kind != PartKind::Public
            && let Some(exposure) = keyward_input::exposure(file)
        {
            // Not an error: in a disaster, the key may be on a medium that has no file modes.
            errln!("warning: {exposure}");
        }
        Ok(part)
    }

    /// Returns what identifies the recovery key, in every kind of file.
    fn id(&self) -> Result<[u8; 16], Failure> {
        Ok(match self.kind {
            PartKind::Key => share_id(&secret_of(&self.value)?.public_key()),
            PartKind::Share => sharing()?.parse(&self.value).map_err(Failure::from_error)?.id(),
            PartKind::Public => share_id(&self.value),
        })
    }

    fn text(&self, fingerprint: &str) -> Result<Zeroizing<String>, Failure> {
        let what = match self.kind {
            PartKind::Key => {
                "A Keyward recovery key. SECRET: it opens the snapshots of its Region. Keep it offline."
                    .to_owned()
            }
            PartKind::Share => {
                let share = sharing()?.parse(&self.value).map_err(Failure::from_error)?;
                let ((needed, count), number) = (share.counts(), share.number());
                format!(
                    "Share {number} of {count} of a Keyward recovery key. SECRET: {needed} shares \
                     open the snapshots of its Region. Keep it offline."
                )
            }
            PartKind::Public => "The public part of a Keyward recovery key. Not secret.".to_owned(),
        };
        let pin = self.pin.map_or("none yet (`keyward recovery-key pin`)".to_owned(), hex::encode);
        let message =
            Zeroizing::new([&self.value[..], self.pin.as_ref().map_or(&[], |pin| pin)].concat());
        let comments =
            format!("# {what}\n# Fingerprint: {fingerprint}\n# Pinned authority: {pin}\n");
        Ok([&comments, self.kind.format().encode(&message).as_str(), "\n"].concat().into())
    }
}

fn secret_of(bytes: &[u8]) -> Result<RecoverySecret, Failure> {
    RecoverySecret::from_bytes(bytes).ok_or_else(|| Failure::new("the recovery key is damaged"))
}

fn with_suffix(file: &Path, suffix: impl std::fmt::Display) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// Writes a new file, and syncs it and its directory.
fn write_new(
    path: &Path,
    text: &str,
    mode: u32,
    rollback: &mut FileRollback,
) -> Result<(), Failure> {
    NewFile::open(path, mode)?.write(text.as_bytes())?;
    rollback.created(path);
    let directory = path.parent().filter(|directory| *directory != Path::new(""));
    let synced = File::open(directory.unwrap_or(Path::new("."))).and_then(|it| it.sync_all());
    synced.map_err(|e| Failure::new(format!("cannot sync {}: {e}", path.display())))
}

/// Creates a recovery key in `file`, or in the shares `file.1`, `file.2` and so on. `shares` says how
/// many are needed, and how many there are. The key pins `authority` (DER).
///
/// The public part goes to `file.pub`, but only after the private part is on the disk and was read
/// back. So nobody can set a key that does not exist. A failure leaves no files.
pub fn create(
    file: &Path,
    shares: Option<(u8, u8)>,
    authority: Option<&[u8]>,
) -> Result<Created, Failure> {
    if file == Path::new("-") {
        return Err(Failure::usage("a recovery key is not printed").next("name a new file"));
    }
    let secret = RecoverySecret::generate(&*RealEnv.entropy());
    let public = PublicPart { key: secret.public_key(), pin: authority.map(fingerprint) };
    let part = |kind, value: Vec<u8>| Part { kind, value: value.into(), pin: public.pin };
    let parts: Vec<(PathBuf, Part)> = match shares {
        None => vec![(file.to_owned(), part(PartKind::Key, secret.expose().to_vec()))],
        Some(counts) => sharing()?
            .split(share_id(&public.key), secret.expose(), counts, &*RealEnv.entropy())
            .map_err(|error| Failure::usage(error.to_string()))?
            .map(|share| {
                let mut text = share.expose().expose().to_vec();
                text.retain(|byte| *byte != b'-');
                (with_suffix(file, share.index()), part(PartKind::Share, text))
            })
            .collect(),
    };
    let (mut rollback, name) = (FileRollback::default(), public.fingerprint());
    for (path, part) in &parts {
        write_new(path, &part.text(&name)?, 0o600, &mut rollback)?;
    }
    let secrets: Vec<PathBuf> = parts.into_iter().map(|(path, _)| path).collect();
    if !matches!(&read_private(&secrets)?[..], [read] if read.public == public) {
        return Err(Failure::new(format!("{} reads back differently", file.display()))
            .next("choose a file on another disk"));
    }
    let public_file = with_suffix(file, "pub");
    let text = part(PartKind::Public, public.key.clone()).text(&name)?;
    write_new(&public_file, &text, 0o644, &mut rollback)?;
    rollback.commit();
    Ok(Created { public, secrets, public_file })
}

/// Reads the public part of a recovery key.
pub fn read_public(file: &Path) -> Result<PublicPart, Failure> {
    let part = Part::parse(&Input::argument(file, Kind::TOKEN)?)?;
    if part.kind != PartKind::Public {
        return Err(Failure::new(format!("{} is secret, and belongs offline", file.display()))
            .next("pass the public part: the file that ends in .pub"));
    }
    Ok(PublicPart { key: part.value.to_vec(), pin: part.pin })
}

/// Reads recovery keys, each from its file or from enough of its shares.
pub fn read_private(files: &[PathBuf]) -> Result<Vec<PrivatePart>, Failure> {
    let mut keys: Vec<([u8; 16], Vec<_>)> = Vec::new();
    for file in files {
        let part = Part::read(file)?;
        let id = part.id().map_err(|failure| failure.about(file.display()))?;
        match keys.iter_mut().find(|(known, _)| *known == id) {
            Some((_, parts)) => parts.push((file, part)),
            None => keys.push((id, vec![(file, part)])),
        }
    }
    let combined = keys.iter().map(|(id, parts)| combine(id, parts)).collect::<Result<_, _>>();
    combined.map_err(|failure| match &keys[..] {
        [(_, one), (_, other), ..] => {
            let (one, other) = (one[0].0.display(), other[0].0.display());
            let why = failure.message();
            Failure::new(format!("{one} and {other} belong to different recovery keys, and {why}"))
                .next("`keyward snapshot show` shows the fingerprint of the right one")
        }
        _ => failure,
    })
}

/// Returns the key of these files. It is pinned only if every file has the pin, so that the keeper of
/// one share cannot choose the authority.
fn combine(id: &[u8; 16], parts: &[(&PathBuf, Part)]) -> Result<PrivatePart, Failure> {
    let sharing = sharing()?;
    let (mut secret, mut shares, mut pins) = (None, Vec::new(), Vec::new());
    for (file, part) in parts {
        let about = |failure: Failure| failure.about(file.display());
        match part.kind {
            PartKind::Key => secret = Some(secret_of(&part.value)?),
            PartKind::Share => {
                shares.push(sharing.parse(&part.value).map_err(Failure::from_error)?)
            }
            PartKind::Public => {
                return Err(about(Failure::new("the public part of a recovery key opens nothing"))
                    .next("pass the recovery key itself, or its shares"));
            }
        }
        pins.push(part.pin);
    }
    shares.sort_by_key(keyward_hsm::Share::number);
    shares.dedup_by_key(|share| share.number());
    let needed = shares.first().map_or(1, |share| usize::from(share.counts().0));
    let secret = match secret {
        Some(secret) => secret,
        None if shares.len() < needed => {
            return Err(Failure::new(format!(
                "the recovery key needs {needed} different shares, and has {}",
                shares.len()
            ))
            .next("pass --recovery-key FILE for each share"));
        }
        None => secret_of(Sharing::combine(&shares).as_ref().map_or(&[], |it| it.expose()))?,
    };
    let key = secret.public_key();
    if *id != share_id(&key) {
        return Err(Failure::new(
            "the shares do not give their recovery key: one of them is wrong",
        )
        .next("try other shares"));
    }
    let pin = pins.iter().flatten().next().copied();
    if pins.iter().flatten().any(|other| Some(*other) != pin) {
        return Err(Failure::new("the shares pin different authorities")
            .next("omit the share whose pin differs: each file shows its pin"));
    }
    let pin = pin.filter(|_| pins.iter().all(Option::is_some));
    Ok(PrivatePart { secret, public: PublicPart { key, pin } })
}

/// Pins an authority in files of any kind. If `expected` is given, they must belong to the key with
/// this fingerprint. Only `force` replaces another pin. No file changes unless all pass these checks.
pub fn write_pin(
    files: &[PathBuf],
    pin: Pin,
    expected: Option<&str>,
    force: bool,
) -> Result<(), Failure> {
    let mut changes = Vec::new();
    for file in files {
        let part = Part::parse(&Input::file(file, Kind::TOKEN)?)?;
        let id = hex::encode(part.id()?);
        if let Some(expected) = expected.filter(|expected| !expected.starts_with(&id)) {
            let file = file.display();
            return Err(Failure::new(format!(
                "{file} is not the Region's recovery key, {expected}"
            ))
            .next("pass that key, or set this one first: keyward recovery-key set FILE.pub"));
        }
        match part.pin {
            Some(known) if known == pin => continue,
            Some(_) if !force => {
                return Err(Failure::new(format!("{} pins another authority", file.display())).next(
                    "keep it for the snapshots of that authority, and create another recovery key. \
                     Or pin a copy of it: keyward recovery-key pin --force COPY",
                ));
            }
            _ => {}
        }
        let mode = if part.kind == PartKind::Public { 0o644 } else { 0o600 };
        let name = expected.map_or(format!("{id}..."), str::to_owned);
        changes.push((file, mode, Part { pin: Some(pin), ..part }.text(&name)?));
    }
    for (file, mode, text) in changes {
        // Resolve symbolic links, so that the target is replaced and the link is kept.
        let replaced = fs::canonicalize(file)
            .and_then(|path| AtomicFile::with_mode(&path, mode)?.write(text.as_bytes()));
        replaced.map_err(|e| {
            Failure::new(format!("cannot write {}: {e}", file.display()))
                .next("pin a copy in a writable directory, and keep that copy")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_recovery_key_files() {
        let message = [7; RecoverySecret::BYTES + 32];
        let samples = PartKind::ALL.map(|kind| kind.format().encode(&message).as_bytes().to_vec());
        crate::fuzz::fuzz(&samples, |bytes| {
            if let Ok(input) = Input::memory("f", bytes, Kind::TOKEN) {
                let _ = Part::parse(&input);
            }
        });
    }
}
