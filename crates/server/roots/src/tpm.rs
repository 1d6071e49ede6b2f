//! A root that is sealed to a TPM 2.0: its options, and the thread that calls the TPM.

mod device;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{RootBinding, RootError, RootFuture, Sealer, SecretVec, TpmRoot};
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};
use zeroize::Zeroizing;

use self::device::{Address, Sealed, Tpm, TpmError};
use crate::blocking;
use crate::spec::{OpenedRoot, RootOptions};

const DEVICE: &str = "/dev/tpmrm0";
const PCR_MAX: u8 = 23;
/// The size of the largest digest, which limits a TPM's passwords.
const PASSWORD_BYTES_MAX: usize = 64;
/// After an unseal, probes only read PCRs for this multiple of the time that the unseal took,
/// because other programs need the TPM too.
const REST_FACTOR: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(60);

/// A key that is sealed to a TPM 2.0.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TpmOptions {
    /// File with mode 0600 for the sealed key; created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub path: PathBuf,
    /// The TPM's device, or the Unix socket of swtpm [default: /dev/tpmrm0]
    #[arg(long, value_name = "FILE", conflicts_with = "port")]
    pub device: Option<PathBuf>,
    /// Port of swtpm on 127.0.0.1, instead of a device
    #[arg(long)]
    pub port: Option<u16>,
    /// PCRs (0 to 23, SHA-256) that must keep their present values. Updates of the firmware or the
    /// boot loader change them. A new root needs this choice, and with an empty list any system that boots opens it
    #[arg(long, value_name = "NUMBER,...", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=i64::from(PCR_MAX)))]
    pub pcrs: Option<Vec<u8>>,
    /// Bind no PCRs, so that any system that boots on the machine opens the root
    #[arg(long, conflicts_with = "pcrs")]
    #[serde(skip)]
    pub any_boot_state: bool,
    /// File with mode 0600 that holds the password of the TPM's owner, if it has one
    #[arg(long, value_name = "FILE")]
    pub owner_password_file: Option<PathBuf>,
    /// Timeout of a call to the TPM, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = blocking::timeout_seconds())]
    #[serde(default = "blocking::timeout_seconds")]
    pub timeout_seconds: u64,
}

impl TpmOptions {
    fn address(&self) -> Address {
        let device = || Address::Path(self.device.clone().unwrap_or_else(|| DEVICE.into()));
        self.port.map_or_else(device, Address::Port)
    }
}

impl RootOptions for TpmOptions {
    fn check_new(&self) -> Result<(), Failure> {
        let pcrs = self.pcrs.as_ref().ok_or_else(|| {
            Failure::new("a new TPM root needs a choice of the boot state that opens it").next(
                "`pcrs = [0, 7]` in [root] binds it to the firmware and to Secure Boot. With `pcrs = []`, any system \
                 that boots on the machine opens it. `root add` and `root rotate` take `--pcrs 0,7` or `--any-boot-state`",
            )
        })?;
        match pcrs.iter().find(|pcr| **pcr > PCR_MAX) {
            Some(pcr) => {
                Err(Failure::new(format!("there is no PCR {pcr}"))
                    .next(format!("use 0 to {PCR_MAX}")))
            }
            None => Ok(()),
        }
    }

    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        if self.device.is_some() && self.port.is_some() {
            return Err(Failure::new("name the TPM with either device or port"));
        }
        let is_new = create && !self.path.exists();
        if is_new {
            self.check_new()?;
        }
        let mut pcrs = self.pcrs.clone().unwrap_or_default();
        pcrs.sort_unstable();
        pcrs.dedup();
        let timeout = blocking::timeout(self.timeout_seconds)?;
        let tpm = Box::new(TpmSealer {
            options: self.clone(),
            pcrs,
            timeout,
            probing: Mutex::new(None),
            rest_until: Arc::default(),
            warning: OnceLock::new(),
        });
        let (path, entropy) = (&self.path, RealEnv.entropy());
        match is_new {
            true => blocking::open(TpmRoot::create(path, tpm, entropy, allow_unlocked)),
            false => blocking::open(TpmRoot::open(path, tpm, entropy, allow_unlocked)),
        }
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        let optional = self.device.iter_mut().chain(&mut self.owner_password_file);
        std::iter::once(&mut self.path).chain(optional).collect()
    }

    fn location(&self) -> String {
        format!("TPM {}, {}", self.address(), self.path.display())
    }

    fn new_file(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

type Running<T> = oneshot::Receiver<Result<T, RootError>>;

struct TpmSealer {
    options: TpmOptions,
    /// Sorted, and each once.
    pcrs: Vec<u8>,
    timeout: Duration,
    /// A call that its caller stopped waiting for. The next caller takes its result. So a TPM that
    /// hangs costs one thread, and one that is slower than a probe's timeout still passes probes.
    probing: Mutex<Option<Running<Option<SecretVec>>>>,
    rest_until: Arc<parking_lot::Mutex<Duration>>,
    warning: OnceLock<String>,
}

/// Names a storage key that may not last, and the PCRs that bind nothing or do not last.
fn warning(tpm: &Tpm, sealed: &Sealed) -> Result<String, TpmError> {
    let mut warnings = Vec::new();
    // A failure of this check must not keep the root closed.
    if tpm.needs_persistent_key(sealed).unwrap_or(true) {
        warnings.push(
            "whoever evicts the TPM's storage key at 0x81000001 destroys this root: to avoid that, \
             rotate to a root with owner_password_file"
                .to_owned(),
        );
    }
    for &pcr in &sealed.pcrs {
        let why = match pcr {
            10 => "changes while Linux runs with IMA, and the root then stays closed: leave it out",
            16 | 23 => {
                "binds nothing, because software can reset it: use those that this machine's firmware measures"
            }
            _ if tpm.is_measured(pcr)? => continue,
            _ => "binds nothing: this machine does not use it",
        };
        warnings.push(format!("PCR {pcr} {why}"));
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    Ok(warnings.join(". "))
}

fn failed(address: &Address, error: &TpmError) -> RootError {
    RootError::Unavailable(format!("TPM {address}: {error}"))
}

fn read_password(path: &Path) -> Result<Zeroizing<Vec<u8>>, RootError> {
    let file = Input::private_file(path, Kind::SECRET)?;
    match file.secret() {
        password if password.len() <= PASSWORD_BYTES_MAX => Ok(password.to_vec().into()),
        _ => Err(file.error("a TPM's password has at most 64 bytes").into()),
    }
}

impl TpmSealer {
    /// Runs `work` on a thread that nobody joins, since a driver may block for minutes.
    fn start<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tpm) -> Result<T, TpmError> + Send + 'static,
    ) -> Result<Running<T>, RootError> {
        let (address, timeout) = (self.options.address(), self.timeout);
        let password_file = self.options.owner_password_file.clone();
        let run = move || {
            let password = password_file.as_deref().map(read_password).transpose()?;
            let tpm = Tpm { address, owner_password: password.unwrap_or_default(), timeout };
            work(&tpm).map_err(|error| failed(&tpm.address, &error))
        };
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("keyward-roots".to_owned());
        match thread.spawn(move || drop(sender.send(run()))) {
            Ok(_) => Ok(receiver),
            Err(error) => Err(RootError::Unavailable(format!("cannot start a thread: {error}"))),
        }
    }

    /// Returns the result of a call, or fails if it is still running after the timeout.
    async fn wait<T: Send>(
        &self,
        call: &mut Running<T>,
    ) -> Result<Result<T, RootError>, RootError> {
        let ended = RealEnv.timeout(self.timeout, call).await;
        let ended = ended.ok_or_else(|| failed(&self.options.address(), &TpmError::Timeout))?;
        Ok(ended.unwrap_or_else(|_| Err(RootError::Unavailable("its thread has ended".into()))))
    }

    fn pcrs(&self) -> String {
        format!("{:?}", self.pcrs)
    }

    fn sealed(&self, binding: &RootBinding) -> Result<Sealed, RootError> {
        let path = &self.options.path;
        let invalid = |name: &str| RootError::Params {
            path: path.clone(),
            what: format!("`{name}` is missing or invalid"),
        };
        let bound = binding.get("pcrs").ok_or_else(|| invalid("pcrs"))?;
        if *bound != self.pcrs() {
            return Err(RootError::Unavailable(format!(
                "{} is sealed to the PCRs {bound}, but pcrs is {}: set it back, and choose others \
                 with `keyward root rotate` and a new path",
                path.display(),
                self.pcrs()
            )));
        }
        let bytes = |name: &str| {
            binding.get(name).and_then(|text| hex::decode(text).ok()).ok_or_else(|| invalid(name))
        };
        Ok(Sealed {
            storage_key: bytes("storage_key")?,
            public: bytes("public")?,
            private: bytes("private")?,
            pcrs: self.pcrs.clone(),
        })
    }
}

impl Sealer for TpmSealer {
    fn seal(&self, secret: SecretVec) -> RootFuture<'_, RootBinding> {
        Box::pin(async move {
            let pcrs = self.pcrs.clone();
            let mut call = self.start(move |tpm| tpm.seal(secret.expose(), &pcrs))?;
            let sealed = self.wait(&mut call).await??;
            Ok(RootBinding::from([
                ("pcrs".to_owned(), self.pcrs()),
                ("storage_key".to_owned(), hex::encode(sealed.storage_key)),
                ("public".to_owned(), hex::encode(sealed.public)),
                ("private".to_owned(), hex::encode(sealed.private)),
            ]))
        })
    }

    fn unseal<'a>(&'a self, binding: &'a RootBinding) -> RootFuture<'a, SecretVec> {
        Box::pin(async move {
            let sealed = self.sealed(binding)?;
            let mut call = self.start(move |tpm| {
                Ok((SecretVec::new(tpm.unseal(&sealed)?.to_vec()), warning(tpm, &sealed)?))
            })?;
            let (secret, warning) = self.wait(&mut call).await??;
            self.warning.get_or_init(|| warning);
            Ok(secret)
        })
    }

    fn probe<'a>(&'a self, binding: &'a RootBinding) -> RootFuture<'a, Option<SecretVec>> {
        Box::pin(async move {
            let (sealed, rest_until) = (self.sealed(binding)?, Arc::clone(&self.rest_until));
            let probe = move |tpm: &Tpm| {
                let (began, mut rest_until) = (RealEnv.boot_now(), rest_until.lock());
                if began < *rest_until && tpm.has_same_pcrs(&sealed).unwrap_or(false) {
                    return Ok(None);
                }
                // After a failure, only unsealing shows that the root works again.
                *rest_until = Duration::ZERO;
                let secret = SecretVec::new(tpm.unseal(&sealed)?.to_vec());
                *rest_until = began + REST_MAX.min((RealEnv.boot_now() - began) * REST_FACTOR);
                Ok(Some(secret))
            };
            let mut probing = self.probing.lock().await;
            let call = probing.take().map_or_else(|| self.start(probe), Ok)?;
            let result = self.wait(probing.insert(call)).await?;
            *probing = None;
            result
        })
    }

    fn warning(&self) -> String {
        self.warning.get().cloned().unwrap_or_default()
    }
}
