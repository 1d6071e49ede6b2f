//! PEM files (RFC 7468).

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use keyward_input::{Input, Kind};
pub use keyward_input::{encode_certificates as encode_chain, encode_pem as encode};

use crate::Failure;

/// Returns the DER of a file that holds exactly one certificate.
pub fn certificate(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(Input::file(path, Kind::PEM)?.certificate()?)
}

/// Returns the certificates of a CA file as DER, the latest first.
pub fn authorities(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    Ok(Input::file(path, Kind::PEM)?.authorities()?)
}

/// Returns the certificates of a CA file as clean PEM, the latest first.
pub fn read_authorities(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(encode_chain(&authorities(path)?).into_bytes())
}

/// Returns a certificate and its issuers as clean PEM, in the order of TLS.
pub fn read_chain(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(encode_chain(&Input::file(path, Kind::PEM)?.chain()?).into_bytes())
}

/// Returns a client's private key as clean PEM. Warns if others have access to it.
pub fn read_private_key(path: &Path) -> Result<keyward_input::Bytes, Failure> {
    let key = Input::file(path, Kind::PEM)?.private_key()?.to_pem();
    warn_if_exposed(path);
    Ok(key)
}

/// Returns a server's private key as clean PEM. Fails if others have access to it.
pub fn read_guarded_key(path: &Path) -> Result<keyward_input::Bytes, Failure> {
    Ok(Input::private_file(path, Kind::PEM)?.private_key()?.to_pem())
}

/// Prints a warning if others have access to a file with a secret.
pub fn warn_if_exposed(path: &Path) {
    if let Some(exposure) = keyward_input::exposure(path) {
        crate::errln!("warning: {exposure}");
    }
}

/// Returns whether a file has a private key or another block that is no certificate. Replacing the
/// file would lose it.
#[must_use]
pub fn has_more_than_certificates(path: &Path) -> bool {
    path.is_file()
        && Input::file(path, Kind::PEM).is_ok_and(|file| file.has_more_than_certificates())
}

/// Writes a PEM block to a new file.
pub fn write(path: &Path, label: &str, der: &[u8], mode: u32) -> Result<(), Failure> {
    write_text(path, &encode(label, der), mode)
}

/// Writes PEM text to a new file.
pub fn write_text(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    let written = options.open(path).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        // The directories may be new too. This process cannot have created one that it may not read.
        for above in std::fs::canonicalize(path)?.ancestors().skip(1) {
            let _ = std::fs::File::open(above).and_then(|above| above.sync_all());
        }
        Ok(())
    });
    written.map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
}
