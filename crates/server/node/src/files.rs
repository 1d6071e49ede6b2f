//! Reads and writes the files that hold a node's secrets.

use std::fs;
use std::path::Path;

use keyward_connection::PrivateKeyPem;
use keyward_terminal::{AtomicFile, Failure, pem};

/// Reads a private key. Rejects one that other users can read.
pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKeyPem, Failure> {
    Ok(PrivateKeyPem::new(pem::read_guarded_key(path)?.to_vec()))
}

/// Replaces a file in one step. Also syncs the directories above it, which may be new.
pub fn write_durably(path: &Path, content: &[u8], mode: u32) -> Result<(), Failure> {
    let written = AtomicFile::with_mode(path, mode).and_then(|file| file.write(content));
    let path = written
        .and_then(|()| fs::canonicalize(path))
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))?;
    for above in path.ancestors().skip(2) {
        // This process cannot have created a directory that it may not read.
        let _ = fs::File::open(above).and_then(|above| above.sync_all());
    }
    Ok(())
}
