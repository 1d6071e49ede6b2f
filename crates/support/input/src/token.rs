//! Values with a checksum that people copy: invitations, peer bundles and shares. The checksum
//! tells where a value ends, so it can be wrapped, quoted and surrounded by any text.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{Context, SHA256, digest};
use zeroize::Zeroizing;

use crate::unwrapped::Unwrapped;
use crate::{Bytes, Input, InputError};

const CHECKSUM_BYTES: usize = 4;

/// The text form of a message: a prefix, and then the message and the beginning of its SHA-256 in
/// URL-safe base64 (RFC 4648, section 5).
pub struct TokenFormat {
    /// The name in errors.
    pub name: &'static str,
    /// The type and version of the message.
    pub prefix: &'static str,
}

fn value_of(digit: u8) -> Option<u32> {
    Some(u32::from(match digit {
        b'A'..=b'Z' => digit - b'A',
        b'a'..=b'z' => digit - b'a' + 26,
        b'0'..=b'9' => digit - b'0' + 52,
        b'-' => 62,
        b'_' => 63,
        _ => return None,
    }))
}

impl TokenFormat {
    /// Returns the text of a message, one line.
    #[must_use]
    pub fn encode(&self, message: &[u8]) -> Zeroizing<String> {
        let sum = digest(&SHA256, message);
        let bytes = Bytes::new([message, &sum.as_ref()[..CHECKSUM_BYTES]].concat());
        let mut text = Zeroizing::new(String::with_capacity(self.prefix.len() + 2 * bytes.len()));
        text.push_str(self.prefix);
        URL_SAFE_NO_PAD.encode_string(&*bytes, &mut text);
        text
    }

    /// Returns the only message of this format in the input.
    pub fn decode(&self, input: &Input) -> Result<Bytes, InputError> {
        let Self { name, prefix } = self;
        let invalid = |why: &str| format!("this is not a valid {name}: {why}");
        let mut text =
            Unwrapped::of(input).map_err(|error| input.error(invalid(&error.detail())))?;
        text.remove_soft_breaks();
        let (mut found, mut from) = (None::<(usize, Bytes)>, 0);
        while let Some(start) = text.find(prefix.as_bytes(), from) {
            from = start + prefix.len();
            let message = message_at(&text, from).map_err(|end| {
                let why = format!(
                    "its checksum is wrong, so a part between here and line {} is missing or changed",
                    text.line_of(end)
                );
                text.error_at(start, invalid(&why))
            })?;
            found = Some(only(&text, found, (start, message), name)?);
        }
        let missing = || input.error(invalid(&format!("nothing in it starts with `{prefix}`")));
        found.map(|(_, message)| message).ok_or_else(missing)
    }
}

/// Returns the message whose digits begin at `start`, or else where the digits end.
fn message_at(text: &Unwrapped, start: usize) -> Result<Bytes, usize> {
    let count = text.bytes[start..].iter().take_while(|digit| value_of(**digit).is_some()).count();
    let mut bytes = Bytes::new(Vec::with_capacity(count));
    let (mut hash, mut hashed) = (Context::new(&SHA256), 0);
    let (mut bits, mut pending) = (Zeroizing::new(0), 0);
    for at in start..start + count {
        *bits = *bits << 6 | value_of(text.bytes[at]).unwrap_or_default();
        pending += 6;
        if pending >= 8 {
            pending -= 8;
            bytes.push((*bits >> pending) as u8);
            *bits &= (1 << pending) - 1;
        }
        let ends_word = at + 1 == start + count || !text.gap_before(at + 1).is_empty();
        if ends_word && *bits == 0 && pending < 6 && bytes.len() >= CHECKSUM_BYTES {
            let len = bytes.len() - CHECKSUM_BYTES;
            hash.update(&bytes[hashed..len]);
            hashed = len;
            if hash.clone().finish().as_ref()[..CHECKSUM_BYTES] == bytes[len..] {
                bytes.truncate(len);
                return Ok(bytes);
            }
        }
    }
    Err(start + count)
}

/// Returns `next`, unless it differs from a value that was found before.
fn only(
    text: &Unwrapped,
    found: Option<(usize, Bytes)>,
    next: (usize, Bytes),
    name: &str,
) -> Result<(usize, Bytes), InputError> {
    match found {
        Some((start, first)) if first != next.1 => Err(text.error_at(
            next.0,
            format!("this is another {name} than on line {}: keep only one", text.line_of(start)),
        )),
        _ => Ok(next),
    }
}

impl Input {
    /// Returns the only share: as many letters and digits as one of the `lengths`, for which
    /// `is_valid` holds. Hyphens, dashes and blanks may separate them. The result is in upper case.
    pub fn share(
        &self,
        lengths: &[usize],
        is_valid: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Bytes, InputError> {
        let text = Unwrapped::of(self)?;
        let is_digit = |at: &usize| text.bytes.get(*at).is_some_and(u8::is_ascii_alphanumeric);
        let is_boundary = |before: usize, at: usize| {
            !text.gap_before(at).is_empty() || !is_digit(&before) || !is_digit(&at)
        };
        let places: Vec<_> = (0..text.bytes.len()).filter(is_digit).collect();
        let (mut found, mut longest) = (None, (0, 0));
        for window in lengths.iter().flat_map(|len| places.windows(*len)) {
            let (start, last) = (window[0], window[window.len() - 1]);
            if is_boundary(start.wrapping_sub(1), start) && is_boundary(last, last + 1) {
                let digits = window.iter().map(|at| text.bytes[*at].to_ascii_uppercase());
                let digits = Bytes::new(digits.collect());
                if is_valid(&digits) {
                    found = Some(only(&text, found, (start, digits), "share")?);
                }
            }
        }
        // The line with the most hyphens is where the writer meant the share to be.
        for line in text.lines().into_iter().rev() {
            let hyphens = text.bytes[line.clone()].iter().filter(|byte| **byte == b'-').count();
            longest = if hyphens >= longest.0 { (hyphens, line.start) } else { longest };
        }
        found.map(|(_, digits)| digits).ok_or_else(|| {
            let why = format!(
                "no share has a valid checksum: look for a typing error. A share has {} letters \
                 and digits, and the whole text has {}",
                lengths[0],
                places.len()
            );
            text.error_at(longest.1, why)
        })
    }
}
