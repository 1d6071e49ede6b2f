//! The HSM of a command that runs while the node is stopped. It decrypts snapshots.

use std::path::Path;
use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_hsm::{
    ArenaConfig, FileOpener, Hsm, HsmConfig, HsmError, MemoryRoot, ROOTS_MAX, RootId, RootProvider,
};
use keyward_node::config::{Config, HsmSection};
use keyward_node::roots::OfflineRoots;
use keyward_node::unlock;
use keyward_roots::RootSpec;
use keyward_snapshot::{Header, SnapshotError};
use keyward_state::State;
use keyward_terminal::Failure;

use super::RootsArgs;
use super::content::FileReader;
use super::recovery::TrustedKey;
use super::restore_error::RestoreError;

/// An HSM with the roots that a command opened itself, or with a recovery key.
pub struct OfflineHsm {
    pub hsm: Arc<Hsm>,
    /// The node's own open roots. The first one is the node's identity to others.
    pub own: Vec<RootId>,
    /// Roots that could not be opened, with the reason.
    pub unavailable: Vec<String>,
    pub recovery_key: Option<TrustedKey>,
    /// The root that only makes the HSM usable, and opens nothing.
    placeholder: RootId,
}

/// A hint to pass to [`OfflineHsm::open`] in commands that accept a recovery key.
pub const OR_RECOVERY_KEY: &str =
    " A snapshot may also open with the recovery key: --recovery-key FILE";

impl OfflineHsm {
    /// Returns an HSM that can open nothing yet.
    fn new(section: &HsmSection) -> Result<Self, Failure> {
        let (entropy, allow_unlocked) = (RealEnv.entropy(), section.allow_unlocked);
        let mut seed = [0; 32];
        entropy.fill(&mut seed);
        let root =
            MemoryRoot::new(&seed, Arc::clone(&entropy), true).map_err(Failure::from_error)?;
        let placeholder = root.identity().clone();
        let arena = ArenaConfig { allow_unlocked, ..ArenaConfig::default() };
        let settings = HsmConfig { cache_max_entries: section.cache_max_entries, arena };
        let hsm = Hsm::new(Arc::new(root), entropy, &settings).map_err(Failure::from_error)?;
        Ok(Self { hsm, own: Vec::new(), unavailable: Vec::new(), recovery_key: None, placeholder })
    }

    /// Returns an HSM with the domain keys of a snapshot, after the key has accepted its signature.
    /// Without a configuration, memory is locked as far as the system allows.
    pub async fn unlock(
        file: &Path,
        key: TrustedKey,
        config: Option<&Config>,
    ) -> Result<Self, Failure> {
        let lenient = HsmSection { allow_unlocked: true, ..HsmSection::default() };
        let offline = Self::new(config.map_or(&lenient, |config| &config.hsm))?;
        key.unlock(file, &offline.hsm).await.map_err(|error| error.in_file(file))?;
        Ok(Self { recovery_key: Some(key), ..offline })
    }

    /// Returns an HSM with the roots that [`Self::add_roots`] opens. `or_else` names another way that the command
    /// has, in case none opens.
    pub async fn open(config: &Config, node: &RootsArgs, or_else: &str) -> Result<Self, Failure> {
        let opened = Self::new(&config.hsm)?.add_roots(config, node, false).await?;
        if opened.hsm.roots().iter().any(|root| root.id != opened.placeholder) {
            return Ok(opened);
        }
        let reasons = String::from_iter(opened.unavailable.iter().map(|it| format!(":\n  {it}")));
        let failure = Failure::new(format!("no root could be opened{reasons}"));
        if matches!(config.root, RootSpec::Peers(_)) && !or_else.is_empty() {
            return Err(failure.next("pass the recovery key: --recovery-key FILE"));
        }
        Err(failure.next(format!(
            "check [root] in the configuration, or pass another node's configuration: --roots-of FILE. If a \
             token's module needs variables from the node's unit, set them here too.{or_else}"
        )))
    }

    /// Opens the roots of the node, and those of other nodes. With `create`, the node's own root is
    /// created if it does not exist.
    pub async fn add_roots(
        self,
        config: &Config,
        node: &RootsArgs,
        create: bool,
    ) -> Result<Self, Failure> {
        let keys = self.recovery_key.as_ref().map(TrustedKey::secrets).unwrap_or_default();
        let OfflineRoots { own, others, unavailable, .. } =
            unlock::open_offline(config, (&node.roots_of, &node.share), &keys, create).await?;
        let ids = own.iter().map(|root| root.identity().clone()).collect();
        for root in own.into_iter().chain(others) {
            match self.hsm.add_root(root) {
                Ok(()) | Err(HsmError::DuplicateRoot(_)) => {}
                Err(error) => return Err(Failure::from_error(error)),
            }
            // After the first iteration, the placeholder is already gone, so ignore the error.
            drop(self.hsm.remove_root(&self.placeholder));
        }
        Ok(Self { own: ids, unavailable, ..self })
    }

    /// Makes sure that the node's own root is open, and creates it if it does not exist.
    pub async fn with_own_root(self, config: &Config, node: &RootsArgs) -> Result<Self, Failure> {
        if !self.own.is_empty() {
            return Ok(self);
        }
        for other in self.hsm.roots().into_iter().skip(ROOTS_MAX - 1) {
            self.hsm.remove_root(&other.id).map_err(Failure::from_error)?;
        }
        let only_own = RootsArgs { roots_of: Vec::new(), ..node.clone() };
        let opened = self.add_roots(config, &only_own, true).await?;
        if opened.own.is_empty() {
            let why = opened.unavailable.join("; ");
            return Err(Failure::new(format!("the node's own root could not be opened: {why}")).next(
                "check [root] in the configuration: the restored node must unseal the domain keys \
                 without the roots of other nodes",
            ));
        }
        Ok(opened)
    }

    /// Decrypts the parts of a file, and returns the object that decrypts its snapshot.
    pub async fn opener(&self, reader: &mut FileReader) -> Result<FileOpener, RestoreError> {
        for header in std::iter::once(reader.header()).chain(reader.part_headers()) {
            let domain_key = header.domain_key()?;
            match self.hsm.open_domain_key(&domain_key).await {
                Ok(()) => {}
                Err(HsmError::NoCopyForRoot { .. }) => return Err(self.no_root_error(header)),
                Err(error) => {
                    let id = domain_key.id.to_string();
                    return Err(RestoreError::DomainKey { id, why: error.to_string() });
                }
            }
        }
        reader.open_parts(&self.hsm)?;
        let opened = self.hsm.open_file_key(&reader.header().file_key()?);
        opened.map_err(|error| SnapshotError::Hsm(error.into()).into())
    }

    fn no_root_error(&self, header: &Header) -> RestoreError {
        let wanted = header.sealed_for.iter().map(|copy| {
            let owner = header.roots.iter().find(|root| root.root == copy.root);
            match owner {
                Some(owner) => format!("{} (node {})", copy.root, owner.node),
                None => copy.root.to_string(),
            }
        });
        let recovery = header.recovery.iter().map(|it| format!("recovery key {}", it.fingerprint));
        let wanted = wanted.chain(recovery);
        let open = self.hsm.roots().into_iter().map(|status| status.id.to_string());
        let available: Vec<String> = open.chain(self.unavailable.iter().cloned()).collect();
        RestoreError::NoRoot {
            wanted: wanted.collect::<Vec<_>>().join(", "),
            available: available.join("; "),
        }
    }

    /// Opens every domain key of a state. A pending one may stay closed: it seals nothing, and
    /// only some nodes may have had it.
    pub async fn open_domain_keys(hsm: &Hsm, state: &State) -> Result<(), RestoreError> {
        for key in state.domain_keys.values() {
            if let Err(error) = hsm.open_domain_key(&key.sealed).await
                && !state.is_pending_domain_key(key)
            {
                let (id, why) = (key.sealed.id.to_string(), error.to_string());
                return Err(RestoreError::DomainKey { id, why });
            }
        }
        Ok(())
    }
}

/// Formats a path for a message.
pub fn path_string(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the open roots that decrypt a snapshot.
pub fn matching_roots(hsm: &Hsm, header: &Header) -> Vec<RootId> {
    let open: Vec<RootId> = hsm.roots().into_iter().map(|status| status.id).collect();
    header
        .sealed_for
        .iter()
        .map(|copy| &copy.root)
        .filter(|id| open.contains(id))
        .cloned()
        .collect()
}
