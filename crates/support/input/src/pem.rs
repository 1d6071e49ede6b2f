//! PEM (RFC 7468) and DER.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::unwrapped::Unwrapped;
use crate::{Bytes, Input, InputError};

pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
pub(crate) const PKCS8: &str = "PRIVATE KEY";
const SEC1: &str = "EC PRIVATE KEY";
const PKCS1: &str = "RSA PRIVATE KEY";
const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";
const PUBLIC_KEY: &str = "PUBLIC KEY";
const REQUEST: &str = "CERTIFICATE REQUEST";
const NEW_REQUEST: &str = "NEW CERTIFICATE REQUEST";

const CONVERT: &str = "convert it with `openssl pkey`";
/// The PEM labels that error messages can name, each with advice on how to get a usable file.
const KNOWN: [(&str, &str); 12] = [
    (CERTIFICATE, ""),
    (PKCS8, ""),
    (PUBLIC_KEY, ""),
    (REQUEST, ""),
    (NEW_REQUEST, ""),
    (SEC1, CONVERT),
    (PKCS1, CONVERT),
    (ENCRYPTED, "decrypt it with `openssl pkey`"),
    ("RSA PUBLIC KEY", "convert it with `openssl pkey -pubin`"),
    ("OPENSSH PRIVATE KEY", "convert it with `ssh-keygen -p -m PKCS8`"),
    ("TRUSTED CERTIFICATE", "convert it with `openssl x509`"),
    ("PKCS7", "convert it with `openssl pkcs7 -print_certs`"),
];

const DASHES: &[u8] = b"-----";
pub(crate) const BEGIN: &[u8] = b"-----BEGIN";
const END: &[u8] = b"-----END";
const SEQUENCE: u8 = 0x30;
/// Maximum number of different blocks in a file. Finding repetitions compares each pair.
const BLOCKS_MAX: usize = 4096;

/// A block of a PEM file.
pub struct Block {
    /// The label, such as `CERTIFICATE`.
    pub label: &'static str,
    /// The content.
    pub der: Bytes,
    /// The line on which the block begins.
    pub(crate) line: usize,
}

impl Block {
    /// Returns the block as clean PEM.
    #[must_use]
    pub fn to_pem(&self) -> Bytes {
        encode_pem(self.label, &self.der).as_bytes().to_vec().into()
    }
}

/// Encodes a PEM block.
#[must_use]
pub fn encode_pem(label: &str, der: &[u8]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(2 * (der.len() + label.len()) + 40));
    text.push_str(&format!("-----BEGIN {label}-----\n"));
    for line in der.chunks(48) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text.push_str(&format!("-----END {label}-----\n"));
    text
}

/// Encodes certificates (DER) as PEM.
#[must_use]
pub fn encode_certificates(certificates: &[Vec<u8>]) -> String {
    certificates.iter().map(|der| encode_pem(CERTIFICATE, der).to_string()).collect()
}

/// Returns the content of a DER sequence that fills `bytes` exactly.
fn sequence(bytes: &[u8]) -> Option<&[u8]> {
    let (len, content) = match bytes {
        [SEQUENCE, len @ 0..=0x7f, content @ ..] | [SEQUENCE, 0x81, len, content @ ..] => {
            (usize::from(*len), content)
        }
        [SEQUENCE, 0x82, high, low, content @ ..] => {
            (usize::from(u16::from_be_bytes([*high, *low])), content)
        }
        _ => return None,
    };
    (content.len() == len).then_some(content)
}

/// Returns the label of a private key in DER. The formats differ in what follows their version.
fn private_key_label(der: &[u8]) -> Option<&'static str> {
    match sequence(der)? {
        [2, 1, _, SEQUENCE, ..] => Some(PKCS8),
        [2, 1, _, 4, ..] => Some(SEC1),
        [2, 1, _, 2, ..] => Some(PKCS1),
        _ => None,
    }
}

/// Returns whether this is PKCS #12 (RFC 7292): a sequence of any length, even an indefinite one,
/// that begins with version 3.
fn is_pkcs12(ber: &[u8]) -> bool {
    let [SEQUENCE, len @ 0x80..=0x84, rest @ ..] = ber else { return false };
    matches!(rest.get(usize::from(len - 0x80)..), Some([2, 1, 3, SEQUENCE, ..]))
}

/// A `BEGIN` or `END` line with a known label.
struct Boundary {
    begins: bool,
    label: &'static str,
    fix: &'static str,
    start: usize,
    end: usize,
}

impl Unwrapped {
    fn boundaries(&self) -> Vec<Boundary> {
        let boundary = |start: usize| {
            let rest = &self.bytes[start..];
            let begins = rest.starts_with(BEGIN);
            let rest = rest.strip_prefix(if begins { BEGIN } else { END })?;
            KNOWN.into_iter().find_map(|(label, fix)| {
                let mut words = label.split(' ').map(str::as_bytes).chain([DASHES]);
                let after = words.try_fold(rest, |rest, word| rest.strip_prefix(word))?;
                Some(Boundary { begins, label, fix, start, end: self.bytes.len() - after.len() })
            })
        };
        (0..self.bytes.len()).filter(|at| self.bytes[*at] == b'-').filter_map(boundary).collect()
    }

    fn block(&self, begin: &Boundary, end: Option<Boundary>) -> Result<Block, InputError> {
        let (label, wrong) = (begin.label, |why: String| self.error_at(begin.start, why));
        if !begin.begins {
            return Err(wrong(format!("a {label} block ends here, but its BEGIN line is missing")));
        }
        let end = end.filter(|end| !end.begins && end.label == label && end.start >= begin.end);
        let end = end.ok_or_else(|| {
            wrong(format!("this {label} block is cut off: its END line is missing"))
        })?;
        if self.bytes[begin.end..].starts_with(b"Proc-Type:") {
            return Err(wrong("this key is encrypted: decrypt it with `openssl pkey`".to_owned()));
        }
        // Mail that is signed with OpenPGP has one more dash before each boundary.
        let is_escaped = self.bytes[end.start - 1] == b'-' && end.start > begin.end;
        let der = self.base64(begin.end..end.start - usize::from(is_escaped))?;
        if sequence(&der).is_none() {
            return Err(wrong(format!(
                "this {label} block is damaged: a line is missing or extra"
            )));
        }
        Ok(Block { label, der, line: self.line_of(begin.start) })
    }
}

impl Input {
    /// Returns the different blocks that have one of the labels: at least one. A file with only DER,
    /// or with only its base64, is one block. `what` names the content in errors.
    pub(crate) fn blocks(
        &self,
        labels: &[&'static str],
        what: &str,
    ) -> Result<Vec<Block>, InputError> {
        let wants_key = labels.contains(&PKCS8);
        let bare = |der: Bytes| {
            let other = match private_key_label(&der) {
                _ if is_pkcs12(&der) => {
                    "a PKCS #12 archive: convert it with `openssl pkcs12 -nodes -in FILE`"
                }
                Some(label) if labels.contains(&label) => {
                    return Ok(vec![Block { label, der, line: 1 }]);
                }
                Some(_) if wants_key => "another format: convert it with `openssl pkey`",
                Some(_) => "a private key: is this the right file?",
                None if wants_key => {
                    "other DER: if that is an encrypted key, decrypt it with `openssl pkey`"
                }
                None => return Ok(vec![Block { label: labels[0], der, line: 1 }]),
            };
            Err(self.error(format!("it holds no {what}, but {other}")))
        };
        // A text can begin with the byte of a sequence too, which is the digit 0.
        if is_pkcs12(self.bytes()) || sequence(self.bytes()).is_some() && self.text().is_err() {
            return bare(self.bytes().to_vec().into());
        }
        let text = Unwrapped::of(self)?;
        let (mut blocks, mut other) = (Vec::<Block>::new(), None);
        let mut boundaries = text.boundaries().into_iter();
        while let Some(boundary) = boundaries.next() {
            if labels.contains(&boundary.label) {
                let block = text.block(&boundary, boundaries.next())?;
                if blocks.iter().all(|known| known.der != block.der) {
                    blocks.push(block);
                }
                if blocks.len() > BLOCKS_MAX {
                    return Err(self.error(format!("it holds more than {BLOCKS_MAX} {what}s")));
                }
            } else if other.as_ref().is_none_or(|other: &Boundary| {
                other.fix.is_empty() && boundary.begins && !boundary.fix.is_empty()
            }) {
                other = Some(boundary);
            }
        }
        match other {
            _ if !blocks.is_empty() => Ok(blocks),
            Some(Boundary { label, fix, start, .. }) => {
                // No conversion makes a certificate of a key, or the reverse.
                let is_key = |label: &str| label.ends_with(" KEY");
                let helps = !fix.is_empty() && is_key(label) == is_key(labels[0]);
                let fix = if helps { fix } else { "is this the right file?" };
                Err(text.error_at(
                    start,
                    format!("the file holds no {what}, but a block {label}: {fix}"),
                ))
            }
            None => match text.base64(0..text.bytes.len()) {
                Ok(der) if sequence(&der).is_some() || is_pkcs12(&der) => bare(der),
                _ => Err(self.error(format!(
                    "it holds no {what}: no line is -----BEGIN {}-----",
                    labels[0]
                ))),
            },
        }
    }

    pub(crate) fn only(&self, mut blocks: Vec<Block>, what: &str) -> Result<Block, InputError> {
        match &blocks[..] {
            [first, second, ..] => Err(self.error(format!(
                "it holds several {what}s, at lines {} and {}: keep the one that you mean",
                first.line, second.line
            ))),
            _ => blocks.pop().ok_or_else(|| self.error(format!("it holds no {what}"))),
        }
    }

    fn one(&self, labels: &[&'static str], what: &str) -> Result<Block, InputError> {
        self.only(self.blocks(labels, what)?, what)
    }

    /// Returns the only private key, for TLS: PKCS #8, SEC 1 or PKCS #1.
    pub fn private_key(&self) -> Result<Block, InputError> {
        self.one(&[PKCS8, SEC1, PKCS1], "private key")
    }

    /// Returns the only private key in PKCS #8, DER.
    pub fn pkcs8(&self) -> Result<Bytes, InputError> {
        Ok(self.one(&[PKCS8], "PKCS #8 private key")?.der)
    }

    /// Returns the only public key, DER.
    pub fn public_key(&self) -> Result<Vec<u8>, InputError> {
        Ok(self.one(&[PUBLIC_KEY], "public key")?.der.to_vec())
    }

    /// Returns the only signing request, DER.
    pub fn signing_request(&self) -> Result<Vec<u8>, InputError> {
        Ok(self.one(&[REQUEST, NEW_REQUEST], "signing request")?.der.to_vec())
    }

    /// Returns whether the file has a PEM block that is no certificate, such as a private key.
    #[must_use]
    pub fn has_more_than_certificates(&self) -> bool {
        Unwrapped::of(self).is_ok_and(|text| {
            let mut blocks =
                (0..text.bytes.len()).filter_map(|at| text.bytes[at..].strip_prefix(BEGIN));
            blocks.any(|label| !label.starts_with(b"CERTIFICATE-----"))
        })
    }
}
