//! The files of a node's TLS key, which is sealed for the node's roots
//! (`docs/decisions/0042-sealed-node-keys.md`).
//!
//! `tls.private_key` has the first key. Each change goes into the data directory, because the
//! directory of the configuration may be read-only, and then into the configured files if possible.

use std::io::ErrorKind;
use std::path::Path;

use keyward_authority::Authority;
use keyward_connection::{PrivateKeyPem, Terminator, TlsFiles, is_renewal, node_of, validity_of};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{Hsm, NodeKeyCopy, RootId};
use keyward_input::{Input, Kind, TokenFormat};
use keyward_model::{NodeId, Timestamp};
use keyward_service::{NodeKeyStore, StoredKey, open_node_key};
use keyward_terminal::{Failure, pem};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::config::Config;
use crate::credentials::with_renewed;
use crate::files::{read_private_key, write_durably};

/// The sealed key with its certificate, in the data directory. It exists once the key or the roots
/// have changed.
pub(crate) const CURRENT: &str = "node-key.sealed";
/// The unlock key with its certificate, in the data directory of a node that has a root in shares.
const UNLOCK: &str = "unlock-key.pem";

const FORMAT: TokenFormat = TokenFormat { name: "sealed key", prefix: "keyward-node-key-1." };

/// A node's TLS key, sealed for its roots.
#[derive(Clone, Serialize, Deserialize)]
pub struct SealedKey {
    copies: Vec<NodeKeyCopy>,
    /// A certificate chain for the key, PEM. Only [`CURRENT`] has one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    certificate: String,
}

impl SealedKey {
    /// Seals a key (PKCS #8, DER) for these roots of `hsm`.
    pub async fn new(hsm: &Hsm, roots: &[RootId], key: &[u8]) -> Result<Self, Failure> {
        let mut copies = Vec::new();
        for root in roots {
            copies.push(hsm.seal_node_key(key, root).await.map_err(|error| {
                Failure::new(format!("cannot seal the node's TLS key for {root}: {error}"))
            })?);
        }
        Ok(Self { copies, certificate: String::new() })
    }

    /// Returns whether the key is sealed for this root.
    #[must_use]
    pub fn is_for(&self, root: &RootId) -> bool {
        self.copies.iter().any(|copy| copy.root == *root)
    }

    /// Returns the key, PKCS #8 DER.
    pub async fn open(&self, hsm: &Hsm) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let key = open_node_key(hsm, &self.copies).await.map_err(|why| {
            Failure::new(format!("no root opens the node's TLS key: {why}")).next(
                "make one of these roots available. If they are lost, remove the node \
                 (`keyward cluster remove`), and join it again",
            )
        })?;
        Ok(Zeroizing::new(key.expose().to_vec()))
    }

    /// Returns the content of a key file.
    pub fn to_text(&self) -> Result<String, Failure> {
        let message = serde_json::to_vec(self).map_err(Failure::from_error)?;
        Ok(format!("{}\n", *FORMAT.encode(&message)))
    }

    fn parse(input: &Input) -> Result<Self, Failure> {
        let parsed = serde_json::from_slice(&FORMAT.decode(input)?);
        Ok(parsed
            .map_err(|_| input.error("this is not a valid sealed key: it cannot be decoded"))?)
    }
}

/// The content of a node's key file.
#[derive(Clone)]
pub enum KeyFile {
    /// The key of a development Region, or of a Region below version 19.
    Clear(PrivateKeyPem),
    /// Any other key.
    Sealed(SealedKey),
}

impl KeyFile {
    fn parse(input: &Input) -> Result<Self, Failure> {
        match input.text().is_ok_and(|text| text.contains(FORMAT.prefix)) {
            true => SealedKey::parse(input).map(Self::Sealed),
            false => Ok(Self::Clear(PrivateKeyPem::new(input.private_key()?.to_pem().to_vec()))),
        }
    }
}

fn to_pem(key: &[u8]) -> PrivateKeyPem {
    PrivateKeyPem::new(pem::encode("PRIVATE KEY", key).as_bytes().to_vec())
}

/// Returns a new key that nobody has certified. It trusts `authority` (PEM), or else only itself.
pub fn anonymous_files(authority: Option<&[u8]>) -> Result<TlsFiles, Failure> {
    let now = Timestamp(RealEnv.wall_now_ms());
    let own = Authority::generate("anonymous", &*RealEnv.entropy(), now);
    let own = own.map_err(Failure::from_error)?;
    let certificate = pem::encode("CERTIFICATE", own.certificate()).as_bytes().to_vec();
    let authority = authority.unwrap_or(&certificate).to_vec();
    Ok(TlsFiles { authority, certificate, private_key: to_pem(&own.private_key()) })
}

/// What a node's disk has for TLS. Reading it needs no root.
pub struct NodeFiles {
    /// The latest certificate chain, PEM.
    pub certificate: Vec<u8>,
    /// The key of that certificate.
    pub key: KeyFile,
    /// The CA file, PEM.
    pub authority: Vec<u8>,
}

impl NodeFiles {
    /// Reads the files that the configuration names, and prefers their successors in the data directory.
    pub fn read(config: &Config) -> Result<Self, Failure> {
        let (configured, path) =
            (pem::read_chain(&config.tls.certificate)?, config.node.data.join(CURRENT));
        let current = match path.exists() {
            true => Some(SealedKey::parse(&Input::file(&path, Kind::PEM)?)?),
            false => None,
        };
        let is_own = |it: &SealedKey| node_of(it.certificate.as_bytes()) == node_of(&configured);
        let (certificate, key) = match current.filter(is_own) {
            Some(it) if is_renewal(it.certificate.as_bytes(), &configured) => {
                (configured, KeyFile::Sealed(it))
            }
            Some(it) => (it.certificate.clone().into_bytes(), KeyFile::Sealed(it)),
            None => {
                let input = Input::private_file(&config.tls.private_key, Kind::PEM)?;
                (configured, KeyFile::parse(&input)?)
            }
        };
        let authority = pem::read_authorities(&config.tls.authority)?;
        Ok(Self { certificate: with_renewed(certificate, config), key, authority })
    }

    fn with_key(&self, private_key: PrivateKeyPem) -> TlsFiles {
        let (certificate, authority) = (self.certificate.clone(), self.authority.clone());
        TlsFiles { certificate, private_key, authority }
    }

    /// Returns TLS as far as it works without a root: with a sealed key, it identifies nobody.
    pub fn without_root(&self) -> Result<TlsFiles, Failure> {
        match &self.key {
            KeyFile::Clear(key) => Ok(self.with_key(key.clone())),
            KeyFile::Sealed(_) => anonymous_files(Some(&self.authority)),
        }
    }

    /// Returns the node's own TLS.
    pub async fn open(&self, hsm: &Hsm) -> Result<TlsFiles, Failure> {
        Ok(self.with_key(match &self.key {
            KeyFile::Clear(key) => key.clone(),
            KeyFile::Sealed(sealed) => to_pem(&sealed.open(hsm).await?),
        }))
    }
}

/// Returns the node's id from its certificate. Fails if the configuration names another id.
pub fn node_id(config: &Config, certificate: &[u8]) -> Result<NodeId, Failure> {
    let path = config.tls.certificate.display();
    let certified = node_of(certificate).ok_or_else(|| {
        Failure::new(format!("{path} is not the certificate of a node"))
            .next("`keyward cluster init` and `keyward cluster join` create one")
    })?;
    if let Some((begins, ends)) = validity_of(certificate) {
        let now = RealEnv.wall_now_ms();
        if now < begins.0 {
            tracing::warn!(
                "{path} is not valid yet: the clock is wrong, or was when the node renewed it"
            );
        }
        if now >= ends.0 {
            tracing::warn!(
                "{path} has expired, or this machine's clock is wrong: a member renews its \
                 certificate automatically"
            );
        }
    }
    match config.node.id {
        Some(id) if id != certified => Err(Failure::new(format!(
            "node.id is {id}, but {path} is the certificate of node {certified}: correct node.id, \
             or remove it"
        ))),
        _ => Ok(certified),
    }
}

/// The TLS keys of the running node.
pub(crate) struct Keys {
    tls: Terminator,
    /// Locked while files are read or written, until `tls` agrees with them.
    current: Mutex<Current>,
}

struct Current {
    config: Config,
    stored: StoredKey,
    is_locked: bool,
    /// The certificate of the unlock key, DER.
    unlock_certificate: Option<Vec<u8>>,
}

fn stored_key(config: &Config, key: &KeyFile) -> StoredKey {
    match key {
        KeyFile::Sealed(sealed) => StoredKey::Sealed(sealed.copies.clone()),
        KeyFile::Clear(_) => {
            let first = pem::read_chain(&config.tls.certificate).unwrap_or_default();
            StoredKey::Clear(validity_of(&first).map_or(Timestamp(0), |(_, ends)| ends))
        }
    }
}

fn read_unlock_key(path: &Path, authority: &[u8]) -> Result<TlsFiles, Failure> {
    Ok(TlsFiles {
        certificate: pem::read_chain(path)?,
        private_key: read_private_key(path)?,
        authority: authority.to_vec(),
    })
}

/// Puts a sealed key into the configured files, so that they keep no former key, and no copy for a
/// former root.
fn update_configured_files(config: &Config, sealed: &SealedKey) -> Result<(), Failure> {
    let (tls, mut key_stores) = (&config.tls, config.key_stores.clone());
    let others = [&tls.certificate, &tls.authority].into_iter().chain(&config.aws.private_key);
    if others.chain(key_stores.paths().map(|path| &*path)).any(|path| *path == tls.private_key) {
        return Err(Failure::new("another setting names the same file"));
    }
    let key = SealedKey { copies: sealed.copies.clone(), certificate: String::new() };
    write_durably(&tls.private_key, key.to_text()?.as_bytes(), 0o600)?;
    let (first, latest) = (pem::read_chain(&tls.certificate)?, sealed.certificate.as_bytes());
    if is_renewal(&first, latest) || is_renewal(latest, &first) || tls.certificate == tls.authority
    {
        return Ok(());
    }
    write_durably(&tls.certificate, latest, 0o644)
}

impl Current {
    fn save(&mut self, copies: Vec<NodeKeyCopy>, certificate: String) -> Result<(), Failure> {
        let sealed = SealedKey { copies, certificate };
        write_durably(&self.config.node.data.join(CURRENT), sealed.to_text()?.as_bytes(), 0o600)?;
        if let Err(why) = update_configured_files(&self.config, &sealed) {
            tracing::warn!(file = %self.config.tls.private_key.display(), %why,
                "cannot update the node's first key file: delete it, since the node no longer needs it");
        }
        self.stored = StoredKey::Sealed(sealed.copies);
        Ok(())
    }
}

impl Keys {
    /// Gives `tls` the node's key. If no root opens that yet, a node with a root in shares gets its
    /// unlock key instead.
    pub(crate) async fn open(
        config: &Config,
        files: &NodeFiles,
        hsm: &Hsm,
        tls: Terminator,
    ) -> Result<Self, Failure> {
        let unlock = read_unlock_key(&config.node.data.join(UNLOCK), &files.authority).ok();
        let unlock_certificate = unlock.as_ref().and_then(|it| it.chain().into_iter().next());
        let (first, is_locked) = match files.open(hsm).await {
            Ok(own) => (own, false),
            Err(failure) => (unlock.ok_or(failure)?, true),
        };
        tls.replace(&first).map_err(|error| {
            let (certificate, key) =
                (config.tls.certificate.display(), config.tls.private_key.display());
            Failure::from_error(error).next(format!("check the files {certificate} and {key}"))
        })?;
        if is_locked {
            tracing::warn!(
                "this node is locked until a root opens: run `keyward root submit-share`"
            );
        }
        let (config, stored) = (config.clone(), stored_key(config, &files.key));
        Ok(Self {
            tls,
            current: Mutex::new(Current { config, stored, is_locked, unlock_certificate }),
        })
    }

    /// Reads the files that `config` names, and uses them for new connections if they pass `check`.
    /// If a file is invalid, the previous certificates stay in use.
    pub(crate) fn reload(
        &self,
        config: &Config,
        check: impl FnOnce(&NodeFiles) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut current = self.current.lock();
        let (files, in_use) = (NodeFiles::read(config)?, self.tls.files());
        check(&files)?;
        let new = match &files.key {
            _ if current.is_locked => TlsFiles { authority: files.authority.clone(), ..in_use },
            KeyFile::Clear(key) => files.with_key(key.clone()),
            KeyFile::Sealed(_) => files.with_key(in_use.private_key),
        };
        self.tls.replace(&new).map_err(Failure::from_error)?;
        current.config.tls = config.tls.clone();
        current.stored = stored_key(config, &files.key);
        Ok(())
    }

    fn use_own_key(
        &self,
        current: &mut Current,
        key: &[u8],
        certificate: Vec<u8>,
    ) -> Result<(), String> {
        let files = TlsFiles { certificate, private_key: to_pem(key), ..self.tls.files() };
        self.tls.replace(&files).map_err(|e| e.to_string())?;
        current.is_locked = false;
        Ok(())
    }
}

impl NodeKeyStore for Keys {
    fn stored(&self) -> StoredKey {
        self.current.lock().stored.clone()
    }

    fn private_key(&self) -> Option<Zeroizing<Vec<u8>>> {
        match self.current.lock().is_locked {
            true => None,
            false => self.tls.files().private_key_der().ok(),
        }
    }

    fn unlock(&self, key: &[u8]) -> Result<(), String> {
        let mut current = self.current.lock();
        let files = NodeFiles::read(&current.config).map_err(|e| e.to_string())?;
        self.use_own_key(&mut current, key, files.certificate)
    }

    fn set_copies(&self, copies: Vec<NodeKeyCopy>) -> Result<(), String> {
        let mut current = self.current.lock();
        let certificate = pem::encode_chain(&self.tls.files().chain());
        current.save(copies, certificate).map_err(|e| e.to_string())
    }

    fn replace(
        &self,
        key: &[u8],
        copies: Vec<NodeKeyCopy>,
        chain: &[Vec<u8>],
    ) -> Result<(), String> {
        let (mut current, certificate) = (self.current.lock(), pem::encode_chain(chain));
        current.save(copies, certificate.clone()).map_err(|e| e.to_string())?;
        self.use_own_key(&mut current, key, certificate.into_bytes())
    }

    fn unlock_certificate(&self) -> Option<Vec<u8>> {
        self.current.lock().unlock_certificate.clone()
    }

    fn set_unlock_key(&self, key: &[u8], chain: &[Vec<u8>]) -> Result<(), String> {
        let mut current = self.current.lock();
        let text =
            Zeroizing::new([to_pem(key).bytes(), pem::encode_chain(chain).as_bytes()].concat());
        let path = current.config.node.data.join(UNLOCK);
        write_durably(&path, &text, 0o600).map_err(|e| e.to_string())?;
        current.unlock_certificate = chain.first().cloned();
        Ok(())
    }

    fn delete_unlock_key(&self) -> Result<(), String> {
        let mut current = self.current.lock();
        let path = current.config.node.data.join(UNLOCK);
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(format!("cannot delete {}: {e}", path.display()));
            }
            _ => current.unlock_certificate = None,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_node_key_files() {
        let copy =
            r#"{"root":"file:00000000000000000000000000000000","wrapping_key":[1],"token":[2]}"#;
        let sample = format!(r#"{{"copies":[{copy}]}}"#);
        let parse = |message: &[u8]| {
            let text = FORMAT.encode(message);
            Input::memory("f", text.as_bytes(), Kind::PEM)
                .is_ok_and(|it| KeyFile::parse(&it).is_ok())
        };
        assert!(parse(sample.as_bytes()));
        crate::fuzz::fuzz(&[sample], parse);
    }
}
