//! **No secret appears where it does not belong** (invariant 9). Neither the plaintexts of callers
//! nor the keys that nodes generated are in the rows of a node's databases, in its audit records,
//! or in the text of an error. The search covers raw bytes, hexadecimal digits and base64.
//!
//! All 32-byte values that nodes drew from their entropy count as keys. The seed chooses the one
//! machine that is searched, which keeps the check cheap.

use std::collections::{BTreeMap, BTreeSet};

use crate::reference_model::ReferenceModel;

/// The number of bytes that are compared first.
const WINDOW: usize = 8;
/// The number of bits in the filter, a power of two.
const FILTER_BITS: usize = 1 << 20;

/// The secrets to search for.
pub struct Secrets {
    /// One bit for each hash of the first bytes of a secret.
    filter: Vec<u64>,
    /// The secrets by their first bytes: the remaining bytes, and a description.
    needles: BTreeMap<[u8; WINDOW], Vec<(Vec<u8>, Description)>>,
}

/// Where a secret comes from, and in which encoding it is searched for.
type Description = (&'static str, &'static str);

fn filter_bit(window: [u8; WINDOW]) -> usize {
    let mixed = u64::from_le_bytes(window).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    usize::try_from(mixed >> 44).unwrap_or(0) % FILTER_BITS
}

fn hexadecimal(bytes: &[u8], digits: &[u8; 16]) -> Vec<u8> {
    let pair = |byte: &u8| [digits[usize::from(byte >> 4)], digits[usize::from(byte & 15)]];
    bytes.iter().flat_map(pair).collect()
}

/// Encodes bytes in base64. Leaves out the last digit if it also depends on the bytes that follow.
fn base64(bytes: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut digits = Vec::with_capacity(bytes.len() * 8 / 6);
    let (mut held, mut bits) = (0_u32, 0);
    for byte in bytes {
        held = held << 8 | u32::from(*byte);
        bits += 8;
        while bits >= 6 {
            bits -= 6;
            digits.push(DIGITS[usize::try_from(held >> bits & 63).unwrap_or(0)]);
        }
    }
    digits
}

impl Default for Secrets {
    fn default() -> Self {
        Self { filter: vec![0; FILTER_BITS / 64], needles: BTreeMap::new() }
    }
}

impl Secrets {
    /// Adds a secret of at least 8 bytes.
    pub fn add(&mut self, what: &'static str, secret: &[u8]) {
        self.add_one((what, "raw"), secret);
        self.add_one((what, "in digits"), &hexadecimal(secret, b"0123456789abcdef"));
        self.add_one((what, "in digits"), &hexadecimal(secret, b"0123456789ABCDEF"));
        self.add_one((what, "in base64"), &base64(secret));
    }

    fn add_one(&mut self, what: Description, bytes: &[u8]) {
        let Some((first, rest)) = bytes.split_first_chunk::<WINDOW>() else { return };
        let at = filter_bit(*first);
        self.filter[at / 64] |= 1 << (at % 64);
        self.needles.entry(*first).or_default().push((rest.to_vec(), what));
    }

    /// Returns the description of a secret that `bytes` contains.
    #[must_use]
    pub fn find(&self, bytes: &[u8]) -> Option<String> {
        for at in 0..bytes.len().saturating_sub(WINDOW - 1) {
            let Some((first, rest)) = bytes[at..].split_first_chunk::<WINDOW>() else { break };
            let bit = filter_bit(*first);
            if self.filter[bit / 64] >> (bit % 64) & 1 == 0 {
                continue;
            }
            let Some(needles) = self.needles.get(first) else { continue };
            if let Some((_, (what, form))) =
                needles.iter().find(|(rest_of, _)| rest.starts_with(rest_of))
            {
                return Some(format!("{what}, {form}"));
            }
        }
        None
    }
}

/// Texts of a run: the plaintexts of callers, and the messages of errors.
#[derive(Debug, Default)]
pub struct Texts {
    /// Plaintexts of callers.
    pub plaintexts: Vec<Vec<u8>>,
    /// Messages of errors.
    pub errors: BTreeSet<String>,
}

/// Searches the rows and audit records in `searched`, which have names, and all error messages.
/// `generated_keys` are the keys that nodes generated.
pub fn check<'a>(
    generated_keys: impl Iterator<Item = &'a [u8]>,
    searched: &[(String, Vec<u8>)],
    model: &mut ReferenceModel,
) {
    let mut secrets = Secrets::default();
    generated_keys.for_each(|bytes| secrets.add("a key that a node generated", bytes));
    for plaintext in &model.texts.plaintexts {
        secrets.add("a plaintext of a caller", plaintext);
    }
    let mut broken = Vec::new();
    for (name, bytes) in searched {
        broken.extend(secrets.find(bytes).map(|what| format!("A SECRET in {name}: {what}")));
    }
    for text in &model.texts.errors {
        let found = secrets.find(text.as_bytes());
        broken.extend(found.map(|what| format!("A SECRET in an error: {what}: {text}")));
    }
    broken.into_iter().for_each(|what| model.add_violation(what));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 9] = [0x4d, 0xab, 7, 200, 0, 31, 99, 5, 0xfe];

    #[test]
    fn a_secret_is_found_in_every_encoding() {
        let mut secrets = Secrets::default();
        secrets.add("it", &SECRET);
        assert_eq!(base64(b"light work"), b"bGlnaHQgd29ya");
        let forms = [
            SECRET.to_vec(),
            b"4dab07c8001f6305fe".to_vec(),
            b"4DAB07C8001F6305FE".to_vec(),
            base64(&SECRET),
        ];
        for form in forms {
            assert!(secrets.find(&form).is_some());
            assert!(secrets.find(&[b"text".as_slice(), &form, b"text"].concat()).is_some());
            assert!(secrets.find(&form[..form.len() - 1]).is_none());
            assert!(secrets.find(&form[1..]).is_none());
        }
        assert!(secrets.find(b"").is_none());
    }

    #[test]
    fn rows_records_and_errors_are_searched() {
        let mut model = ReferenceModel::default();
        model.texts.plaintexts.push(SECRET.to_vec());
        let clean = ("a table".to_owned(), vec![0; 100]);
        check(std::iter::empty(), std::slice::from_ref(&clean), &mut model);
        assert!(model.violations.is_empty());
        model.texts.errors.insert("cannot encrypt 4dab07c8001f6305fe".to_owned());
        let generated_keys = [9; 32];
        let searched =
            [clean, ("a log".to_owned(), [[1; 50].as_slice(), &generated_keys].concat())];
        check(std::iter::once(generated_keys.as_slice()), &searched, &mut model);
        assert_eq!(model.violations.len(), 2, "{:?}", model.violations);
    }
}
