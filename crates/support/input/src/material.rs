//! Key material to import. Any bytes of the right length are a valid key, so nothing would show
//! later that a file was misread. Therefore nothing is guessed.

use crate::pem::BEGIN;
use crate::unwrapped::Unwrapped;
use crate::{Bytes, Input, InputError};

/// The size of a symmetric encryption key.
const SYMMETRIC_BYTES: usize = 32;
/// The usual sizes of symmetric keys and HMAC keys.
const USUAL_BYTES: [usize; 5] = [28, 32, 48, 64, 128];

/// How a file holds key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaterialEncoding {
    /// The exact bytes of the file.
    Raw,
    /// The characters in UTF-8, without a byte order mark and the last line end.
    Text,
    /// Base64, and nothing else.
    Base64,
    /// Hex digits, and nothing else.
    Hex,
    /// A private key in PKCS #8.
    Pem,
}

impl MaterialEncoding {
    /// The encodings and their names.
    pub const ALL: [(Self, &str); 5] = [
        (Self::Raw, "raw"),
        (Self::Text, "text"),
        (Self::Base64, "base64"),
        (Self::Hex, "hex"),
        (Self::Pem, "pem"),
    ];
}

/// Key material, and how its file held it.
pub struct Material {
    /// The material.
    pub bytes: Bytes,
    /// The encoding that was asked for, or found.
    pub encoding: MaterialEncoding,
}

impl Input {
    /// Returns key material. Without an `encoding`, fails if the file can mean two things.
    pub fn material(&self, encoding: Option<MaterialEncoding>) -> Result<Material, InputError> {
        let encoding = encoding.map_or_else(|| self.evident_encoding(), Ok)?;
        let bytes = match encoding {
            MaterialEncoding::Raw => self.bytes().to_vec().into(),
            MaterialEncoding::Text => self.text().map(|_| self.secret())?,
            MaterialEncoding::Base64 => {
                Unwrapped::of(self).and_then(|text| text.base64(0..text.bytes.len()))?
            }
            MaterialEncoding::Hex => self.hex()?,
            MaterialEncoding::Pem => self.pkcs8()?,
        };
        if bytes.is_empty() {
            return Err(self.error("it is empty"));
        }
        Ok(Material { bytes, encoding })
    }

    fn evident_encoding(&self) -> Result<MaterialEncoding, InputError> {
        let (bytes, unwrapped) = (self.bytes(), Unwrapped::of(self));
        if unwrapped.as_ref().is_ok_and(|text| text.find(BEGIN, 0).is_some()) {
            return Ok(MaterialEncoding::Pem);
        }
        // Random bytes are this printable less than once in ten million tries.
        let is_plain = |c: char| c.is_ascii_graphic() || c.is_ascii_whitespace();
        let text = self.lossy_text().ok().filter(|text| {
            let plain = text.chars().filter(|c| is_plain(*c) && *c != '?').count();
            let is_utf8 = str::from_utf8(bytes).is_ok();
            !text.contains(|c: char| c.is_control() && !is_plain(c))
                && (is_utf8 || 10 * plain >= 9 * text.chars().count())
        });
        let Some(text) = text else { return self.without_line_end() };
        // As base64 or hex, these characters would be too few for any key.
        let is_printable = bytes.iter().all(|byte| (b' '..=b'~').contains(byte));
        if bytes.len() == SYMMETRIC_BYTES && is_printable && !bytes.ends_with(b"=") {
            return Ok(MaterialEncoding::Raw);
        }
        let unwrapped = unwrapped?;
        let readings =
            [("hex", unwrapped.hex()), ("base64", unwrapped.base64(0..unwrapped.bytes.len()))];
        let mut choices = String::new();
        for (name, read) in readings {
            if let Ok(decoded) = read {
                choices +=
                    &format!("--encoding {name} for the {} bytes that it encodes, ", decoded.len());
            }
        }
        let what = match () {
            () if choices.contains("hex") => "hex digits",
            () if choices.contains("base64") => "base64",
            () => "text",
        };
        let end = if text.ends_with('\n') { " and a line feed" } else { "" };
        Err(text.error_at(0, format!(
            "the file holds {what}{end}, so the key is ambiguous. Pass {choices}--encoding text for \
             the characters without the line end, or --encoding raw for all {} bytes of the file",
            bytes.len()
        )))
    }

    /// Checks that no line end was added to binary material. Random bytes can end like a line too,
    /// so only an unusual length shows it.
    fn without_line_end(&self) -> Result<MaterialEncoding, InputError> {
        let bytes = self.bytes();
        let keys = [&b"\n"[..], b"\r\n"].into_iter().filter_map(|end| bytes.strip_suffix(end));
        match keys.map(<[u8]>::len).find(|len| USUAL_BYTES.contains(len)) {
            Some(len) => Err(self.error(format!(
                "a line feed follows the first {len} bytes, so the key is ambiguous. Remove it with \
                 `head -c {len}`, or pass --encoding raw for all {} bytes",
                bytes.len()
            ))),
            None => Ok(MaterialEncoding::Raw),
        }
    }
}
