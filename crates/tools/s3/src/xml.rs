//! Keeps names intact in XML. `s3s` writes control characters as they are, and does not read text
//! quite as XML 1.0 says.

use quick_xml::events::Event;
use s3s::xml::{DeError, Deserialize, Deserializer};
use s3s::{S3Result, dto, s3_error};

use crate::error::not_implemented;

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
    // `s3s` drops such parts of a text, so that a key would name another object. A reference can
    // have completed the markup.
    let (_, after_declaration) = normal.split_once('<').unwrap_or_default();
    if after_declaration.contains("<!") || after_declaration.contains("<?") {
        return Err(s3_error!(
            MalformedXML,
            "Remove CDATA sections, comments and processing instructions."
        ));
    }
    Ok(normal)
}

/// Removes `BlockedEncryptionTypes`, which `s3s` does not know. SSE-C is always blocked here.
pub fn without_blocked_types(mut text: String) -> S3Result<String> {
    const END: &str = "</BlockedEncryptionTypes>";
    const EMPTY: &str = "<BlockedEncryptionTypes/>";
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Blocked {
        #[serde(default, rename = "EncryptionType")]
        types: Vec<String>,
    }
    let Some(start) = text.find("<BlockedEncryptionTypes>") else {
        return Ok(text.replacen(EMPTY, "", 1).replacen(&EMPTY.replace('/', " /"), "", 1));
    };
    let malformed =
        || s3_error!(MalformedXML, "BlockedEncryptionTypes must be a list of EncryptionType.");
    let end = start + text[start..].find(END).ok_or_else(malformed)? + END.len();
    let blocked: Blocked = quick_xml::de::from_str(&text[start..end]).map_err(|_| malformed())?;
    if blocked.types.iter().any(|name| name != "SSE-C") {
        return Err(not_implemented(
            "other BlockedEncryptionTypes than SSE-C, which is always blocked",
        ));
    }
    text.replace_range(start..end, "");
    Ok(text)
}

/// Rejects an unknown child of the body's root. `s3s` skips it, so a misspelled `<Part>` would be
/// missing from its object.
pub fn check_children(operation: &str, body: &str) -> S3Result {
    let known: &[&str] = match operation {
        "CompleteMultipartUpload" => &["Part"],
        "DeleteObjects" => &["Object", "Quiet"],
        "PutBucketEncryption" => &["Rule"],
        "PutObjectTagging" => &["TagSet"],
        _ => return Ok(()),
    };
    let (mut reader, mut depth) = (quick_xml::Reader::from_str(body), 0);
    reader.config_mut().expand_empty_elements = true;
    loop {
        match reader.read_event() {
            Ok(Event::Start(element)) => {
                let name = element.local_name();
                if depth == 1 && !known.contains(&name.as_ref()) {
                    return Err(s3_error!(
                        MalformedXML,
                        "The element <{:.64}> is unknown in this place. Use <{}>.",
                        name.as_ref(),
                        known.join("> or <")
                    ));
                }
                depth += 1;
            }
            Ok(Event::End(_)) => depth -= 1,
            // `s3s` rejects what is not XML, and `explain` says why.
            Ok(Event::Eof) | Err(_) => return Ok(()),
            Ok(_) => {}
        }
    }
}

/// Fails with the cause if `s3s` cannot read the body of an operation. Its own error has no message.
pub fn explain(operation: &str, body: &[u8]) -> S3Result {
    match operation {
        "CompleteMultipartUpload" => explain_as::<dto::CompletedMultipartUpload>(
            body,
            "CompleteMultipartUpload",
            "Part PartNumber ETag ChecksumCRC32 ChecksumCRC32C ChecksumCRC64NVME ChecksumSHA1 \
             ChecksumSHA256",
        ),
        "CreateBucket" if !body.is_empty() => explain_as::<dto::CreateBucketConfiguration>(
            body,
            "CreateBucketConfiguration",
            "LocationConstraint",
        ),
        "DeleteObjects" => explain_as::<dto::Delete>(
            body,
            "Delete",
            "Object Key VersionId ETag LastModifiedTime Size Quiet",
        ),
        "PutBucketEncryption" => explain_as::<dto::ServerSideEncryptionConfiguration>(
            body,
            "ServerSideEncryptionConfiguration",
            "Rule ApplyServerSideEncryptionByDefault SSEAlgorithm KMSMasterKeyID BucketKeyEnabled",
        ),
        "PutObjectTagging" => explain_as::<dto::Tagging>(body, "Tagging", "TagSet Tag Key Value"),
        _ => Ok(()),
    }
}

fn explain_as<T: for<'xml> Deserialize<'xml>>(body: &[u8], root: &str, known: &str) -> S3Result {
    let mut reader = Deserializer::new(body);
    let Err(error) = T::deserialize(&mut reader).and_then(|_| reader.expect_eof()) else {
        return Ok(());
    };
    if body.is_empty() {
        return Err(s3_error!(MissingRequestBodyError, "The body is empty. Send a <{root}>."));
    }
    let why = match error {
        DeError::UnexpectedTagName | DeError::UnexpectedStart => {
            let text = String::from_utf8_lossy(body);
            let tags = text.split('<').skip(1);
            let mut names = tags.filter_map(|tag| tag.split(|c: char| !c.is_alphanumeric()).next());
            let is_known = |name: &str| name == root || known.split(' ').any(|one| one == name);
            match names.find(|name| !name.is_empty() && !is_known(name)) {
                Some(name) => format!("the element <{name:.64}> is unknown"),
                None => "an element is in the wrong place".to_owned(),
            }
        }
        DeError::MissingField => "a required element is missing".to_owned(),
        DeError::DuplicateField => "an element is repeated".to_owned(),
        DeError::InvalidContent => "a value is invalid, such as a number or a boolean".to_owned(),
        DeError::UnexpectedEof => "it is cut off, or is not XML".to_owned(),
        other => format!("{:.200}", other.to_string()),
    };
    Err(s3_error!(MalformedXML, "The body is not a valid <{root}>: {why}."))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_s3_xml() {
        let samples = [
            "<?xml version=\"1.0\"?>\r\n<Delete><Object><Key>a&#13;&#x3c;&amp;&#33;é</Key></Object></Delete>",
            "<Delete><Object><Key>a<&#33;--b--></Key></Object></Delete>",
            "<Tagging><TagSet><Tag><Key>a</Key><Value/></Tag></TagSet></Tagging>",
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>\"a\"</ETag></Part>\
             </CompleteMultipartUpload>",
            "<ServerSideEncryptionConfiguration><Rule><BlockedEncryptionTypes><EncryptionType>SSE-C\
             </EncryptionType></BlockedEncryptionTypes></Rule></ServerSideEncryptionConfiguration>",
        ];
        let operations = [
            "CompleteMultipartUpload",
            "CreateBucket",
            "DeleteObjects",
            "PutBucketEncryption",
            "PutObjectTagging",
        ];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(1000), &samples, |bytes| {
            let response = finish(&String::from_utf8_lossy(bytes), "id");
            assert!(response.chars().all(|c| is_allowed(c) && c != '\r'));
            let Ok(normal) = normalize(bytes) else { return false };
            let (_, elements) = normal.split_once('<').unwrap_or_default();
            assert!(
                normal.chars().all(is_allowed)
                    && !elements.contains("<!")
                    && !elements.contains("<?")
            );
            let Ok(body) = without_blocked_types(normal) else { return false };
            operations.map(|operation| explain(operation, body.as_bytes()).is_ok()).contains(&true)
        });
    }
}
