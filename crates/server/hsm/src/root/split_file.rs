//! The file of a root that has two parts: a secret in this file, and a key in a TPM or in another
//! key service. Neither part opens anything alone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_input::{Input, Kind};
use zeroize::Zeroizing;

use super::file::write_new;
use super::params::{NOT_PARAMETERS, values};
use super::{RootId, RootKind};
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::provider::{AES_256_KEY_BYTES, CryptoProvider, RingProvider};

const PREAMBLE: &str = "\
# One part of a Keyward root. Keep it secret, and back it up: without it the root opens nothing.
version = 1
";

/// Provider-specific names and values that locate the other part of a root. They are not secret.
pub type RootBinding = BTreeMap<String, String>;

/// The contents of the file.
pub(super) struct SplitFile {
    pub path: PathBuf,
    pub id: RootId,
    pub secret: Secret,
    pub binding: RootBinding,
}

impl SplitFile {
    /// Writes the file, which must not exist.
    pub(super) fn write(&self) -> Result<(), RootError> {
        let mut public = format!("{PREAMBLE}root = {}\n", self.id);
        public.extend(self.binding.iter().map(|(name, value)| format!("{name} = {value}\n")));
        let mut digits = Zeroizing::new([0; 2 * AES_256_KEY_BYTES]);
        hex::encode_to_slice(self.secret.expose(), &mut *digits)
            .map_err(|_| RootError::Crypto("encoding of a secret"))?;
        let text = Zeroizing::new([public.as_bytes(), b"secret = ", &*digits, b"\n"].concat());
        write_new(&self.path, &text)
    }

    pub(super) fn read(path: &Path, kind: RootKind, arena: &Arc<Arena>) -> Result<Self, RootError> {
        let damaged = |what: String| RootError::Params { path: path.to_owned(), what };
        let file =
            Input::private_file(path, Kind::ROOT_PARAMETERS).map_err(|error| match error {
                _ if error.is_missing() => RootError::Missing { path: path.to_owned() },
                _ => RootError::Input(error),
            })?;
        let text = file.text().map_err(|_| damaged(NOT_PARAMETERS.to_owned()))?;
        let mut values = values(&text).map_err(damaged)?;
        let mut take =
            |name| values.remove(name).ok_or_else(|| damaged(format!("`{name}` is missing")));
        if take("version")? != "1" {
            return Err(damaged("unknown version: this build reads version 1 only".to_owned()));
        }
        let id = take("root")?.parse().ok().filter(|id| kind.is_of(id));
        let id = id.ok_or_else(|| damaged(format!("`root` is not the id of a {kind} root")))?;
        let mut secret = arena.zeroed(AES_256_KEY_BYTES)?;
        hex::decode_to_slice(take("secret")?, secret.expose_mut())
            .map_err(|_| damaged("`secret` is not 64 hexadecimal digits".to_owned()))?;
        let binding = values.into_iter().map(|(name, value)| (name.into(), value.into()));
        Ok(Self { path: path.to_owned(), id, secret, binding: binding.collect() })
    }

    /// Fails unless `found`, the id that the parts produce, is the id in the file.
    pub(super) fn check_id(&self, found: &RootId) -> Result<(), RootError> {
        if *found == self.id {
            return Ok(());
        }
        let what = format!("it is damaged, and does not produce the key of root {}", self.id);
        Err(RootError::Params { path: self.path.clone(), what })
    }

    /// Fails unless the next start would read the same.
    pub(super) fn check_unchanged(
        &self,
        kind: RootKind,
        arena: &Arc<Arena>,
    ) -> Result<(), RootError> {
        let now = Self::read(&self.path, kind, arena)?;
        if (&now.id, &now.binding) == (&self.id, &self.binding)
            && RingProvider.equal(now.secret.expose(), self.secret.expose())
        {
            return Ok(());
        }
        Err(RootError::Changed { path: self.path.clone(), root: self.id.clone() })
    }
}
