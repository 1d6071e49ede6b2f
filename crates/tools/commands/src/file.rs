//! `keyward file`: envelope encryption of files of any size, as a stream, in the message format of
//! the AWS Encryption SDK.

use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Subcommand;
use keyward_api::actions::calls;
use keyward_client::esdk::{
    self, DataKey, DataKeyOpener, DataKeySource, DecryptOptions, EncryptOptions, EncryptedDataKey,
    EncryptionContext, EsdkError, PlaintextDataKey, Suite,
};
use keyward_client::{Client, DetailedError, region_independent_key_id};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::output::{self, Format, errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, progress};
use rustix::fs::{AtFlags, CWD, OFlags};
use serde_json::json;
use tokio::runtime::Handle;

use super::keys::{context_map, parse_pair};
use crate::Request;

const INCORRECT_KEY: &str = "IncorrectKeyException";

/// The commands of `keyward file`.
#[derive(Subcommand)]
pub enum FileCommand {
    /// Encrypt a file
    #[command(after_help = "Examples:
  keyward file encrypt --key-id alias/app backup.tar            writes backup.tar.kwd
  keyward file encrypt --key-id alias/app --context tenant=a in.bin -o out.bin
  tar c data | keyward file encrypt --key-id alias/app - -o data.kwd")]
    Encrypt {
        /// Key to encrypt with: id, ARN or alias
        #[arg(long)]
        key_id: String,
        /// File to encrypt; `-` is standard input
        input: PathBuf,
        /// Output file; `-` is standard output [default: INPUT.kwd]
        #[arg(short, long)]
        out: Option<PathBuf>,
        /// Encryption context, which is authenticated but not secret. Can be given several times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Sign the message (algorithm suite 0x0578). This is the default
        #[arg(long, overrides_with = "unsigned")]
        signed: bool,
        /// Do not sign, which is faster. Whoever can decrypt the file can then forge another one
        #[arg(long)]
        unsigned: bool,
        /// Replace an existing output file
        #[arg(long)]
        force: bool,
    },
    /// Decrypt a file
    #[command(
        after_help = "Example:\n  keyward file decrypt backup.tar.kwd      writes backup.tar"
    )]
    Decrypt {
        /// File to decrypt; `-` is standard input
        input: PathBuf,
        /// Output file; `-` is standard output [default: INPUT without .kwd]
        #[arg(short, long)]
        out: Option<PathBuf>,
        /// Only decrypt a message whose encryption context contains this pair. Can be given several
        /// times
        #[arg(long = "context", value_name = "NAME=VALUE", value_parser = parse_pair)]
        context: Vec<(String, String)>,
        /// Only decrypt a message under this key: id, ARN or alias. Can be given several times [default: any key
        /// of your own account]
        #[arg(long = "key-id", value_name = "KEY")]
        key_ids: Vec<String>,
        /// Replace an existing output file
        #[arg(long)]
        force: bool,
    },
    /// Show the header of an encrypted file. Nothing in it is authenticated
    #[command(name = "show")]
    Inspect {
        /// Encrypted file; `-` is standard input
        input: PathBuf,
    },
}

/// Generates and decrypts data keys with blocking calls, for the thread that streams.
struct KmsDataKeys {
    client: Arc<Client>,
    runtime: Handle,
    /// The key to encrypt with, or the keys to decrypt with.
    key_ids: Vec<String>,
    /// The account whose keys decrypt if no key is named.
    account: String,
}

#[derive(Debug, thiserror::Error)]
enum DataKeyError {
    #[error(transparent)]
    Call(#[from] DetailedError),
    #[error(transparent)]
    Length(#[from] EsdkError),
    #[error("the data key was not encrypted with a KMS key")]
    NoKey,
    #[error("that key belongs to another account than yours, {0}")]
    OtherAccount(String),
}

impl DataKeySource for KmsDataKeys {
    type Error = DataKeyError;

    fn generate(&mut self, context: &EncryptionContext) -> Result<DataKey, DataKeyError> {
        let request = v1::GenerateDataKeyRequest {
            key_id: self.key_ids.concat(),
            encryption_context: context.clone(),
            key_spec: Some("AES_256".to_owned()),
            ..v1::GenerateDataKeyRequest::default()
        };
        let response = self.runtime.block_on(self.client.call(request))?;
        let plaintext = zeroize::Zeroizing::new(response.plaintext);
        Ok(DataKey {
            plaintext: PlaintextDataKey::from_slice(&plaintext)?,
            ciphertext_blob: response.ciphertext_blob,
            key_arn: response.key_id,
        })
    }
}

impl DataKeyOpener for KmsDataKeys {
    type Error = DataKeyError;

    fn open(
        &mut self,
        encrypted: &EncryptedDataKey,
        context: &EncryptionContext,
    ) -> Result<PlaintextDataKey, DataKeyError> {
        let decrypt = |key_id: &str| {
            let request = v1::DecryptRequest {
                ciphertext_blob: encrypted.ciphertext.clone(),
                encryption_context: context.clone(),
                key_id: Some(key_id.to_owned()),
                ..v1::DecryptRequest::default()
            };
            self.runtime.block_on(self.client.call(request))
        };
        // In this Region, the related multi-Region key decrypts the data key as well. The AWS
        // Encryption SDK's keyrings for multi-Region keys have the same rule (specification, "AWS
        // KMS MRK aware symmetric keyring").
        let own = encrypted.key_arn().map(region_independent_key_id);
        let mut key_ids = self.key_ids.iter().map(String::as_str);
        let mut response = decrypt(key_ids.next().or(own).ok_or(DataKeyError::NoKey)?);
        for key_id in key_ids {
            response = response.or_else(|first| match decrypt(key_id) {
                Err(error) if error.code.as_deref() == Some(INCORRECT_KEY) => Err(first),
                result => result,
            });
        }
        let response = response?;
        let plaintext = zeroize::Zeroizing::new(response.plaintext);
        // Anybody can write a file under a key of their own, let others use that key, and put any ARN into the header.
        if self.key_ids.is_empty() && response.key_id.split(':').nth(4) != Some(&self.account) {
            return Err(DataKeyError::OtherAccount(self.account.clone()));
        }
        Ok(PlaintextDataKey::from_slice(&plaintext)?)
    }
}

/// Where the output is written.
enum Output {
    Stdout,
    /// A device or a pipe, which is written to and never replaced.
    Device(File),
    /// A file that gets the name `target` once it is complete. Until then it has no name, so that
    /// nothing is left if this process is killed. Only if the file system does not support unnamed
    /// files, the incomplete file is named `temporary_path`.
    File {
        file: File,
        temporary_path: PathBuf,
        is_named: bool,
        target: PathBuf,
    },
}

impl Output {
    fn open(target: &Path, force: bool) -> Result<Self, Failure> {
        if target == Path::new("-") {
            return Ok(Self::Stdout);
        }
        if target.exists() && !force {
            return Err(Failure::new(format!("{} already exists", target.display()))
                .next("--force replaces it, -o names another file"));
        }
        // Follows a symbolic link, so that its target is replaced and not the link.
        let target = target.canonicalize().unwrap_or_else(|_| target.to_owned());
        let failed = |e: std::io::Error| cannot_write(&target, &e);
        let mut options = OpenOptions::new();
        options.write(true).mode(0o600);
        if fs::metadata(&target).is_ok_and(|metadata| !metadata.is_file()) {
            return Ok(Self::Device(options.open(&target).map_err(failed)?));
        }
        let mut temporary_path = target.as_os_str().to_owned();
        temporary_path.push(format!(".{}.part", std::process::id()));
        let temporary_path = PathBuf::from(temporary_path);
        let directory = target.parent().filter(|directory| *directory != Path::new(""));
        let unnamed = options
            .clone()
            .custom_flags(OFlags::TMPFILE.bits().cast_signed())
            .open(directory.unwrap_or(Path::new(".")));
        if let Ok(file) = unnamed {
            return Ok(Self::File { file, temporary_path, is_named: false, target });
        }
        let file = options.create_new(true).open(&temporary_path).map_err(failed)?;
        errln!(
            "the output is in {} until it is complete: remove that file if this process is killed",
            temporary_path.display()
        );
        Ok(Self::File { file, temporary_path, is_named: true, target })
    }

    fn finish(
        self,
        input: &Path,
        result: Result<esdk::Summary, EsdkError>,
    ) -> Result<esdk::Summary, Failure> {
        let failure = |error| failure(input, error);
        match (self, result) {
            (Self::Stdout, Err(EsdkError::Write(error))) => Err(output::write_error(&error)),
            (Self::Stdout | Self::Device(_), result) => result.map_err(failure),
            (Self::File { file, temporary_path, is_named, target }, Ok(summary)) => {
                let named = file.sync_all().and_then(|()| {
                    if !is_named {
                        // A link cannot replace an existing file. Renaming can.
                        let unnamed = format!("/proc/self/fd/{}", file.as_raw_fd());
                        rustix::fs::linkat(
                            CWD,
                            unnamed,
                            CWD,
                            &temporary_path,
                            AtFlags::SYMLINK_FOLLOW,
                        )?;
                    }
                    fs::rename(&temporary_path, &target)
                });
                named.map_err(|e| {
                    drop(fs::remove_file(&temporary_path));
                    cannot_write(&target, &e)
                })?;
                Ok(summary)
            }
            (Self::File { temporary_path, is_named, .. }, Err(error)) => {
                if is_named {
                    drop(fs::remove_file(temporary_path));
                }
                Err(failure(error))
            }
        }
    }
}

fn cannot_write(target: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}", target.display()))
}

/// Returns the failure for an error. If the service rejected a call, the exit status is that of the
/// call.
fn failure(input: &Path, error: EsdkError) -> Failure {
    let cause = match &error {
        EsdkError::KeySource(source) | EsdkError::KeyOpener { source, .. } => source.downcast_ref(),
        _ => None,
    };
    let how_to_accept =
        "if you trust whoever can encrypt with the file's key, pass that key's ARN as --key-id";
    let rejected_call = match cause {
        Some(DataKeyError::Call(call)) => Some(call.clone()),
        Some(DataKeyError::OtherAccount(_)) => {
            return Failure::from_error(error).next(how_to_accept);
        }
        _ => None,
    };
    match rejected_call {
        Some(call) if call.code.as_deref() == Some(INCORRECT_KEY) => {
            Failure::from(call).with_message_of(&error).next(how_to_accept)
        }
        Some(call) => Failure::from(call).with_message_of(&error),
        None if matches!(error, EsdkError::Write(_) | EsdkError::KeySource(_)) => {
            Failure::from_error(error)
        }
        None if input == Path::new("-") => Failure::from_error(error).about("standard input"),
        None => Failure::from_error(error).about(input.display()),
    }
}

impl Write for &Output {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        match self {
            Output::Stdout => output::write(bytes).map(|()| bytes.len()),
            Output::Device(file) | Output::File { file, .. } => (&*file).write(bytes),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        match self {
            Output::Stdout => Ok(()),
            Output::Device(file) | Output::File { file, .. } => (&*file).flush(),
        }
    }
}

fn open_input(path: &Path) -> Result<(Box<dyn Read + Send>, Option<u64>), Failure> {
    if path == Path::new("-") {
        return Ok((Box::new(std::io::stdin()), None));
    }
    let open = || -> std::io::Result<(File, u64)> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(std::io::Error::other(
                "it is a directory; pack it first, for example with tar",
            ));
        }
        Ok((file, metadata.len()))
    };
    let (file, len) =
        open().map_err(|e| Failure::new(format!("cannot read {}: {e}", path.display())))?;
    Ok((Box::new(BufReader::with_capacity(256 * 1024, file)), Some(len)))
}

pub async fn file(
    connect: &ConnectArgs,
    format: Format,
    command: FileCommand,
) -> Result<(), Failure> {
    if let FileCommand::Inspect { input } = &command {
        return print_header(input, format);
    }
    let client = Arc::new(connect.client()?);
    let runtime = Handle::current();
    let (to_stdout, summary, target) = match command {
        FileCommand::Inspect { .. } => return Ok(()),
        FileCommand::Encrypt { key_id, input, out, context, signed, unsigned, force } => {
            let target = match out {
                Some(out) => out,
                None if input == Path::new("-") => PathBuf::from("-"),
                None => {
                    let mut name = input.clone().into_os_string();
                    name.push(".kwd");
                    PathBuf::from(name)
                }
            };
            let mut options = EncryptOptions::new(if signed || !unsigned {
                Suite::CommitSigned
            } else {
                Suite::Commit
            });
            options.context = context_map(context)?;
            let (reader, total) = open_input(&input)?;
            let output = Output::open(&target, force)?;
            let mut service =
                KmsDataKeys { client, runtime, key_ids: vec![key_id], account: String::new() };
            let work = move || {
                let entropy = RealEnv.entropy();
                let on_progress = progress(total, "encrypting");
                let result =
                    esdk::encrypt(&mut service, &options, &*entropy, reader, &output, on_progress);
                output.finish(&input, result)
            };
            (target == Path::new("-"), RealEnv.blocking(work).await?, target)
        }
        FileCommand::Decrypt { input, out, context, key_ids, force } => {
            let target = match out {
                Some(out) => out,
                None => default_output(&input)?,
            };
            let options = DecryptOptions {
                required_context: context_map(context)?,
                ..DecryptOptions::default()
            };
            let (reader, total) = open_input(&input)?;
            let output = Output::open(&target, force)?;
            let account = match key_ids.is_empty() {
                true => Box::pin(client.act(Request::new(calls::GetCallerIdentity))).await?.account,
                false => String::new(),
            };
            let mut service = KmsDataKeys { client, runtime, key_ids, account };
            let work = move || {
                let on_progress = progress(total, "decrypting");
                let result = esdk::decrypt(&mut service, &options, reader, &output, on_progress);
                output.finish(&input, result)
            };
            (target == Path::new("-"), RealEnv.blocking(work).await?, target)
        }
    };
    if !to_stdout {
        print_fields(
            format,
            &fields![
                File = target.display().to_string(),
                KeyArn = summary.key_arn,
                Suite = summary.suite.to_string(),
                PlaintextBytes = summary.plaintext_bytes,
                MessageBytes = summary.message_bytes
            ],
        );
    }
    Ok(())
}

fn default_output(input: &Path) -> Result<PathBuf, Failure> {
    if input == Path::new("-") {
        return Ok(PathBuf::from("-"));
    }
    match input.extension() {
        Some(extension) if extension == "kwd" => Ok(input.with_extension("")),
        _ => Err(Failure::usage(format!("{} does not end in .kwd", input.display()))
            .next("name the output file with -o")),
    }
}

fn print_header(input: &Path, format: Format) -> Result<(), Failure> {
    let (reader, _) = open_input(input)?;
    let header = esdk::inspect(reader).map_err(|error| failure(input, error))?;
    let keys: Vec<_> = header
        .encrypted_data_keys
        .iter()
        .map(|key| json!(key.key_arn().unwrap_or("(not a KMS key)")))
        .collect();
    print_fields(
        format,
        &fields![
            Suite = format!("{} {}", header.suite, header.suite.name()),
            MessageId = hex::encode(header.message_id),
            EncryptionContext = header.context,
            DataKeysOf = keys,
            FrameLength = header.frame_length
        ],
    );
    Ok(())
}
