//! Reads the files that `[bootstrap]` names.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

use keyward_authority::{fingerprint, is_usable_key};
use keyward_connection::BootstrapSecret;
use keyward_founding::{Key, Terms};
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::config::BootstrapSection;
use crate::config::Config;

/// The length of the secret, in bytes. Whoever sees one message can guess offline.
const SECRET_BYTES: RangeInclusive<usize> = 32..=1024;
/// The minimum number of distinct bytes in the secret. Even the shortest random hexadecimal secret
/// almost never has fewer.
const SECRET_SYMBOLS_MIN: usize = 6;

/// Reads the secret. Returns `None` if there is no such file, or it is empty.
pub fn secret(file: Option<&Path>) -> Result<Option<BootstrapSecret>, Failure> {
    let input = match file.map(|file| Input::private_file(file, Kind::SECRET)) {
        None => return Ok(None),
        Some(Err(error)) if error.is_missing() => return Ok(None),
        Some(read) => read?,
    };
    let secret = input.secret();
    let secret = secret.trim_ascii();
    if secret.is_empty() {
        return Ok(None);
    }
    let symbols = BTreeSet::from_iter(secret).len();
    if !SECRET_BYTES.contains(&secret.len()) || symbols < SECRET_SYMBOLS_MIN {
        let (least, most) = SECRET_BYTES.into_inner();
        let why = format!("a bootstrap secret must be {least} to {most} random characters");
        return Err(Failure::from(input.error(why)).next("`keyward cluster prepare` creates one"));
    }
    Ok(Some(BootstrapSecret::new(secret)))
}

/// Reads the secret for a command that cannot do without it.
pub fn required_secret(file: &Path) -> Result<BootstrapSecret, Failure> {
    secret(Some(file))?
        .ok_or_else(|| Failure::new(format!("{} is missing or empty", file.display())))
}

/// Reads a public key, or takes it from a certificate.
pub fn public_key(file: &Path) -> Result<Key, Failure> {
    let input = Input::file(file, Kind::PEM)?;
    if input.private_key().is_ok() {
        return Err(Failure::from(input.error("it holds a private key, which no node should see"))
            .next("name the public key: `openssl pkey -pubout` prints it"));
    }
    let certified = input.certificate().ok().and_then(|der| {
        X509Certificate::from_der(&der).ok().map(|(_, parsed)| parsed.public_key().raw.to_vec())
    });
    let key = certified.map_or_else(|| input.public_key(), Ok)?;
    if !is_usable_key(&key) {
        return Err(input.error("the key must be ECDSA with P-256 or P-384, or Ed25519").into());
    }
    Ok(key)
}

/// The public keys that a founding registers.
pub struct FirstKeys {
    /// The key of the first operator.
    pub operator: Key,
    /// The key of the backup job.
    pub backup: Option<Key>,
    /// The public part of the recovery key.
    pub recovery: Option<Vec<u8>>,
}

impl FirstKeys {
    /// Returns the first of the files that does not exist.
    pub fn missing_file(section: &BootstrapSection) -> Option<&Path> {
        let files = [&section.operator_key, &section.backup_key, &section.recovery_key];
        files.into_iter().filter_map(Option::as_deref).find(|file| !file.exists())
    }

    /// Reads the keys. Returns `None` if the node has no peers to found a Region with.
    pub fn read(section: &BootstrapSection) -> Result<Option<Self>, Failure> {
        let Some(file) = section.operator_key.as_ref().filter(|_| !section.peers.is_empty()) else {
            return Ok(None);
        };
        let operator = public_key(file)?;
        let backup = section.backup_key.as_deref().map(public_key).transpose()?;
        if backup.as_ref() == Some(&operator) {
            return Err(Failure::new("bootstrap.backup_key is the key of bootstrap.operator_key")
                .next("give the backup job a key of its own: it must not be an operator"));
        }
        let recovery = section.recovery_key.as_deref().map(crate::recovery_key::read_public);
        let recovery = recovery.transpose()?;
        if recovery.as_ref().is_some_and(|public| public.pin.is_some()) {
            return Err(Failure::new("bootstrap.recovery_key is pinned to another Region")
                .next("create a new one: `keyward recovery-key create`, without KEYWARD_CA"));
        }
        Ok(Some(Self { operator, backup, recovery: recovery.map(|public| public.key) }))
    }

    /// Returns what all peers must agree on.
    pub fn terms(&self, config: &Config, section: &BootstrapSection) -> Terms {
        let digest = |key: &Vec<u8>| format!("the key {}", hex::encode(&fingerprint(key)[..16]));
        // A new setting does not compile until it is compared, or named here as a node's own or as a key.
        let BootstrapSection {
            peers,
            account,
            keys_may_be_lost,
            backup_rule: _,
            await_operator: _,
            secret_file: _,
            invitation_file: _,
            operator_key: _,
            backup_key: _,
            recovery_key: _,
        } = section;
        let settings = [
            ("node.region", Some(config.node.region.to_string())),
            ("timers", Some(format!("{:?}", config.timers).to_lowercase())),
            ("bootstrap.account", Some(account.clone())),
            ("bootstrap.backup_rule", section.has_backup_rule().then(|| "true".to_owned())),
            ("bootstrap.keys_may_be_lost", keys_may_be_lost.then(|| "true".to_owned())),
            ("bootstrap.operator_key", Some(digest(&self.operator))),
            ("bootstrap.backup_key", self.backup.as_ref().map(digest)),
            ("bootstrap.recovery_key", self.recovery.as_ref().map(digest)),
        ];
        let given = settings.into_iter().filter_map(|(name, value)| Some((name.into(), value?)));
        Terms { peers: peers.iter().cloned().collect(), settings: given.collect() }
    }
}
