//! `keyward break-glass`: emergency access that several people open together. These commands can write or read
//! shares. `keyward_commands::break_glass` has those that only call a Region.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::{Subcommand, value_parser};
use keyward_api::actions::{calls, parameters as p};
use keyward_commands::access::{Actions, Request};
use keyward_commands::break_glass::BreakGlassCall;
use keyward_commands::risks;
use keyward_model::{AccountId, Risk};
use keyward_terminal::output::{Format, check_secret_output, outln, print_done, print_json};
use keyward_terminal::{ConnectArgs, Failure, NewFile};
use zeroize::Zeroizing;

use crate::shares;

/// The file that marks shares whose seal the Region has not acknowledged. Only such shares are used
/// again, so that a new seal never makes old shares valid.
const PENDING_FILE: &str = "not-sealed-yet";

/// The commands of `keyward break-glass`.
#[derive(Subcommand)]
pub enum BreakGlassCommand {
    /// Name the keepers who can open break-glass together. Replaces the earlier seal (operators only)
    #[command(after_help = "Example:
  keyward break-glass seal --threshold 2 --keeper user/ada --keeper user/bob --keeper user/eve

Each keeper needs a certificate of their own.

--shares and --out seal with a secret instead, which is split into files. That needs --sealer-sees-shares. Give
each file to another person, and delete your copies. If the command fails or needs an approval, repeat it with the same
options: it then uses the shares that it has written.")]
    Seal {
        /// A keeper: user/NAME of the account, or an ARN. Repeat it for each (2 to 16)
        #[arg(long = "keeper", value_name = "PRINCIPAL", required_unless_present = "shares")]
        keepers: Vec<String>,
        /// Number of keepers or shares that open break-glass (at least 2)
        #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u8).range(2..=16))]
        threshold: u8,
        /// Number of shares (2 to 16), in place of keepers
        #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u8).range(2..=16))]
        #[arg(requires = "out", conflicts_with = "keepers")]
        shares: Option<u8>,
        /// Directory for the files share-1, share-2 and so on
        #[arg(long, value_name = "DIR", requires = "shares", conflicts_with = "keepers")]
        out: Option<PathBuf>,
        /// Take the risk that whoever runs this command keeps a copy of the shares
        #[arg(long, requires = "shares", conflicts_with = "keepers")]
        sealer_sees_shares: bool,
        /// How long break-glass stays open, in seconds [default: 3600]
        #[arg(long, value_name = "SECONDS")]
        valid: Option<u32>,
    },
    /// Print an administrator's credentials for the AWS CLI, and raise the alarm. Works once for
    /// each seal
    #[command(after_help = "Examples:
  keyward break-glass open --reason \"incident 42\" --cert ada.pem --key ada.key
  keyward break-glass open shares/share-1 shares/share-3 shares/share-4 --reason \"incident 42\"

Each keeper runs the first command, all within an hour. The last one that is needed gets the credentials.

Calls with --cert. With --account, or without --cert, it calls with --operator-cert.")]
    Open {
        /// Files with one share each, if the seal has shares
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Reason, for the audit trail
        #[arg(long)]
        reason: String,
    },
    #[command(flatten)]
    Call(BreakGlassCall),
}

impl BreakGlassCommand {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        account: Option<AccountId>,
    ) -> Result<(), Failure> {
        let actions = match self {
            Self::Open { .. } if account.is_none() && connect.cert.is_some() => {
                Actions::as_principal(connect)?
            }
            _ => Actions::as_operator(connect, account)?,
        };
        match self {
            Self::Seal {
                shares: Some(shares),
                out: Some(out),
                threshold,
                valid,
                sealer_sees_shares,
                ..
            } => {
                if !sealer_sees_shares {
                    risks::refuse_if_new(&connect.operator()?, Risk::BreakGlassShares, "").await?;
                }
                let digest = prepare_shares(&out, shares, threshold)?;
                let request = Request::new(calls::SealBreakGlass)
                    .with(p::SecretSha256, &digest)
                    .optional(p::DurationSeconds, valid);
                actions.call(request).await?;
                let pending = out.join(PENDING_FILE);
                fs::remove_file(&pending).map_err(|e| {
                    Failure::new(format!("cannot delete {}: {e}", pending.display()))
                        .next("break-glass is sealed: delete the file yourself")
                })?;
                let done = format!(
                    "sealed: any {threshold} of the {shares} files in {} open break-glass. Give \
                     each to another person, and delete your copies",
                    out.display()
                );
                if sealer_sees_shares {
                    risks::record(&connect.operator()?, Risk::BreakGlassShares, "").await?;
                }
                print_done(actions.format, &done);
                Ok(())
            }
            Self::Seal { keepers, threshold, valid, .. } => {
                let mut arns = Vec::new();
                for keeper in &keepers {
                    let (kind, name) = keeper.split_once('/').unwrap_or(("user", keeper));
                    let is_arn = keeper.starts_with("arn:");
                    arns.push(actions.arn(kind, if is_arn { keeper } else { name }).await?);
                }
                let request = Request::new(calls::SealBreakGlass)
                    .list(p::Keepers, &arns)
                    .optional(p::Threshold, Some(threshold))
                    .optional(p::DurationSeconds, valid);
                let done = format!(
                    "sealed: any {threshold} of the {} keepers open break-glass",
                    arns.len()
                );
                actions.change(request, &done).await
            }
            Self::Open { files, reason } => open(&actions, &files, &reason).await,
            Self::Call(command) => command.run(&actions).await,
        }
    }
}

async fn open(actions: &Actions, files: &[PathBuf], reason: &str) -> Result<(), Failure> {
    let mut request = Request::new(calls::OpenBreakGlass).with(p::Reason, reason);
    if !files.is_empty() {
        request = request.with(p::Secret, shares::combine(files)?.as_str());
    }
    check_secret_output()?;
    let response = actions.call(request).await?;
    if let Some(credentials) = &response.credentials {
        let if_lost = "the credentials are lost: close break-glass, and seal it again";
        return actions.print_session(response.arn, credentials, if_lost);
    }
    match actions.format {
        Format::Json => print_json(&response),
        Format::Table => outln!(
            "not open yet: {} of the keepers have asked, and {} separate people are needed. Keepers \
             whose certificates one person could hold count once. Others must run `keyward break-glass open` before {}",
            response.consents.unwrap_or_default().len(),
            response.threshold.unwrap_or_default(),
            response.consent_expiration.as_deref().unwrap_or_default()
        ),
    }
    Ok(())
}

/// Writes new shares, unless the directory has pending ones. Returns the digest of the secret that
/// the files contain, in hex.
fn prepare_shares(directory: &Path, count: u8, threshold: u8) -> Result<String, Failure> {
    if threshold > count {
        return Err(Failure::usage(format!("--threshold {threshold} exceeds --shares {count}")));
    }
    let paths: Vec<_> = (1..=count).map(|n| directory.join(format!("share-{n}"))).collect();
    let pending = directory.join(PENDING_FILE);
    let options = format!("--shares {count} --threshold {threshold}");
    match fs::read_to_string(&pending) {
        Ok(earlier) if earlier == options => {}
        Ok(earlier) => {
            return Err(Failure::usage(format!(
                "{} has shares for {earlier}",
                directory.display()
            ))
            .next("pass these options again, or choose another directory"));
        }
        Err(_) => {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .map_err(|e| Failure::new(format!("cannot create {}: {e}", directory.display())))?;
            let files: Result<Vec<_>, _> =
                paths.iter().map(|path| NewFile::open(path, 0o600)).collect();
            for (file, share) in files?.into_iter().zip(shares::generate(count, threshold)?) {
                file.write(&Zeroizing::new([share.expose().expose(), b"\n"].concat()))?;
            }
            NewFile::open(&pending, 0o600)?.write(options.as_bytes())?;
        }
    }
    Ok(hex::encode(shares::sha256(shares::combine(&paths)?.as_bytes())))
}
