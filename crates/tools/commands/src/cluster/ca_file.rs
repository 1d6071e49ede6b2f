//! `keyward cluster ca`: gets the CA file that clients need.

use std::path::Path;

use keyward_authority::fingerprint;
use keyward_client::Client;
use keyward_input::{Input, Kind};
use keyward_proto::v1;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{Failure, fields, pem, replace_file};

/// What clients should do after a node was removed.
pub const AFTER_REMOVAL: [&str; 5] = [
    "The Region has a new certificate authority, because that node knows the key of the former one.",
    "Nodes update their own CA files.",
    "Give every client the new CA file: `keyward cluster ca --out ca.pem`.",
    "Until then the removed node could pose as the Region to it. A client with the previous file still connects.",
    "Older files can fail, and from the tenth removal on Java needs a setting: see \"Former CAs\" in docs/reference/certificates.md.",
];

/// Returns whether replacing the file would lose more than certificates.
fn holds_something_else(path: &Path) -> bool {
    let Ok(file) = std::fs::metadata(path) else { return false };
    !file.is_file()
        || pem::has_more_than_certificates(path)
        || file.len() > 0 && !has_certificate(path)
}

/// Returns whether the file has a certificate. A damaged one counts, since the command can repair
/// the file.
fn has_certificate(path: &Path) -> bool {
    Input::file(path, Kind::PEM).is_ok_and(|file| {
        file.authorities().is_ok() || file.text().is_ok_and(|text| text.contains("-----BEGIN "))
    })
}

/// Prints the Region's current authority, or writes it to `out`.
pub async fn current_authority(
    client: &Client,
    format: Format,
    out: Option<&Path>,
) -> Result<(), Failure> {
    if let Some(path) = out.filter(|path| holds_something_else(path)) {
        return Err(Failure::new(format!("{} exists, and is not a CA file", path.display()))
            .next("pass --out a new file, or one that holds only certificates"));
    }
    let request = v1::GetCaCertificateRequest {};
    let response = client.call(request).await?;
    let text = pem::encode("CERTIFICATE", &response.ca_certificate);
    let fingerprint = hex::encode(fingerprint(&response.ca_certificate));
    match (out, format) {
        (Some(path), _) => {
            replace_file(path, text.as_bytes()).map_err(|e| {
                Failure::new(format!("cannot write {}: {e}", path.display()))
                    .next("pass --out a file in a directory that you may write to")
            })?;
            print_fields(format, &fields![File = path, Fingerprint = fingerprint]);
        }
        (None, Format::Json) => {
            print_fields(format, &fields![Certificate = *text, Fingerprint = fingerprint])
        }
        (None, Format::Table) => outln!("{}", text.trim_end()),
    }
    Ok(())
}
