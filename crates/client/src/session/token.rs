//! The file with the token of a web identity.

use std::path::{Path, PathBuf};

use keyward_input::{Input, InputError, Kind};
use zeroize::Zeroizing;

use super::SessionConfigError;

/// The start of a JSON object in base64, and so of every token.
const TOKEN_START: &str = "eyJ";

pub(super) enum TokenFile {
    /// The platform replaces the token in it before that expires.
    Regular(PathBuf),
    /// The token from a pipe, which can be read only once.
    Piped(Zeroizing<String>),
}

impl TokenFile {
    /// Fails unless the file has a token now.
    pub(super) fn open(path: PathBuf) -> Result<Self, SessionConfigError> {
        let name = path.to_string_lossy();
        if name.contains(TOKEN_START) && name.matches('.').count() >= 2 && !path.exists() {
            return Err(SessionConfigError::TokenAsPath);
        }
        let token = read(&path).map_err(SessionConfigError::Token)?;
        Ok(if path.is_file() { Self::Regular(path) } else { Self::Piped(token) })
    }

    /// Returns the latest token. It has only characters that a form need not encode.
    pub(super) fn token(&self) -> Result<Zeroizing<String>, InputError> {
        match self {
            Self::Regular(path) => read(path),
            Self::Piped(token) => Ok(token.clone()),
        }
    }
}

fn read(path: &Path) -> Result<Zeroizing<String>, InputError> {
    Input::file(path, Kind::WEB_IDENTITY_TOKEN)?.web_identity_token()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token_of(bytes: &[u8]) -> Result<Zeroizing<String>, InputError> {
        Input::memory("token", bytes, Kind::WEB_IDENTITY_TOKEN)?.web_identity_token()
    }

    proptest! {
        #[test]
        fn a_token_cannot_add_parameters_to_a_form(text in r"\s?([a-c&+% \n]{0,3}\.?){3}\s?") {
            if let Ok(token) = token_of(text.as_bytes()) {
                let form = keyward_sigv4::parse_query(&format!("Token={}", *token)).unwrap();
                prop_assert_eq!(form, [("Token".to_owned(), text.trim().to_owned())].into());
            }
        }
    }

    #[test]
    fn fuzz_token_files() {
        crate::fuzz::fuzz(&["aGVhZA.Ym9keQ==.c2ln-_\n", "\u{feff} a.b.c\r\n"], |bytes| {
            let Ok(token) = token_of(bytes) else { return false };
            let form = keyward_sigv4::parse_query(&format!("Token={}", *token)).unwrap();
            assert_eq!(form, [("Token".to_owned(), token.to_string())].into());
            true
        });
    }
}
