//! The parameter file of a passphrase root: salt, Argon2id parameters and a check value, as
//! `name = value` lines.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::str::FromStr;

use keyward_input::{Input, Kind, Text};

use crate::error::RootError;

/// Replaces the advice on a file that is no short text. It may be the key of another root, which
/// saving it in another encoding would destroy.
pub(super) const NOT_PARAMETERS: &str = "it is not the short text file that this kind of root has";

/// Size of the salt in bytes (RFC 9106, section 3.1, recommends 16).
pub(super) const SALT_BYTES: usize = 16;
/// Size of the check value in bytes.
pub(super) const CHECK_BYTES: usize = 16;

const FORMAT_VERSION: u32 = 1;
const PREAMBLE: &str = "\
# Keyward derives a root key from a passphrase and the parameters in this file.
# This file is not secret, but back it up: without it the passphrase is useless.
";

/// Cost parameters of Argon2id (RFC 9106). They are stored with the root, so changing the defaults
/// does not affect existing roots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArgonParams {
    /// Memory, in KiB: 19,456 (19 MiB) to 4,194,304 (4 GiB).
    pub memory_kib: u32,
    /// Passes over the memory: 2 to 64.
    pub passes: u32,
    /// Lanes: 1 to 16. They are computed sequentially.
    pub lanes: u32,
}

impl Default for ArgonParams {
    /// 64 MiB, three passes, one lane. This is the second recommended option of RFC 9106 (section
    /// 4), with one lane instead of four, since lanes are not computed in parallel here.
    fn default() -> Self {
        Self { memory_kib: 64 << 10, passes: 3, lanes: 1 }
    }
}

impl ArgonParams {
    /// Checks the ranges. Below the lower bounds, guessing passphrases is cheap. Above the upper
    /// bounds, a damaged file would tie up the machine.
    pub(super) fn check(self) -> Result<(), RootError> {
        if !(19_456..=4 << 20).contains(&self.memory_kib) {
            return Err(RootError::ParamsRange("memory must be 19456 to 4194304 KiB"));
        }
        if !(2..=64).contains(&self.passes) {
            return Err(RootError::ParamsRange("passes must be 2 to 64"));
        }
        if !(1..=16).contains(&self.lanes) {
            return Err(RootError::ParamsRange("lanes must be 1 to 16"));
        }
        Ok(())
    }
}

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ParamsFile {
    pub argon: ArgonParams,
    pub salt: [u8; SALT_BYTES],
    pub check: [u8; CHECK_BYTES],
}

impl ParamsFile {
    pub(super) fn to_text(&self) -> String {
        let mut text = PREAMBLE.to_owned();
        for (name, value) in [
            ("version", FORMAT_VERSION.to_string()),
            ("kdf", "argon2id".to_owned()),
            ("memory_kib", self.argon.memory_kib.to_string()),
            ("passes", self.argon.passes.to_string()),
            ("lanes", self.argon.lanes.to_string()),
            ("salt", hex::encode(self.salt)),
            ("check", hex::encode(self.check)),
        ] {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name} = {value}");
        }
        text
    }

    /// Parses the text. Each name must be known and occur exactly once. The error describes the
    /// problem.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut values = values(text)?;
        let mut take = |name| values.remove(name).ok_or_else(|| format!("`{name}` is missing"));
        if take("version")? != FORMAT_VERSION.to_string() {
            return Err(format!("unknown version: this build reads version {FORMAT_VERSION} only"));
        }
        if take("kdf")? != "argon2id" {
            return Err("unknown kdf: this build supports argon2id only".to_owned());
        }
        let argon = ArgonParams {
            memory_kib: number("memory_kib", take("memory_kib")?)?,
            passes: number("passes", take("passes")?)?,
            lanes: number("lanes", take("lanes")?)?,
        };
        let parsed = Self {
            argon,
            salt: digits("salt", take("salt")?)?,
            check: digits("check", take("check")?)?,
        };
        match values.keys().next() {
            Some(name) => Err(format!("`{name}` is unknown")),
            None => Ok(parsed),
        }
    }
}

/// Reads the file of a passphrase root or of a Shamir root.
pub(super) fn read_text(path: &Path) -> Result<Text, RootError> {
    Input::file(path, Kind::ROOT_PARAMETERS).and_then(|file| file.text()).map_err(|error| {
        let path = path.to_owned();
        match error {
            _ if error.is_missing() => RootError::Missing { path },
            _ if error.is_unreadable() => RootError::Input(error),
            _ => RootError::Params { path, what: NOT_PARAMETERS.to_owned() },
        }
    })
}

/// Parses the `name = value` lines of a file. Empty lines and lines that begin with `#` are
/// ignored.
pub(super) fn values(text: &str) -> Result<BTreeMap<&str, &str>, String> {
    let mut values = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line
            .split_once('=')
            .ok_or_else(|| format!("line {number} is not of the form name = value"))?;
        if values.insert(name.trim(), value.trim()).is_some() {
            return Err(format!("line {number}: `{}` occurs twice", name.trim()));
        }
    }
    Ok(values)
}

pub(super) fn number<N: FromStr>(name: &str, value: &str) -> Result<N, String> {
    value.parse().map_err(|_| format!("`{name}` is not a number"))
}

pub(super) fn digits<const N: usize>(name: &str, value: &str) -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    match hex::decode_to_slice(value, &mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => Err(format!("`{name}` is not {} hexadecimal digits", 2 * N)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> ParamsFile {
        ParamsFile { argon: ArgonParams::default(), salt: [0xab; 16], check: [0xcd; 16] }
    }

    #[test]
    fn the_file_survives_a_round_trip() {
        assert_eq!(ParamsFile::parse(&sample().to_text()), Ok(sample()));
        assert!(sample().to_text().len() < Kind::ROOT_PARAMETERS.bytes_max);
    }

    #[test]
    fn errors_name_missing_duplicate_unknown_and_invalid_lines() {
        let text = sample().to_text();
        for name in ["version", "kdf", "memory_kib", "passes", "lanes", "salt", "check"] {
            let without: String =
                text.lines().filter(|l| !l.starts_with(name)).map(|l| format!("{l}\n")).collect();
            assert_eq!(ParamsFile::parse(&without), Err(format!("`{name}` is missing")));
        }
        for (from, to, expected) in [
            ("version = 1", "version = 2", "version 1 only"),
            ("argon2id", "argon2d", "argon2id only"),
            ("passes = 3", "passes = x", "`passes` is not a number"),
            ("salt = ab", "salt = a", "`salt` is not 32"),
            ("lanes = 1", "lanes = 1\nlanes = 1", "`lanes` occurs twice"),
            ("lanes = 1", "lanes = 1\ncolour = 1", "`colour` is unknown"),
            ("lanes = 1", "lanes", "name = value"),
        ] {
            let error = ParamsFile::parse(&text.replace(from, to)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn parameters_out_of_range_are_rejected() {
        let good = ArgonParams::default();
        good.check().unwrap();
        ArgonParams { memory_kib: 19_456, passes: 2, lanes: 16 }.check().unwrap();
        for bad in [
            ArgonParams { memory_kib: 19_455, ..good },
            ArgonParams { memory_kib: (4 << 20) + 1, ..good },
            ArgonParams { passes: 1, ..good },
            ArgonParams { passes: 65, ..good },
            ArgonParams { lanes: 0, ..good },
            ArgonParams { lanes: 17, ..good },
        ] {
            assert!(matches!(bad.check(), Err(RootError::ParamsRange(_))), "{bad:?}");
        }
    }

    #[test]
    fn fuzz_passphrase_root_files() {
        crate::fuzz::fuzz(&[sample().to_text()], |bytes| {
            let Ok(file) = ParamsFile::parse(&String::from_utf8_lossy(bytes)) else { return false };
            assert_eq!(ParamsFile::parse(&file.to_text()), Ok(file));
            true
        });
    }
}
