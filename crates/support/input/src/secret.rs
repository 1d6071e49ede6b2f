//! Passphrases and PINs.

use crate::{Bytes, Input, InputError};

/// Returns what releases before this reader made of a file: its bytes, less one line feed.
fn earlier_reading(bytes: &[u8]) -> Bytes {
    bytes.strip_suffix(b"\n").unwrap_or(bytes).to_vec().into()
}

/// Returns what earlier releases made of `secret` as Windows saves it. A root that they created has
/// one of these as its passphrase, even if the file has been cleaned since. The list is short,
/// because a wrong passphrase costs a run of Argon2id for each.
#[must_use]
pub fn earlier_readings(secret: &[u8]) -> Vec<Bytes> {
    const MARK: &[u8] = "\u{feff}".as_bytes();
    let mut line = Bytes::new(Vec::with_capacity(2 * secret.len() + 2));
    for part in secret.split(|byte| *byte == b'\n') {
        line.extend_from_slice(part);
        line.extend_from_slice(b"\r\n");
    }
    let mut files = vec![line.to_vec(), [MARK, &line].concat(), [MARK, secret].concat()];
    if let Ok(line) = str::from_utf8(&line) {
        let mut wide = Vec::with_capacity(2 * line.len() + 2);
        wide.extend([0xfeff].into_iter().chain(line.encode_utf16()).flat_map(u16::to_le_bytes));
        files.push(wide);
        // The letters of Windows-1252 are nearly those of Latin-1.
        if !line.is_ascii() && line.chars().all(|c| u8::try_from(c).is_ok()) {
            let mut narrow = Vec::with_capacity(line.len());
            narrow.extend(line.chars().filter_map(|c| u8::try_from(c).ok()));
            files.extend([narrow[..narrow.len() - 2].to_vec(), narrow]);
        }
    }
    files.into_iter().map(|file| earlier_reading(&Bytes::new(file))).collect()
}

impl Input {
    /// Returns a passphrase or a PIN: the text without the line ends at its end. Blanks count. A
    /// file that is not text, such as random bytes, is taken as it is, less one line end.
    #[must_use]
    pub fn secret(&self) -> Bytes {
        match self.text() {
            Ok(text) => text.trim_end_matches('\n').as_bytes().to_vec().into(),
            Err(_) => match self.bytes().strip_suffix(b"\r\n") {
                Some(line) => line.to_vec().into(),
                None => earlier_reading(self.bytes()),
            },
        }
    }

    /// Returns the secret as earlier releases read it, if that differs from [`Self::secret`].
    #[must_use]
    pub fn earlier_secret(&self) -> Option<Bytes> {
        Some(earlier_reading(self.bytes())).filter(|earlier| *earlier != self.secret())
    }

    /// Fails if the file looks like text, but is in a code page or damaged. A new secret must not
    /// come from it, since the same text in UTF-8 would be another secret.
    pub fn check_secret_encoding(&self) -> Result<(), InputError> {
        let Err(error) = self.text() else { return Ok(()) };
        // Zeros are left out for the sake of damaged UTF-16.
        let bytes = || self.bytes().iter().filter(|byte| **byte != 0);
        let has_control =
            bytes().any(|byte| byte.is_ascii_control() && !b"\t\r\n\x1a".contains(byte));
        let is_mostly_ascii =
            4 * bytes().filter(|byte| byte.is_ascii()).count() >= 3 * bytes().count();
        // Most code pages have their letters from 0xc0 on.
        let has_only_letters = bytes().all(|byte| !(0x80..0xc0).contains(byte));
        // Of files with 32 random bytes, a few in a million pass for text.
        let is_text = is_mostly_ascii || has_only_letters || self.bytes().ends_with(b"\r\n");
        if is_text && !has_control { Err(error) } else { Ok(()) }
    }

    /// Describes what counts as a part of the secret, although the writer may not have meant it.
    #[must_use]
    pub fn doubt_about_secret(&self) -> Option<InputError> {
        let Ok(text) = self.text() else {
            let binary = || self.error("it is not text, so all its bytes are the secret");
            return Some(self.check_secret_encoding().err().unwrap_or_else(binary));
        };
        let secret = text.trim_end_matches('\n');
        let (at, what) = match secret.find('\n') {
            Some(at) => (at + 1, "this further line"),
            None if secret.starts_with(char::is_whitespace) => (0, "this blank"),
            None if secret.ends_with(char::is_whitespace) => {
                (secret.trim_end().len(), "this blank")
            }
            None => return None,
        };
        Some(text.error_at(at, format!("{what} counts as a part of the secret")))
    }
}
