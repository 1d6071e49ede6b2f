//! `keyward cluster prepare`: creates the secret and the keys that a founding needs.

use std::path::{Path, PathBuf};

use clap::Args;
use keyward_authority::{requested_key, signing_request, signing_request_for};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_node::bootstrap::inputs;
use keyward_node::files::write_durably;
use keyward_node::setup::{absolute, create_directory};
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{Failure, fields, pem};
use zeroize::Zeroizing;

/// The options of `keyward cluster prepare`.
#[derive(Args, Clone, Debug)]
pub struct PrepareArgs {
    /// Directory for the files. Files that exist are kept
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Fails if only the public part of a key exists. Nodes may have it, so it must not be replaced.
fn check_pair(private: &Path, public: &Path) -> Result<(), Failure> {
    if private.exists() || !public.exists() {
        return Ok(());
    }
    Err(Failure::new(format!("{} exists, but its private key does not", public.display()))
        .next(format!("put {} back, or remove the public key for a new pair", private.display())))
}

/// Creates NAME.key unless it exists, and NAME.pub for it.
fn key_pair(directory: &Path, name: &str) -> Result<[PathBuf; 2], Failure> {
    let [private, public] = ["key", "pub"].map(|ending| directory.join(format!("{name}.{ending}")));
    check_pair(&private, &public)?;
    if !private.exists() {
        create_key(&private)?;
    }
    write_durably(&public, pem::encode("PUBLIC KEY", &public_part(&private)?).as_bytes(), 0o644)?;
    Ok([private, public])
}

/// Writes a new private key. Fails if the file exists.
pub fn create_key(file: &Path) -> Result<(), Failure> {
    if file.exists() {
        return Err(Failure::new(format!("{} already exists", file.display())));
    }
    let (key, _) = signing_request().map_err(Failure::from_error)?;
    write_durably(file, pem::encode("PRIVATE KEY", &key).as_bytes(), 0o600)
}

/// Returns the public part of the private key in a file.
pub fn public_part(file: &Path) -> Result<Vec<u8>, Failure> {
    let key = Input::file(file, Kind::PEM)?.private_key()?;
    let key = signing_request_for(&key.der).and_then(|request| requested_key(&request));
    key.map_err(|error| Failure::from_error(error).about(file.display()))
}

/// Creates the files that do not exist. Returns the paths of the secret, and of the private and the public key of
/// the operator, the backup job and the recovery key.
pub fn prepare_files(directory: &Path) -> Result<[PathBuf; 7], Failure> {
    create_directory(directory, 0o700)?;
    let secret = directory.join("bootstrap.secret");
    if inputs::secret(Some(&secret))?.is_none() {
        let mut bytes = Zeroizing::new([0; 32]);
        RealEnv.entropy().fill(&mut *bytes);
        let digits = Zeroizing::new(hex::encode(&bytes[..]));
        write_durably(&secret, &Zeroizing::new([digits.as_bytes(), b"\n"].concat()), 0o600)?;
    }
    let [operator_key, operator_public] = key_pair(directory, "operator")?;
    let [backup_key, backup_public] = key_pair(directory, "backup")?;
    let [recovery_key, recovery_public] =
        ["recovery.key", "recovery.key.pub"].map(|name| directory.join(name));
    // Its private part belongs offline, so it may be gone.
    if !recovery_public.exists() {
        keyward_node::recovery_key::create(&recovery_key, None, None)?;
    }
    Ok([
        secret,
        operator_key,
        operator_public,
        backup_key,
        backup_public,
        recovery_key,
        recovery_public,
    ])
}

/// Creates the files, and prints where each one goes.
pub fn prepare(args: &PrepareArgs, format: Format) -> Result<(), Failure> {
    let directory = absolute(&args.directory)?;
    let [
        secret,
        operator_key,
        operator_public,
        backup_key,
        backup_public,
        recovery_key,
        recovery_public,
    ] = prepare_files(&directory)?;
    match format {
        Format::Json => print_fields(
            format,
            &fields![
                Secret = secret,
                OperatorKey = operator_key,
                OperatorPublicKey = operator_public,
                BackupKey = backup_key,
                BackupPublicKey = backup_public,
                RecoveryKey = recovery_key,
                RecoveryPublicKey = recovery_public
            ],
        ),
        Format::Table => outln!(
            "The files are in {0}.

  For each node, as settings of [bootstrap]:
    bootstrap.secret   secret_file (mode 0600)
    operator.pub       operator_key
    backup.pub         backup_key
    recovery.key.pub   recovery_key
  Never for a node:
    operator.key       stays with the operator
    backup.key         goes to the machine that runs `keyward backup run`
    recovery.key       goes offline after the next step; it opens every snapshot

Start the nodes. Then found the Region, fetch the operator's certificate, and pin the Region in the recovery key:
  keyward cluster found --endpoint HOST:PORT,HOST:PORT,HOST:PORT --secret-file {0}/bootstrap.secret
  keyward cluster claim --endpoint HOST:PORT --secret-file {0}/bootstrap.secret \\
    --key {0}/operator.key --recovery-key {0}/recovery.key --out {0}",
            directory.display()
        ),
    }
    Ok(())
}
