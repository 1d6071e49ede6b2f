//! Keeps names intact in XML. `s3s` writes control characters as they are, and does not read text
//! quite as XML 1.0 says.

use s3s::{S3Result, s3_error};

pub const DECLARATION: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;

/// A parsed element needs far more memory than its text. 10,000 parts have 80,000 tags.
const TAGS_MAX: usize = 90_000;

/// Returns whether XML 1.0 can hold a character, as it is or as a reference.
fn is_allowed(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// Returns a key for a response that only repeats it. A client could not parse some keys.
pub fn echo(key: &str) -> Option<String> {
    key.chars().all(is_allowed).then(|| key.to_owned())
}

/// Returns the character of a numeric reference at the start of a text, and the reference's length.
fn reference(text: &str) -> Option<(char, usize)> {
    let rest = text.strip_prefix("&#")?;
    let (rest, radix) = rest.strip_prefix('x').map_or((rest, 10), |rest| (rest, 16));
    let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_digit(radix))?);
    let c = char::from_u32(u32::from_str_radix(digits, radix).ok()?)?;
    Some((c, text.len() - rest.strip_prefix(';')?.len()))
}

/// Checks the body of a request. Returns it in a form in which `s3s` reads the right names.
pub fn normalize(body: &[u8]) -> S3Result<String> {
    let text = str::from_utf8(body).map_err(|_| s3_error!(MalformedXML, "Use UTF-8."))?;
    if text.matches('<').count() > TAGS_MAX {
        return Err(s3_error!(MalformedXML, "The body has more than {TAGS_MAX} tags."));
    }
    // `s3s` drops such parts of a text, so that a key would name another object.
    let (_, after_declaration) = text.split_once('<').unwrap_or_default();
    if after_declaration.contains("<!") || after_declaration.contains("<?") {
        return Err(s3_error!(
            MalformedXML,
            "Remove CDATA sections, comments and processing instructions."
        ));
    }
    let (mut normal, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(first) = rest.chars().next() {
        let (c, length) = match first {
            '\r' => ('\n', if rest.starts_with("\r\n") { 2 } else { 1 }),
            _ => reference(rest).unwrap_or((first, first.len_utf8())),
        };
        if !is_allowed(c) {
            return Err(s3_error!(
                MalformedXML,
                "XML cannot hold the character U+{:04X}. Delete such a key with DeleteObject.",
                u32::from(c)
            ));
        }
        match c {
            // Their references must not become markup. `s3s` rejects some other references.
            '<' | '>' | '&' | '"' | '\'' => normal.push_str(&rest[..length]),
            _ => normal.push(c),
        }
        rest = &rest[length..];
    }
    Ok(normal)
}

/// Finishes the body of a response. A parser would take a carriage return for a line feed.
pub fn finish(body: &str, request_id: &str) -> String {
    let error = body.strip_suffix("</Error>");
    let mut finished = String::with_capacity(body.len());
    for c in error.unwrap_or(body).chars() {
        match c {
            _ if is_allowed(c) && c != '\r' => finished.push(c),
            // An error must be readable, and only people read the names in its message.
            _ if error.is_some() => finished.extend(c.escape_default()),
            _ => finished.push_str(&format!("&#x{:x};", u32::from(c))),
        }
    }
    if error.is_some() {
        finished.push_str(&format!("<RequestId>{request_id}</RequestId></Error>"));
    }
    finished
}
