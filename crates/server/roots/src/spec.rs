//! The root providers: one type for each, with its section of the configuration, its options on the
//! command line, and how to open it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{
    ArgonParams, FileRoot, PassphraseRoot, RootError, RootProvider, SecretVec, ShamirRoot, Shares,
};
use keyward_input::{Bytes, Input, Kind, earlier_readings};
use keyward_model::root_kinds::{FILE, PEERS};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};

use crate::aws_kms::{AwsKmsOptions, Needs};
use crate::pkcs11::Pkcs11Options;
use crate::tpm::TpmOptions;

/// A root: its provider, and where its key is.
///
/// A new provider needs a variant here, a type with its options, and an implementation of
/// `RootOptions`.
#[derive(Clone, Debug, Subcommand, Deserialize, Serialize)]
#[serde(tag = "provider", rename_all = "lowercase")]
pub enum RootSpec {
    /// A key of which each other node holds a half
    Peers(PeersOptions),
    /// A key in a file with mode 0600
    File(FileOptions),
    /// A key that is derived from a passphrase
    Passphrase(PassphraseOptions),
    /// A key in a PKCS#11 token
    Pkcs11(Pkcs11Options),
    /// A key that is split into shares (Shamir's secret sharing)
    Shamir(ShamirOptions),
    /// A key that is sealed to a TPM 2.0
    Tpm(TpmOptions),
    /// A key in AWS KMS, or in another Region of Keyward
    #[serde(rename = "aws-kms")]
    AwsKms(AwsKmsOptions),
}

/// A root that was opened or created.
pub struct OpenedRoot {
    pub provider: Arc<dyn RootProvider>,
    pub shamir: Option<ShamirParts>,
    /// The Regions that a root in another Region needs.
    pub needs: Option<Needs>,
}

/// A Shamir root, and its shares if it was just created.
pub struct ShamirParts {
    pub root: Arc<ShamirRoot>,
    pub shares: Option<Shares>,
}

impl<P: RootProvider> From<P> for OpenedRoot {
    fn from(provider: P) -> Self {
        Self { provider: Arc::new(provider), shamir: None, needs: None }
    }
}

/// The options of one provider.
pub trait RootOptions {
    /// Opens the root. With `create`, creates it if it does not exist. Without `allow_unlocked`,
    /// fails if the memory for the root key cannot be locked. Blocks.
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure>;

    /// Fails if no new root can have these options.
    fn check_new(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the paths in these options.
    fn paths(&mut self) -> Vec<&mut PathBuf>;

    /// Describes where the root is, without secrets.
    fn location(&self) -> String;

    /// Returns the file that a node creates with the root at its first start.
    fn new_file(&self) -> Option<&Path> {
        None
    }
}

impl RootSpec {
    fn options(&self) -> &dyn RootOptions {
        match self {
            Self::Peers(options) => options,
            Self::File(options) => options,
            Self::Passphrase(options) => options,
            Self::Pkcs11(options) => options,
            Self::Shamir(options) => options,
            Self::Tpm(options) => options,
            Self::AwsKms(options) => options,
        }
    }

    /// Returns the name of the provider.
    pub const fn provider(&self) -> &'static str {
        match self {
            Self::Peers(_) => PEERS,
            Self::File(_) => FILE,
            Self::Passphrase(_) => "passphrase",
            Self::Pkcs11(_) => "pkcs11",
            Self::Shamir(_) => "shamir",
            Self::Tpm(_) => "tpm",
            Self::AwsKms(_) => "aws-kms",
        }
    }

    fn options_mut(&mut self) -> &mut dyn RootOptions {
        match self {
            Self::Peers(options) => options,
            Self::File(options) => options,
            Self::Passphrase(options) => options,
            Self::Pkcs11(options) => options,
            Self::Shamir(options) => options,
            Self::Tpm(options) => options,
            Self::AwsKms(options) => options,
        }
    }

    /// Opens the root. With `create`, creates it if it does not exist. Blocks.
    pub fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        self.options().open(create, allow_unlocked)
    }

    /// Fails if no new root can have these options.
    pub fn check_new(&self) -> Result<(), Failure> {
        self.options().check_new()
    }

    /// Returns the paths in the options.
    pub fn paths(&mut self) -> Vec<&mut PathBuf> {
        self.options_mut().paths()
    }

    /// Returns a relative path in the options, if there is one.
    pub fn relative_path(&self) -> Option<PathBuf> {
        self.clone().paths().into_iter().find(|path| path.is_relative()).map(|path| path.clone())
    }

    /// Describes where the root is, without secrets.
    pub fn location(&self) -> String {
        self.options().location()
    }

    /// Returns the file that a node creates with the root at its first start.
    pub fn new_file(&self) -> Option<&Path> {
        self.options().new_file()
    }

    fn own_file(&self) -> Option<&Path> {
        match self {
            Self::Shamir(options) => Some(&options.path),
            _ => self.new_file(),
        }
    }

    /// Finds this root's files if `named_in` is on another machine's disk, which is mounted here.
    /// The same paths on this machine are those of its own root.
    pub fn on_disk_of(mut self, named_in: &Path) -> Self {
        let below = |mount: &Path, path: &Path| {
            Some(mount.join(path.strip_prefix("/").ok()?)).filter(|moved| moved.is_file())
        };
        let named_in = real_path(named_in);
        let has_root = |mount: &&Path| self.own_file().and_then(|it| below(mount, it)).is_some();
        if let Some(mount) = named_in.ancestors().find(has_root) {
            for path in self.paths() {
                if let Some(moved) = below(mount, path) {
                    *path = moved;
                }
            }
        }
        self
    }

    /// Returns this root's own file if `other` names it too, under any name.
    pub fn file_used_by(&self, other: &Self) -> Option<&Path> {
        let own = self.own_file()?;
        let (real, mut other) = (real_path(own), other.clone());
        let is_used = other.paths().into_iter().any(|path| real_path(path) == real);
        is_used.then_some(own)
    }
}

/// Resolves the links in a path, also if its file is missing.
fn real_path(path: &Path) -> PathBuf {
    let in_directory = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(in_directory).unwrap_or_else(|| path.to_owned())
}

/// A key of which each other node holds a half. It has no options, because its file is in the data directory.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PeersOptions {}

impl RootOptions for PeersOptions {
    fn open(&self, _: bool, _: bool) -> Result<OpenedRoot, Failure> {
        Err(Failure::new("only another node or the recovery key unlocks this root"))
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        Vec::new()
    }

    fn location(&self) -> String {
        "split with the other nodes".to_owned()
    }
}

/// A key in a file.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct FileOptions {
    /// The key file, with mode 0600; created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub path: PathBuf,
}

impl RootOptions for FileOptions {
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        let entropy = RealEnv.entropy();
        let root = if create && !self.path.exists() {
            FileRoot::create(&self.path, entropy, allow_unlocked)
        } else {
            FileRoot::open(&self.path, entropy, allow_unlocked)
        };
        root.map(OpenedRoot::from).map_err(Failure::from_error)
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        vec![&mut self.path]
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn new_file(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

/// A key that is derived from a passphrase.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PassphraseOptions {
    /// File with the salt and the cost parameters; created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub params: PathBuf,
    /// File with mode 0600 that holds the passphrase
    ///
    /// In the configuration, it can be omitted. The node then reads the systemd credential
    /// `keyward-passphrase`, or prompts for the passphrase.
    #[arg(long, value_name = "FILE", required = true)]
    pub credential: Option<PathBuf>,
}

impl PassphraseOptions {
    /// Reads the passphrase from a credential file, a systemd credential or a prompt. Never from an
    /// argument.
    fn passphrase(&self) -> Result<Input, Failure> {
        let of_systemd = std::env::var_os("CREDENTIALS_DIRECTORY")
            .map(|directory| Path::new(&directory).join("keyward-passphrase"))
            .filter(|path| path.exists());
        if let Some(path) = self.credential.as_ref().or(of_systemd.as_ref()) {
            if self.params.exists() && path.try_exists().is_ok_and(|exists| !exists) {
                return Err(Failure::from_error(RootError::Missing { path: path.clone() }));
            }
            warn_if_exposed(path);
            return Ok(Input::file(path, Kind::SECRET)?);
        }
        let text = rpassword::prompt_password("Passphrase of the root: ").map_err(|e| {
            Failure::new(format!("cannot read the passphrase: {e}"))
                .next("set root.credential to a file with mode 0600 that holds the passphrase")
        })?;
        Ok(Input::memory("what you entered", &Bytes::new(text.into_bytes()), Kind::SECRET)?)
    }

    /// Opens the root with the passphrase, or else with what earlier releases made of it.
    fn open_existing(
        &self,
        file: &Input,
        allow_unlocked: bool,
    ) -> Result<PassphraseRoot, RootError> {
        let open = |passphrase: &Bytes| {
            let passphrase = SecretVec::new(passphrase.to_vec());
            PassphraseRoot::open(&self.params, &passphrase, RealEnv.entropy(), allow_unlocked)
        };
        let passphrase = file.secret();
        match open(&passphrase) {
            Err(error) if is_about_passphrase(&error) => {
                let (mut earlier, exact) = (earlier_readings(&passphrase), file.earlier_secret());
                earlier.retain(|reading| Some(reading) != exact.as_ref());
                exact.iter().chain(&earlier).find_map(|reading| open(reading).ok()).ok_or(error)
            }
            opened => opened,
        }
    }
}

pub fn warn_if_exposed(path: &Path) {
    if let Some(exposure) = keyward_input::exposure(path) {
        tracing::warn!("{exposure}");
    }
}

fn is_about_passphrase(error: &RootError) -> bool {
    matches!(error, RootError::WrongPassphrase { .. } | RootError::PassphraseLength { .. })
}

impl RootOptions for PassphraseOptions {
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        let file = self.passphrase()?;
        let root = if create && !self.params.exists() {
            file.check_secret_encoding()?;
            if let Some(doubt) = file.doubt_about_secret() {
                tracing::warn!("{doubt}");
            }
            let (secret, cost) = (SecretVec::new(file.secret().to_vec()), ArgonParams::default());
            PassphraseRoot::create(&self.params, &secret, cost, RealEnv.entropy(), allow_unlocked)
        } else {
            self.open_existing(&file, allow_unlocked)
        };
        root.map(OpenedRoot::from).map_err(|error| match file.doubt_about_secret() {
            _ if !is_about_passphrase(&error) => Failure::from_error(error),
            Some(doubt) => Failure::new(format!("{error} ({doubt})")),
            None => Failure::from_error(error).about(file.name()),
        })
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        std::iter::once(&mut self.params).chain(self.credential.as_mut()).collect()
    }

    fn location(&self) -> String {
        self.params.display().to_string()
    }

    fn new_file(&self) -> Option<&Path> {
        Some(&self.params)
    }
}

/// A key that is split into shares (Shamir's secret sharing). It can only be added to a running
/// node, which hands out the shares.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ShamirOptions {
    /// File that identifies the root; created if it does not exist. It holds no secret
    #[arg(long, value_name = "FILE")]
    pub path: PathBuf,
    /// Number of shares that unlock the root
    #[arg(long, required = true)]
    pub needed: Option<u8>,
    /// The number of shares. Only used to create the root.
    #[arg(skip)]
    pub shares: Option<u8>,
    /// Operator who keeps a share. Give it several times: a new root has one share for each keeper
    #[arg(long = "keeper", value_name = "ARN")]
    #[serde(skip)]
    pub keepers: Vec<String>,
}

impl RootOptions for ShamirOptions {
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        let entropy = RealEnv.entropy();
        let (root, shares) = if create && !self.path.exists() {
            let (Some(needed), Some(shares)) = (self.needed, self.shares) else {
                return Err(Failure::new(
                    "a new Shamir root needs `needed` and `shares`: how many shares unlock it, and \
                     how many there are",
                ));
            };
            ShamirRoot::create(&self.path, needed, shares, entropy, allow_unlocked)
                .map(|(root, shares)| (root, Some(shares)))
        } else {
            ShamirRoot::open(&self.path, entropy, allow_unlocked).map(|root| (root, None))
        }
        .map_err(Failure::from_error)?;
        let root = Arc::new(root);
        let provider: Arc<dyn RootProvider> = Arc::<ShamirRoot>::clone(&root);
        Ok(OpenedRoot { provider, shamir: Some(ShamirParts { root, shares }), needs: None })
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        vec![&mut self.path]
    }

    fn location(&self) -> String {
        self.path.display().to_string()
    }
}
