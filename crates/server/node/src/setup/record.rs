//! What a node's disk knows about its way into the Region. Each step is written here before anybody
//! depends on it, so that the node continues after a crash.
//!
//! The record is in the data directory. So a node that loses its data also loses its key.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use keyward_authority::{requested_key, signing_request, signing_request_for};
use keyward_founding::{Disk, Key, Standing};
use keyward_hsm::Hsm;
use keyward_input::{Input, Kind};
use keyward_model::NodeId;
use keyward_state::{NodeKey, RegionVersion, codec};
use keyward_terminal::{Failure, pem};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use super::entry::Entry;
use super::file_rollback::FileRollback;
use crate::config::Config;
use crate::files::write_durably;
use crate::node_key::SealedKey;

const FILE: &str = "bootstrap.json";

/// A private key: PKCS #8, DER. It is wiped when dropped.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct PrivateKey(pub Vec<u8>);

impl Drop for PrivateKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

/// The record of one node.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    #[serde(skip)]
    path: PathBuf,
    /// The node's progress through the bootstrap.
    pub standing: Standing,
    /// The node's key, sealed for its root. `None` once the node has entered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed_key: Option<SealedKey>,
    /// The node's key in clear, instead. Only a node of a Region below version 19 has it.
    key: PrivateKey,
    /// The node's key, after [`Self::open_key`].
    #[serde(skip)]
    open_key: PrivateKey,
    /// SHA-256 of the certificate of the invitation that the node has used.
    pub invitation: Option<[u8; 32]>,
    /// What the node needs to enter. `None` before it has a certificate, and once it has entered.
    pub entry: Option<Entry>,
    /// The members' keys from the invitation. They are kept after `entry` is cleared, because a
    /// retired node could falsely report that this node has entered.
    #[serde(default)]
    member_keys: Vec<u8>,
}

/// Returns whether a node has ever started with this data directory.
pub fn has_stores(config: &Config) -> bool {
    ["log", "state"].iter().any(|store| config.node.data.join(store).exists())
}

fn damaged(path: &Path) -> Failure {
    Failure::new(format!("{} is damaged", path.display()))
        .next("if this node is a voter, delete the file. Otherwise move the data directory aside")
}

impl Record {
    /// Returns where a node's record is kept.
    pub fn path(config: &Config) -> PathBuf {
        config.node.data.join(FILE)
    }

    /// Returns a record without a key. It is not written yet.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self {
            path: Self::path(config),
            standing: Standing::Empty,
            sealed_key: None,
            key: PrivateKey::default(),
            open_key: PrivateKey::default(),
            invitation: None,
            entry: None,
            member_keys: Vec::new(),
        }
    }

    /// Returns whether no founder depends on the node's key.
    pub(super) fn is_unknown(&self) -> bool {
        matches!(self.standing, Standing::Empty | Standing::Late { promised: false })
    }

    /// Returns whether the node has stored a key, as it does before it uses an invitation.
    pub(super) fn has_key(&self) -> bool {
        self.sealed_key.is_some()
    }

    /// Opens the node's key with the root of `hsm`. Creates a key if there is none, or if the root has
    /// changed before a founder can know the key.
    pub(super) async fn open_key(&mut self, hsm: &Hsm) -> Result<(), Failure> {
        let root = hsm.root_id();
        let is_unknown = self.is_unknown();
        let key = match &self.sealed_key {
            _ if !self.key.0.is_empty() => Zeroizing::new(self.key.0.clone()),
            Some(sealed) if sealed.is_for(&root) || !is_unknown => {
                let next = format!("put that root back, or remove {}", self.path.display());
                sealed.open(hsm).await.map_err(|failure| failure.next(next))?
            }
            _ => {
                let (key, _) = signing_request().map_err(Failure::from_error)?;
                self.sealed_key = Some(SealedKey::new(hsm, &[root], &key).await?);
                key
            }
        };
        self.open_key = PrivateKey(key.to_vec());
        Ok(())
    }

    /// Stores the open key as the inviting Region needs it. Until an upgrade is finalized, each node
    /// must be able to go back to a binary that reads no sealed key.
    pub fn adapt_key(&mut self, region_version: u32) {
        if region_version < u32::from(RegionVersion::SEALED_NODE_KEYS.number()) {
            (self.key, self.sealed_key) = (self.open_key.clone(), None);
        }
    }

    /// Forgets the node's key, which `tls.private_key` has by now.
    pub fn forget_key(&mut self) {
        (self.key, self.open_key, self.sealed_key) = Default::default();
    }

    /// Reads a node's record, if it has one.
    pub fn load(config: &Config) -> Result<Option<Self>, Failure> {
        let path = Self::path(config);
        let bytes = match fs::read(&path) {
            Ok(bytes) => Zeroizing::new(bytes),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(e) => return Err(Failure::new(format!("cannot read {}: {e}", path.display()))),
        };
        // The parser's message could quote the key.
        let record: Self = serde_json::from_slice(&bytes).map_err(|_| damaged(&path))?;
        Ok(Some(Self { path, ..record }))
    }

    /// Returns the keys of the members, if the node's invitation has named them.
    pub fn member_keys(&self) -> Result<Option<BTreeMap<NodeId, NodeKey>>, Failure> {
        let keys = self.entry.as_ref().map_or(&self.member_keys, |entry| &entry.member_keys);
        (!keys.is_empty()).then(|| codec::decode(keys)).transpose().map_err(|_| damaged(&self.path))
    }

    /// Returns whether the node belongs to a Region.
    pub fn is_member(&self) -> bool {
        matches!(self.standing, Standing::Member(_))
    }

    /// Returns whether the node has neither founded nor joined. Such a record means nothing beside
    /// stores.
    pub fn has_only_waited(&self) -> bool {
        matches!(self.standing, Standing::Empty | Standing::Promised(_) | Standing::Late { .. })
    }

    /// Returns a signing request for the node's key.
    pub fn signing_request(&self) -> Result<Vec<u8>, Failure> {
        signing_request_for(&self.open_key.0).map_err(Failure::from_error)
    }

    /// Returns the public part of the node's key.
    pub fn public_key(&self) -> Result<Key, Failure> {
        requested_key(&self.signing_request()?).map_err(Failure::from_error)
    }

    /// Replaces the record on the disk.
    pub fn write(&self) -> Result<(), Failure> {
        let mut text = Zeroizing::new(Vec::with_capacity(64 * 1024));
        serde_json::to_writer(&mut *text, self).map_err(Failure::from_error)?;
        write_durably(&self.path, &text, 0o600)
    }

    /// Records that the node has entered, and forgets the private keys.
    pub fn finish(&mut self) -> Result<(), Failure> {
        self.forget_key();
        if let Some(entry) = self.entry.take() {
            self.member_keys = entry.member_keys;
        }
        self.write()
    }

    /// Returns whether `tls.private_key` is this record's key, and not that of a lost node.
    fn owns_tls_files(&self, config: &Config) -> bool {
        let file = Input::file(&config.tls.private_key, Kind::PEM);
        file.is_ok_and(|file| self.key_file().is_ok_and(|own| file.bytes() == own.as_bytes()))
    }

    /// Returns the content of `tls.private_key`.
    fn key_file(&self) -> Result<Zeroizing<String>, Failure> {
        match &self.sealed_key {
            Some(sealed) => sealed.to_text().map(Zeroizing::new),
            None => Ok(pem::encode("PRIVATE KEY", &self.key.0)),
        }
    }

    /// Writes the node's key, its certificate and the CA file. Returns where the files of a lost
    /// node were moved.
    pub fn install(
        &self,
        config: &Config,
        (authority, certificate): (&[u8], &[u8]),
    ) -> Result<Vec<PathBuf>, Failure> {
        let (tls, mut aside) = (&config.tls, Vec::new());
        // The Region may have replaced its authority since a lost node joined.
        let knows_authority = pem::authorities(&tls.authority)
            .is_ok_and(|all| all.iter().any(|one| one == authority));
        let mut files = vec![
            (&tls.private_key, self.key_file()?, 0o600),
            (&tls.certificate, pem::encode("CERTIFICATE", certificate), 0o644),
        ];
        if !knows_authority {
            files.push((&tls.authority, pem::encode("CERTIFICATE", authority), 0o644));
        }
        if !self.owns_tls_files(config) {
            let mut rollback = FileRollback::default();
            for (path, ..) in &files {
                aside.extend(rollback.move_aside(path)?);
            }
            rollback.commit();
        }
        for (path, text, mode) in files {
            write_durably(path, text.as_bytes(), mode)?;
        }
        Ok(aside)
    }
}

impl Disk for Record {
    fn save(&mut self, standing: &Standing) -> Result<(), String> {
        self.standing = standing.clone();
        self.write().map_err(|failure| failure.to_string())
    }
}
