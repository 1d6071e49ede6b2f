//! Reads a file or standard input, up to a limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::error::Cause;
use crate::{Bytes, InputError, Kind};

/// The content of a file, with its name. It is wiped when dropped.
pub struct Input {
    name: String,
    bytes: Bytes,
}

impl Input {
    /// Reads a file, a pipe or a device. Stops as soon as it exceeds the limit.
    pub fn file(path: impl AsRef<Path>, kind: Kind) -> Result<Self, InputError> {
        let path = path.as_ref();
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| InputError::new(&name, Cause::Io(error)))?;
        Self::read(name, file, kind)
    }

    /// Like [`Self::file`], for a secret. Fails if [`crate::check_private`] does.
    pub fn private_file(path: impl AsRef<Path>, kind: Kind) -> Result<Self, InputError> {
        let path = path.as_ref();
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| InputError::new(&name, Cause::Io(error)))?;
        crate::check_private(path, &file)?;
        Self::read(name, file, kind)
    }

    /// Reads a file, or without one standard input.
    pub fn file_or_stdin(path: Option<impl AsRef<Path>>, kind: Kind) -> Result<Self, InputError> {
        match path {
            Some(path) => Self::file(path, kind),
            None => Self::read("standard input".to_owned(), io::stdin(), kind),
        }
    }

    /// Reads a file, or standard input if the path is `-`.
    pub fn argument(path: impl AsRef<Path>, kind: Kind) -> Result<Self, InputError> {
        Self::file_or_stdin(Some(path).filter(|path| path.as_ref() != Path::new("-")), kind)
    }

    /// Wraps bytes that a caller or a prompt has supplied. Errors refer to them as `name`.
    pub fn memory(name: &str, bytes: &[u8], kind: Kind) -> Result<Self, InputError> {
        Self::read(name.to_owned(), bytes, kind)
    }

    /// Reads a stream to its end. Errors call it `name`.
    pub fn read(name: String, mut source: impl Read, kind: Kind) -> Result<Self, InputError> {
        let (mut bytes, mut len) = (Bytes::default(), 0);
        while len <= kind.bytes_max {
            if len == bytes.len() {
                // A vector that grows by itself would leave a copy behind.
                let mut larger = vec![0; (4 * len).max(1024).min(kind.bytes_max + 1)];
                larger[..len].copy_from_slice(&bytes);
                bytes = larger.into();
            }
            match source.read(&mut bytes[len..]) {
                Ok(0) => {
                    bytes.truncate(len);
                    return Ok(Self { name, bytes });
                }
                Ok(count) => len += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(InputError::new(&name, Cause::Io(error))),
            }
        }
        Err(InputError::new(&name, Cause::TooLong(kind)))
    }

    /// Returns the path, or what else errors call this input.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the exact bytes, for inputs that are not text.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns an error about the input as a whole.
    pub fn error(&self, why: impl Into<String>) -> InputError {
        InputError::new(&self.name, Cause::Content { line_and_column: None, why: why.into() })
    }
}
