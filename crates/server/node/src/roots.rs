//! The roots of this node. The data directory has a record of them. This module creates, opens and
//! removes roots, and retries those that are unavailable.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_hsm::{
    ArenaConfig, Hsm, HsmConfig, HsmError, PeersRoot, ROOTS_MAX, RootError, RootId, RootProvider,
    SecretVec, ShamirRoot, Shares, Sharing,
};
use keyward_input::{Input, InputError, Kind};
use keyward_model::{PrincipalArn, Reason};
use keyward_pkcs11::TokenNotes;
use keyward_raft::BoxFuture;
use keyward_roots::{Needs, OpenedRoot, RootSpec, ShamirOptions, ShamirParts};
use keyward_service::{RootShare, RootStore, ShareState, StoredRoot};
use keyward_splits::SharedSplits;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Overrides, SPLITS_FILE};
use crate::splits_file;

/// The record of the roots, in the data directory.
const ROOTS_FILE: &str = "roots.toml";
/// The interval between attempts to open an unavailable root.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A root in the record.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RecordedRoot {
    id: RootId,
    spec: RootSpec,
    /// The shares of a Shamir root, in the order of their numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shares: Vec<RecordedShare>,
    /// What a PKCS#11 root has learned about its token.
    #[serde(default, skip_serializing_if = "TokenNotes::is_empty")]
    token: TokenNotes,
}

impl RecordedRoot {
    /// Returns the entry of a root that `spec` has just opened.
    fn new(id: RootId, mut spec: RootSpec, shares: Vec<RecordedShare>) -> Self {
        Self { id, token: spec.take_notes(), spec, shares }
    }

    /// Returns the spec for opening the root, including what is known about its token.
    fn complete(&self) -> RootSpec {
        self.spec.with_notes(&self.id, &self.token)
    }
}

/// A share of a Shamir root in the record.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RecordedShare {
    keeper: PrincipalArn,
    /// Whether the keeper has received the share.
    taken: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct RootsFile {
    #[serde(default)]
    root: Vec<RecordedRoot>,
}

/// A Shamir root, with the shares that nobody has taken yet.
struct Ceremony {
    root: Arc<ShamirRoot>,
    untaken: Mutex<Option<Shares>>,
}

impl Ceremony {
    fn holds(&self, number: u8) -> bool {
        self.untaken.lock().as_ref().is_some_and(|shares| shares.contains(number))
    }
}

/// The roots of this node.
pub struct Roots {
    path: PathBuf,
    splits: Arc<SharedSplits>,
    /// Whether root keys may be in memory that cannot be locked.
    allow_unlocked: bool,
    /// Serializes changes.
    change_lock: tokio::sync::Mutex<()>,
    entries: Mutex<Vec<RecordedRoot>>,
    ceremonies: Mutex<Vec<(RootId, Arc<Ceremony>)>>,
    needs: Mutex<BTreeMap<RootId, Needs>>,
    /// Why the last attempt to open a root failed.
    open_errors: Mutex<BTreeMap<RootId, String>>,
}

/// The node's roots, and those of them that are open.
pub type OpenRoots = (Arc<Roots>, Vec<Arc<dyn RootProvider>>);

/// Checks that a new Shamir root has a keeper for each share, and that no other root has keepers.
fn check_keepers(spec: &RootSpec, keepers: &[PrincipalArn]) -> Result<(), String> {
    match spec {
        RootSpec::Shamir(root) if !root.path.exists() => {
            if keepers.is_empty() || root.shares.map(usize::from) != Some(keepers.len()) {
                return Err(format!(
                    "each share of a new root needs a keeper of its own, but {} are named: keyward \
                     root add NODE shamir --path FILE --needed NUMBER --keeper ARN --keeper ARN",
                    keepers.len()
                ));
            }
        }
        _ if keepers.is_empty() => {}
        RootSpec::Shamir(ShamirOptions { path, .. }) => {
            return Err(format!(
                "{} already exists, and its shares were handed out when it was created: omit \
                 --keeper to open that root, or choose another --path for a new one",
                path.display()
            ));
        }
        _ => return Err("only a Shamir root has keepers: omit them".to_owned()),
    }
    Ok(())
}

/// Checks that a node with the roots `entries` has room for another, and that neither the new root
/// nor any of those would use the other's own file.
fn check_room(spec: &RootSpec, entries: &[RecordedRoot]) -> Result<(), String> {
    if entries.len() >= ROOTS_MAX {
        return Err(HsmError::TooManyRoots { roots_max: ROOTS_MAX }.to_string());
    }
    for entry in entries {
        if let Some(path) = spec.file_used_by(&entry.spec).or_else(|| entry.spec.file_used_by(spec))
        {
            return Err(format!(
                "this node already has root {}, which uses {}: choose another path",
                entry.id,
                path.display()
            ));
        }
    }
    Ok(())
}

/// Roots that a command opened itself while the node is stopped, to read a backup.
#[derive(Default)]
pub struct OfflineRoots {
    /// The node's own roots.
    pub own: Vec<Arc<dyn RootProvider>>,
    /// The roots of other nodes.
    pub others: Vec<Arc<dyn RootProvider>>,
    /// Roots that could not be opened, with the reason.
    pub unavailable: Vec<String>,
    /// The data directories with a root of the kind `peers` that is still to be opened, and whether each is the node's own.
    pub(crate) split: Vec<(PathBuf, bool)>,
}

fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T, InputError> {
    let text = Input::file(path, Kind::CONFIGURATION)?.text()?;
    toml::from_str(&text).map_err(|error| text.toml_error(error.span(), error.message()))
}

/// Returns the roots in a file, which is a node's configuration or its record of roots, and that node's data directory.
fn read_root_sections(path: &Path) -> Result<(Vec<RootSpec>, PathBuf), Failure> {
    let wrong = |error: InputError| {
        Failure::from(error)
            .next("pass a node's configuration, or the roots.toml in its data directory")
    };
    let table: toml::Table = read_toml(path).map_err(wrong)?;
    if table.contains_key("node") {
        let config = Config::load_file(path, &Overrides::default()).map_err(Failure::from_error)?;
        return Ok((vec![config.root], config.node.data));
    }
    let record: RootsFile = read_toml(path).map_err(wrong)?;
    Ok((record.root.iter().map(RecordedRoot::complete).collect(), path.with_file_name("")))
}

/// The root that [`open_first_root`] has opened for the node's first start, by its location. Opening
/// it again could ask for its passphrase a second time.
static PROMPTED: Mutex<BTreeMap<String, Arc<dyn RootProvider>>> = Mutex::new(BTreeMap::new());

/// Returns an HSM with the root that the configuration names. Creates that root if the node has never
/// started. Blocks.
pub fn open_first_root(config: &Config) -> Result<Arc<Hsm>, Failure> {
    let root = open_configured(config)?.provider;
    if matches!(&config.root, RootSpec::Passphrase(it) if it.credential.is_none()) {
        PROMPTED.lock().insert(config.root.location(), Arc::clone(&root));
    }
    new_hsm(config, vec![root])
}

/// Returns an HSM with these roots of a node.
pub fn new_hsm(config: &Config, roots: Vec<Arc<dyn RootProvider>>) -> Result<Arc<Hsm>, Failure> {
    let arena = ArenaConfig { allow_unlocked: config.hsm.allow_unlocked, ..ArenaConfig::default() };
    let settings = HsmConfig { cache_max_entries: config.hsm.cache_max_entries, arena };
    let mut roots = roots.into_iter();
    let first = roots.next().ok_or_else(|| Failure::new("this node has no root"))?;
    let hsm = Hsm::new(first, RealEnv.entropy(), &settings).map_err(Failure::from_error)?;
    roots.try_for_each(|root| hsm.add_root(root)).map_err(Failure::from_error)?;
    Ok(hsm)
}

/// Returns the first open root of the kind `peers` that matches.
fn open_split(
    splits: &SharedSplits,
    matches: impl Fn(&RootId) -> bool,
) -> Result<OpenedRoot, Failure> {
    let view = splits.view();
    let root = view.roots.iter().find(|root| matches(root.identity())).ok_or_else(|| match view
        .is_locked
    {
        true => Failure::new("no other node has unlocked it yet"),
        false => {
            Failure::new(format!("the file {SPLITS_FILE} in the data directory is missing, or has no half of it. Unless the node has another root, replace the node"))
        }
    })?;
    Ok(OpenedRoot { provider: Arc::<PeersRoot>::clone(root), shamir: None, needs: None })
}

/// Returns the kinds of this node's roots: whether one is `peers`, and whether one is not.
pub(crate) fn kinds(config: &Config) -> (bool, bool) {
    // Opening the roots reports a record that cannot be read.
    let record = read_toml::<RootsFile>(&record_of_roots(config));
    let specs = record
        .map_or(vec![config.root.clone()], |it| it.root.into_iter().map(|it| it.spec).collect());
    let is_split = |spec: &RootSpec| matches!(spec, RootSpec::Peers(_));
    (specs.iter().any(is_split), !specs.iter().all(is_split))
}

fn open_configured(config: &Config) -> Result<OpenedRoot, Failure> {
    if matches!(config.root, RootSpec::Peers(_)) {
        return open_split(&*splits_file::of(config)?, |_| true).map_err(|failure| {
            Failure::new(format!("cannot open the root of the kind peers: {}", failure.message()))
                .next("`keyward cluster join` or the section [bootstrap] creates such a root")
        });
    }
    if let Some(provider) = PROMPTED.lock().remove(&config.root.location()) {
        return Ok(OpenedRoot { provider, shamir: None, needs: None });
    }
    if matches!(config.root, RootSpec::Shamir(_)) {
        return Err(Failure::new(
            "a node cannot start with a Shamir root: nobody could take the shares",
        )
        .next("start with another root, then run `keyward root add NODE shamir`"));
    }
    let first_start = !config.node.data.join("state").exists();
    config.root.open(first_start, config.hsm.allow_unlocked)
}

/// Returns the file that lists a node's roots. It exists from the node's first start on.
#[must_use]
pub fn record_of_roots(config: &Config) -> PathBuf {
    config.node.data.join(ROOTS_FILE)
}

/// Returns the record of a node's roots, a table with the entry `root`. It is empty before the
/// node's first start.
pub fn recorded_roots(config: &Config) -> Result<toml::Table, Failure> {
    match read_toml(&config.node.data.join(ROOTS_FILE)) {
        Err(error) if error.is_missing() => Ok(toml::Table::new()),
        read => Ok(read?),
    }
}

/// Unlocks a Shamir root with those of the shares in `files` that belong to it. At a terminal,
/// prompts for more until the root is open.
fn unlock_with_shares(root: &ShamirRoot, files: &[PathBuf]) -> Result<(), Failure> {
    let sharing = Sharing::new().map_err(Failure::from_error)?;
    for file in files {
        keyward_terminal::pem::warn_if_exposed(file);
        let share = sharing.find(&Input::file(file, Kind::TOKEN)?).map_err(|error| {
            Failure::new(format!(
                "the share in {} is not accepted: {}",
                file.display(),
                error.detail()
            ))
        })?;
        match root.submit_share(&share) {
            // The share belongs to another root, perhaps of another node.
            Ok(_) | Err(RootError::ShareOfOtherRoot { .. }) => {}
            Err(error) => {
                return Err(Failure::new(format!(
                    "the share in {} is not accepted: {error}",
                    file.display()
                )));
            }
        }
    }
    let mut progress = root.progress();
    while !progress.open && std::io::stdin().is_terminal() {
        let (number, needed) = (progress.given + 1, progress.needed);
        let prompt = format!(
            "Share {number} of {needed} of {} (leave empty to continue without it)",
            root.identity()
        );
        let text = keyward_terminal::prompt::paste(&prompt, &|text| sharing.find(text).is_ok())?;
        if text.bytes().is_empty() {
            break;
        }
        match sharing.find(&text).map(|share| root.submit_share(&share)) {
            Err(error) => errln!("{error}"),
            Ok(Err(error)) => errln!("{error}"),
            Ok(Ok(_)) => {}
        }
        progress = root.progress();
    }
    if progress.open {
        return Ok(());
    }
    let (given, needed) = (progress.given, progress.needed);
    Err(Failure::new(format!(
        "{given} of {needed} shares were given: pass --share FILE for each, or type them at a \
         terminal"
    )))
}

/// Does the part of `unlock::open_offline` that needs no network. Blocks.
pub(crate) fn open_offline(
    config: &Config,
    others: &[PathBuf],
    shares: &[PathBuf],
    create: bool,
) -> Result<OfflineRoots, Failure> {
    let record = config.node.data.join(ROOTS_FILE);
    let own =
        if record.exists() { read_root_sections(&record)?.0 } else { vec![config.root.clone()] };
    let mut roots = OfflineRoots::default();
    let mut other_sections = Vec::new();
    let is_split = |spec: &RootSpec| matches!(spec, RootSpec::Peers(_));
    roots.split.extend(own.iter().any(is_split).then(|| (config.node.data.clone(), true)));
    for path in others {
        let (specs, data) = read_root_sections(path)?;
        roots.split.extend(specs.iter().any(is_split).then_some((data, false)));
        other_sections.extend(specs.into_iter().map(|it| it.on_disk_of(path)));
    }
    let allow_unlocked = config.hsm.allow_unlocked;
    for (spec, is_own) in
        own.iter().map(|spec| (spec, true)).chain(other_sections.iter().map(|spec| (spec, false)))
    {
        if is_split(spec) {
            continue;
        }
        let create = create && is_own;
        if let RootSpec::Shamir(root) = spec
            && create
            && !root.path.exists()
        {
            return Err(Failure::new(
                "cannot create a Shamir root here: nobody would be given its shares",
            )
            .next(
                "configure a file or a token in [root]. Once the Region serves: keyward root add \
                 NODE shamir",
            ));
        }
        let opened = spec.open(create, allow_unlocked).and_then(|opened| match &opened.shamir {
            Some(shamir) => unlock_with_shares(&shamir.root, shares).map(|()| opened),
            None => Ok(opened),
        });
        match opened {
            Ok(opened) if is_own => roots.own.push(opened.provider),
            Ok(opened) => roots.others.push(opened.provider),
            Err(why) => roots.unavailable.push(format!("{}: {why}", spec.location())),
        }
    }
    Ok(roots)
}

impl Roots {
    /// Returns the root that a successor of this node should have: the latest of the strongest that a node can start with.
    pub fn for_successor(&self) -> Option<RootSpec> {
        let entries = self.entries.lock();
        let usable =
            entries.iter().map(|it| &it.spec).filter(|it| !matches!(it, RootSpec::Shamir(_)));
        usable.max_by_key(|it| keyward_model::root_kinds::strength(it.provider())).cloned()
    }

    /// Opens the node's roots. Creates the configured root at the first start. One open root is
    /// enough: those that cannot be opened are logged, and [`Roots::retry`] retries them. Blocks.
    pub fn open(config: &Config) -> Result<OpenRoots, Failure> {
        let path = config.node.data.join(ROOTS_FILE);
        let allow_unlocked = config.hsm.allow_unlocked;
        let roots = Self {
            path: path.clone(),
            splits: splits_file::of(config)?,
            allow_unlocked,
            change_lock: tokio::sync::Mutex::new(()),
            entries: Mutex::default(),
            ceremonies: Mutex::default(),
            needs: Mutex::default(),
            open_errors: Mutex::default(),
        };
        let recorded = match read_toml::<RootsFile>(&path) {
            Ok(record) => Some(record.root),
            Err(error) if error.is_missing() => None,
            Err(error) if error.is_unreadable() => return Err(error.into()),
            Err(error) => {
                return Err(Failure::new(format!(
                    "{} is damaged: {}",
                    path.display(),
                    error.detail()
                ))
                .next(
                    "restore it: it lists this node's roots ([[root]] with `id`, and `spec` as in \
                     the configuration)",
                ));
            }
        };
        let mut open_roots = Vec::new();
        match recorded {
            None => {
                let provider = roots.register(open_configured(config)?);
                let id = provider.identity().clone();
                roots
                    .save(vec![RecordedRoot::new(id, config.root.clone(), Vec::new())])
                    .map_err(Failure::new)?;
                open_roots.push(provider);
            }
            Some(entries) => {
                let mut reasons = Vec::new();
                for entry in &entries {
                    match roots.open_entry(entry) {
                        Ok(provider) => open_roots.push(provider),
                        Err(why) => {
                            tracing::error!(root = %entry.id, place = entry.spec.location(), %why,
                                "cannot open a root; retrying");
                            reasons.push(format!(
                                "{} ({}): {why}",
                                entry.id,
                                entry.spec.location()
                            ));
                        }
                    }
                }
                *roots.entries.lock() = entries;
                roots.save_notes();
                if open_roots.is_empty() {
                    return Err(Failure::new(format!(
                        "cannot open any of this node's roots:\n  {}",
                        reasons.join("\n  ")
                    ))
                    .next(format!("make one of them available; {} lists them", path.display())));
                }
            }
        }
        Ok((Arc::new(roots), open_roots))
    }

    fn open_entry(&self, entry: &RecordedRoot) -> Result<Arc<dyn RootProvider>, Failure> {
        let opened = match entry.spec {
            RootSpec::Peers(_) => open_split(&self.splits, |id| *id == entry.id),
            _ => entry.complete().open(false, self.allow_unlocked),
        };
        let opened = opened.and_then(|opened| {
            let found = opened.provider.identity();
            if *found != entry.id {
                return Err(Failure::new(format!("this is now a different root: {found}")));
            }
            Ok(self.register(opened))
        });
        if let Err(why) = &opened {
            let line = why.to_string().replace("\n  ", "; ");
            self.open_errors.lock().insert(entry.id.clone(), line);
        }
        opened
    }

    fn register(&self, opened: OpenedRoot) -> Arc<dyn RootProvider> {
        if let Some(needs) = opened.needs {
            self.needs.lock().insert(opened.provider.identity().clone(), needs);
        }
        if let Some(ShamirParts { root, shares }) = opened.shamir {
            let id = opened.provider.identity().clone();
            let ceremony = Ceremony { root, untaken: Mutex::new(shares) };
            self.ceremonies.lock().push((id, Arc::new(ceremony)));
        }
        opened.provider
    }

    /// Replaces the record atomically.
    fn save(&self, entries: Vec<RecordedRoot>) -> Result<(), String> {
        let write = || -> std::io::Result<()> {
            let record = RootsFile { root: entries.clone() };
            let text = toml::to_string_pretty(&record).map_err(std::io::Error::other)?;
            keyward_terminal::replace_file(&self.path, text.as_bytes())
        };
        write().map_err(|e| format!("cannot write {}: {e}", self.path.display()))?;
        *self.entries.lock() = entries;
        Ok(())
    }

    /// Saves the record if a root has learned something about its token. Roots work without that.
    fn save_notes(&self) {
        let entries = self.entries.lock().clone();
        let changed = entries.iter().filter(|entry| entry.token.take_change()).count();
        if changed > 0
            && let Err(why) = self.save(entries)
        {
            tracing::warn!(%why, "cannot record what is known about a root's token");
        }
    }

    fn ceremony(&self, id: &RootId) -> Result<Arc<Ceremony>, String> {
        let ceremonies = self.ceremonies.lock();
        let found = ceremonies.iter().find(|(known, _)| known == id);
        found.map(|(_, ceremony)| Arc::clone(ceremony)).ok_or_else(|| {
            format!("{id} is not a Shamir root of this node; `keyward root list` shows them")
        })
    }

    /// Returns the keeper and the state of each share of a root.
    fn shares_of(&self, entry: &RecordedRoot) -> Vec<RootShare> {
        let ceremony = self.ceremony(&entry.id).ok();
        let state = |number, taken| match taken {
            true => ShareState::Taken,
            false if ceremony.as_ref().is_some_and(|made| made.holds(number)) => {
                ShareState::Waiting
            }
            false => ShareState::Lost,
        };
        let share = |(number, share): (u8, &RecordedShare)| RootShare {
            keeper: share.keeper.clone(),
            state: state(number, share.taken),
        };
        (1..).zip(&entry.shares).map(share).collect()
    }

    /// Retries the roots that could not be opened, for as long as the node runs.
    pub async fn retry(self: Arc<Self>, hsm: std::sync::Weak<Hsm>) {
        loop {
            RealEnv.sleep(RETRY_INTERVAL).await;
            let Some(hsm) = hsm.upgrade() else { return };
            let open: Vec<RootId> = hsm.roots().into_iter().map(|status| status.id).collect();
            let entries = self.entries.lock().clone();
            for entry in entries.into_iter().filter(|entry| !open.contains(&entry.id)) {
                let (this, id) = (Arc::clone(&self), entry.id.clone());
                let opened = RealEnv.blocking(move || this.open_entry(&entry)).await;
                let added = opened.map(|root| hsm.add_root(root));
                match added {
                    Ok(Ok(())) => tracing::info!(root = %id, "a root is available again"),
                    Ok(Err(error)) => tracing::debug!(root = %id, %error, "cannot add a root"),
                    Err(why) => tracing::debug!(root = %id, %why, "a root is still unavailable"),
                }
            }
            let _guard = self.change_lock.lock().await;
            self.save_notes();
        }
    }
}

impl RootStore for Roots {
    fn list(&self) -> Vec<StoredRoot> {
        let entries = self.entries.lock().clone();
        let stored = |entry: RecordedRoot| StoredRoot {
            location: entry.complete().location(),
            shares: self.shares_of(&entry),
            id: entry.id,
        };
        entries.into_iter().map(stored).collect()
    }

    fn provider_in(&self, spec: &str) -> Option<String> {
        Some(toml::from_str::<RootSpec>(spec).ok()?.provider().to_owned())
    }

    fn add(
        &self,
        spec: String,
        keepers: Vec<PrincipalArn>,
    ) -> BoxFuture<'_, Result<Arc<dyn RootProvider>, String>> {
        Box::pin(async move {
            let _guard = self.change_lock.lock().await;
            let spec: RootSpec = toml::from_str(&spec)
                .map_err(|e| format!("invalid description of the root: {e}"))?;
            if let Some(path) = spec.relative_path() {
                return Err(format!("{} is not an absolute path on the node", path.display()));
            }
            if matches!(&spec, RootSpec::Passphrase(root) if root.credential.is_none()) {
                return Err(
                    "a passphrase root needs `credential`: a file with mode 0600 that holds the \
                     passphrase"
                        .to_owned(),
                );
            }
            let mut entries = self.entries.lock().clone();
            check_room(&spec, &entries)?;
            check_keepers(&spec, &keepers)?;
            let (wanted, allow_unlocked) = (spec.clone(), self.allow_unlocked);
            let opened = match spec {
                // The service has created it, and has given its halves away.
                RootSpec::Peers(_) => {
                    open_split(&self.splits, |id| entries.iter().all(|it| it.id != *id))
                }
                _ => RealEnv.blocking(move || wanted.open(true, allow_unlocked)).await,
            };
            let opened = opened.map_err(|e| e.to_string())?;
            let id = opened.provider.identity().clone();
            if entries.iter().any(|entry| entry.id == id) {
                return Err(format!("this node already has root {id}"));
            }
            let shares = keepers.into_iter().map(|keeper| RecordedShare { keeper, taken: false });
            entries.push(RecordedRoot::new(id, spec, shares.collect()));
            self.save(entries)?;
            Ok(self.register(opened))
        })
    }

    fn needs(&self, root: &RootId) -> Vec<String> {
        self.needs.lock().get(root).map(|needs| needs.lock().clone()).unwrap_or_default()
    }

    fn open_error(&self, root: &RootId) -> Option<String> {
        self.open_errors.lock().get(root).cloned()
    }

    fn forget(&self, id: RootId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let _guard = self.change_lock.lock().await;
            let mut entries = self.entries.lock().clone();
            entries.retain(|entry| entry.id != id);
            self.save(entries)?;
            self.needs.lock().remove(&id);
            self.open_errors.lock().remove(&id);
            self.ceremonies.lock().retain(|(known, _)| *known != id);
            Ok(())
        })
    }

    fn submit_share(
        &self,
        id: RootId,
        share: SecretVec,
    ) -> BoxFuture<'_, Result<(u8, u8), (String, Reason)>> {
        Box::pin(async move {
            let ceremony = self.ceremony(&id).map_err(|why| (why, Reason::Plain))?;
            let progress = RealEnv
                .blocking(move || ceremony.root.submit_share(&share))
                .await
                .map_err(|e| match e {
                    keyward_hsm::RootError::ShareFormat => (e.to_string(), Reason::InvalidShare),
                    _ => (e.to_string(), Reason::Plain),
                })?;
            Ok((progress.given, progress.needed))
        })
    }

    fn take_share(
        &self,
        id: RootId,
        keeper: PrincipalArn,
    ) -> BoxFuture<'_, Result<(u8, String, u8), String>> {
        Box::pin(async move {
            let _guard = self.change_lock.lock().await;
            let ceremony = self.ceremony(&id)?;
            let mut entries = self.entries.lock().clone();
            let shares = entries.iter_mut().find(|entry| entry.id == id).map(|e| &mut e.shares);
            let mut numbered = (1u8..).zip(shares.into_iter().flatten());
            let Some((number, share)) = numbered.find(|(_, share)| share.keeper == keeper) else {
                return Err(format!(
                    "{keeper} keeps no share of {id}: `keyward root list` shows who does. To hand \
                     out new shares, add another root and remove this one"
                ));
            };
            if share.taken {
                return Err(format!(
                    "{keeper} has taken the share of {id} already, and each share is handed out \
                     only once. If somebody else took it, remove this root and add another one: \
                     `keyward audit query --event TakeShare` shows the call"
                ));
            }
            if !ceremony.holds(number) {
                return Err(format!(
                    "the share of {keeper} is lost: this node was restarted before the share was \
                     taken. If too few of the other shares were taken (`keyward root list`), \
                     remove {id} and add another root"
                ));
            }
            // The record is written first, so that no failure lets a share be handed out twice.
            share.taken = true;
            self.save(entries)?;
            let mut untaken = ceremony.untaken.lock();
            let taken = untaken.as_mut().and_then(|shares| {
                let share = shares.take_share(number)?;
                let left = u8::try_from(shares.size_hint().0).unwrap_or(0);
                let text = std::str::from_utf8(share.expose().expose()).ok()?.to_owned();
                Some((number, text, left))
            });
            taken.ok_or_else(|| format!("the share of {keeper} is lost"))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn roots(directory: &Path) -> Roots {
        Roots {
            path: directory.join(ROOTS_FILE),
            splits: SharedSplits::new(splits_file::read(directory, true).unwrap()),
            allow_unlocked: true,
            change_lock: tokio::sync::Mutex::new(()),
            entries: Mutex::default(),
            ceremonies: Mutex::default(),
            needs: Mutex::default(),
            open_errors: Mutex::default(),
        }
    }

    fn keeper(name: &str) -> PrincipalArn {
        format!("arn:aws:iam::111122223333:user/{name}").parse().unwrap()
    }

    #[tokio::test]
    async fn a_share_goes_to_its_keeper_once_and_the_record_says_so() {
        let directory = tempfile::tempdir().unwrap();
        let roots = roots(directory.path());
        let path = directory.path().join("shares.root");
        let spec = toml::to_string(&RootSpec::Shamir(ShamirOptions {
            path,
            needed: Some(2),
            shares: Some(2),
            keepers: Vec::new(),
        }));
        let spec = spec.unwrap();
        let (ada, kim, lee) = (keeper("ada"), keeper("kim"), keeper("lee"));
        for named in [vec![], vec![ada.clone()], vec![ada.clone(), kim.clone(), lee.clone()]] {
            let error = roots.add(spec.clone(), named).await.err().unwrap();
            assert!(error.contains("a keeper of its own"), "{error}");
        }
        let root = roots.add(spec, vec![ada.clone(), kim.clone()]).await.unwrap();
        let id = root.identity().clone();
        let states = |roots: &Roots| -> Vec<ShareState> {
            roots.list()[0].shares.iter().map(|share| share.state).collect()
        };
        assert_eq!(states(&roots), [ShareState::Waiting, ShareState::Waiting]);
        assert!(roots.take_share(id.clone(), lee).await.is_err());
        let (number, share, left) = roots.take_share(id.clone(), kim.clone()).await.unwrap();
        assert_eq!((number, left), (2, 1));
        let again = roots.take_share(id.clone(), kim).await.unwrap_err();
        assert!(again.contains("already") && !again.contains(&share), "{again}");
        assert_eq!(states(&roots), [ShareState::Waiting, ShareState::Taken]);

        // After a restart, only the record is left.
        let text = fs::read_to_string(directory.path().join(ROOTS_FILE)).unwrap();
        assert!(!text.contains(&share));
        let restarted = self::roots(directory.path());
        *restarted.entries.lock() = toml::from_str::<RootsFile>(&text).unwrap().root;
        let entry = restarted.entries.lock()[0].clone();
        restarted.open_entry(&entry).unwrap();
        assert_eq!(states(&restarted), [ShareState::Lost, ShareState::Taken]);
        let late = restarted.take_share(id, ada).await.unwrap_err();
        assert!(late.contains("is lost"), "{late}");
    }

    #[test]
    fn a_record_of_an_earlier_version_is_read() {
        let text = "[[root]]\nid = \
                    \"shamir:00000000000000000000000000000000\"\n\n[root.spec]\nprovider = \
                    \"shamir\"\npath = \"/etc/keyward/shares.root\"\nneeded = 2\nshares = 3\n";
        let record: RootsFile = toml::from_str(text).unwrap();
        assert!(record.root[0].shares.is_empty());
        // A root without keepers is written as in earlier versions.
        assert!(!toml::to_string_pretty(&record).unwrap().contains("keeper"));
    }
}
