//! `keyward certificate`: renews the caller's own certificates.

use std::path::Path;

use clap::Subcommand;
use keyward_authority::CERTIFICATE_BACKDATED_MS;
use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::Timestamp;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, print_list};
use keyward_terminal::{AtomicFile, ConnectArgs, Failure, pem, replace_file, row};
use zeroize::Zeroizing;

/// The commands of `keyward certificate`.
#[derive(Subcommand)]
pub enum CertificateCommand {
    /// Renew the certificates of --cert and --operator-cert once only a third of their lifetime is
    /// left
    #[command(after_help = "Examples:
  keyward certificate renew
  17 3 * * *  root  keyward certificate renew      a line for /etc/cron.d: does nothing until it is time

The private key stays the same. The command replaces the certificate file and, if the Region's authority has changed,
the file of --ca.")]
    Renew {
        /// Renew the certificates now, however long they are still valid
        #[arg(long)]
        force: bool,
        /// Lifetime of the new certificates in seconds, at most the one that the operator chose
        /// [default: that of the old ones]
        #[arg(long, value_name = "SECONDS")]
        valid: Option<u32>,
    },
    /// Make a private key and a signing request, so that no operator ever has the key
    #[command(after_help = "Example:
  keyward certificate request --out carol      writes carol.key and carol.csr, and shows PublicKeySha256

Give carol.csr to an operator, for `keyward principal create --csr` or `principal renew --csr`. With the two-person rule,
give PublicKeySha256 to the approver, for `keyward approval approve ID --holder-key SHA256`. Otherwise your certificate
counts as that operator's.")]
    Request {
        /// Write the private key to PREFIX.key and the signing request to PREFIX.csr
        #[arg(long, value_name = "PREFIX")]
        out: std::path::PathBuf,
    },
}

pub async fn certificate(
    connect: &ConnectArgs,
    format: Format,
    command: CertificateCommand,
) -> Result<(), Failure> {
    let (force, valid) = match command {
        CertificateCommand::Renew { force, valid } => (force, valid),
        CertificateCommand::Request { out } => {
            return crate::certificate_files::write_request(&out, format);
        }
    };
    let mut rows = Vec::new();
    let pairs =
        [(&connect.cert, connect.config()), (&connect.operator_cert, connect.operator_config())];
    for (path, config) in pairs {
        let Some(path) = path else { continue };
        let (is_renewed, not_after) = renew(connect, path, config?, (force, valid)).await?;
        let at = prost_types::Timestamp { seconds: not_after.0.div_euclid(1000), nanos: 0 };
        rows.push(row![File = path, Renewed = is_renewed, NotAfter = date(Some(&at))]);
    }
    if rows.is_empty() {
        return Err(Failure::usage("no certificate is given")
            .next("pass it with --cert and --key (KEYWARD_CERT, KEYWARD_KEY)"));
    }
    print_list(format, "Certificates", &rows);
    Ok(())
}

/// Returns the certificate of the Region's current authority, DER.
pub async fn current_authority(client: &Client) -> Result<Vec<u8>, Failure> {
    let request = v1::GetCaCertificateRequest {};
    let call = client.call(request);
    Ok(call.await?.ca_certificate)
}

/// Renews the certificate if that is due, and follows a change of the Region's authority. Returns
/// whether it has renewed the certificate.
pub async fn keep_credentials_valid(
    connect: &ConnectArgs,
    authority: &[u8],
) -> Result<bool, Failure> {
    let (path, config) = match (&connect.operator_cert, &connect.operator_key) {
        (Some(path), Some(_)) => (Some(path), connect.operator_config()?),
        _ => (connect.cert.as_ref(), connect.config()?),
    };
    let (Some(path), Some(ca)) = (path, &connect.ca) else { return Ok(false) };
    let (is_renewed, _) = renew(connect, path, config, (false, None)).await?;
    follow_authority(ca, authority)?;
    Ok(is_renewed)
}

/// Replaces the content of a CA file, unless it has the Region's authority.
pub fn follow_authority(ca: &Path, authority: &[u8]) -> Result<(), Failure> {
    if !pem::authorities(ca)?.iter().any(|known| known == authority) {
        let replaced = match pem::has_more_than_certificates(ca) {
            true => Err(std::io::Error::other("it also holds a key")),
            false => replace_file(ca, pem::encode("CERTIFICATE", authority).as_bytes()),
        };
        replaced.map_err(|error| {
            Failure::new(format!(
                "cannot write the Region's new authority to {}: {error}",
                ca.display()
            ))
            .next("give the command a CA file of its own, in a directory that it may write to")
        })?;
    }
    Ok(())
}

/// Returns when the validity of a certificate (PEM) begins and ends.
pub(crate) fn validity_of(certificate: &[u8]) -> Option<(Timestamp, Timestamp)> {
    let chain =
        Input::memory("the certificate", certificate, Kind::PEM).and_then(|it| it.chain()).ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let [from, until] = [leaf.validity().not_before, leaf.validity().not_after]
        .map(|it| Timestamp(it.timestamp() * 1000));
    Some((from, until))
}

/// Returns the lifetime that was asked for a certificate with this validity.
pub fn lifetime_ms((not_before, not_after): (Timestamp, Timestamp)) -> i64 {
    (not_after.0 - not_before.0 - CERTIFICATE_BACKDATED_MS).max(1000)
}

/// Renews a certificate if that is due. Returns whether it was renewed, and its expiry.
async fn renew(
    connect: &ConnectArgs,
    path: &Path,
    config: ClientConfig,
    (force, valid): (bool, Option<u32>),
) -> Result<(bool, Timestamp), Failure> {
    let no_certificate = || Failure::new(format!("{} holds no certificate", path.display()));
    let (not_before, not_after) = validity_of(&config.certificate).ok_or_else(no_certificate)?;
    let now = Timestamp(RealEnv.wall_now_ms());
    let life = lifetime_ms((not_before, not_after));
    if !force && not_after.0 - now.0 > life / 3 {
        return Ok((false, not_after));
    }
    let key = Input::memory("the private key", &config.private_key, Kind::PEM)?.private_key()?.der;
    let request = keyward_authority::signing_request_for(&key).map_err(Failure::from_error)?;
    let seconds = u32::try_from(life / 1000).unwrap_or(u32::MAX);
    let request = v1::RenewCertificateRequest {
        certificate_signing_request: request,
        validity_in_seconds: Some(valid.unwrap_or(seconds)),
    };
    let cannot_write = |path: &Path, e: &std::io::Error| {
        Failure::new(format!("cannot write {}: {e}", path.display()))
    };
    // A file that also holds the private key keeps it.
    let kept_key = match pem::has_more_than_certificates(path) {
        true => pem::read_private_key(path)?,
        false => Vec::new().into(),
    };
    // The file is opened first: if that fails, no certificate is requested in vain.
    let certificate = AtomicFile::open(path).map_err(|e| {
        cannot_write(path, &e).next("run the command as a user who may write to that directory")
    })?;
    let renewed = Client::new(&config)?.call(request).await?;
    let text = pem::encode("CERTIFICATE", &renewed.certificate);
    certificate
        .write(&Zeroizing::new([text.as_bytes(), &kept_key].concat()))
        .map_err(|e| cannot_write(path, &e))?;
    let authority = pem::encode("CERTIFICATE", &renewed.ca_certificate);
    if let Some(ca) = &connect.ca
        && authority.as_bytes() != config.authority
    {
        if pem::has_more_than_certificates(ca) {
            return Err(Failure::new(format!(
                "the certificate was renewed, but {} also holds a key, so it is not replaced",
                ca.display()
            ))
            .next("give the authority a file of its own: `keyward cluster ca --out ca.pem`"));
        }
        replace_file(ca, authority.as_bytes()).map_err(|e| {
            cannot_write(ca, &e).next(
                "the certificate was renewed, but this file still holds the Region's old \
                 authority: run the command again with --force, as a user who may write the file",
            )
        })?;
    }
    let not_after = renewed.not_after.map_or(0, |at| at.seconds * 1000);
    Ok((true, Timestamp(not_after)))
}
