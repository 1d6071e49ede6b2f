//! Limits the size of request parameters in a record, without losing what the request was about.

use ring::digest::{SHA256, digest};

use crate::json::{self, Pair, Value};

/// A string of this size in bytes is never shortened. The names and ARNs of all keys, aliases and
/// IAM entities are smaller.
const TEXT_BYTES_MIN: usize = 384;

/// Writes `pairs` as an object. If that takes more than `limit` bytes, long strings become a prefix
/// and a hash, and long lists lose their last items. Every parameter that is not an item of a list
/// stays, and keeps its JSON type. So the result can exceed `limit` by a few hundred bytes for each.
pub(crate) fn parameters(out: &mut Vec<u8>, pairs: &[Pair<'_>], limit: usize) {
    let begin = out.len();
    json::object(out, pairs);
    let full_bytes = out.len() - begin;
    if full_bytes <= limit {
        return;
    }
    let full = out.split_off(begin);
    let shortener = Shortener { text_max: (limit / 4).max(TEXT_BYTES_MIN), list_max: limit / 2 };
    shortener.object(out, pairs);
    if out[begin..] == full {
        return;
    }
    let omitted = full_bytes.saturating_sub(out.len() - begin);
    out.pop();
    json::name(out, "omittedBytes");
    json::uint(out, omitted as u64);
    json::member(out, "fullSha256", &sha256(&full));
    out.push(b'}');
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

struct Shortener {
    /// The size of a string's prefix in bytes, with escapes.
    text_max: usize,
    /// A list gets no further item once it has this many bytes.
    list_max: usize,
}

impl Shortener {
    fn object(&self, out: &mut Vec<u8>, pairs: &[Pair<'_>]) {
        // AWS's Query protocol has a parameter for each item of a list: `tags.member.1.Key`.
        let (mut list, mut list_begin) = (None, 0);
        out.push(b'{');
        let begin = out.len();
        for (name, value) in pairs.iter().filter(|(_, value)| !matches!(value, Value::Absent)) {
            let of_list = name.split_once('.').map(|(list, _)| list);
            if of_list.is_none() || of_list != list {
                (list, list_begin) = (of_list, out.len());
            } else if out.len() - list_begin >= self.list_max {
                continue;
            }
            if out.len() > begin {
                out.push(b',');
            }
            json::text(out, name);
            out.push(b':');
            self.value(out, value);
        }
        out.push(b'}');
    }

    fn value(&self, out: &mut Vec<u8>, value: &Value<'_>) {
        match *value {
            Value::Str(text) => self.text(out, text),
            Value::Object(pairs) => self.object(out, pairs),
            Value::Map(map) => self.list(out, *b"{}", map, |out, (key, value)| {
                self.text(out, key);
                out.push(b':');
                self.text(out, value);
            }),
            Value::StrList(texts) => self.list(out, *b"[]", texts, |out, one| self.text(out, one)),
            Value::Labels(labels) => {
                self.list(out, *b"[]", labels.iter().flatten(), |out, one| self.text(out, one));
            }
            Value::Tags(tags) => self.list(out, *b"[]", tags, |out, &(key, value)| {
                self.object(out, &[("tagKey", key.into()), ("tagValue", value.into())]);
            }),
            Value::List(items) => self.list(out, *b"[]", items, |out, one| self.value(out, one)),
            Value::Absent | Value::Int(_) | Value::Bool(_) | Value::Date(_) | Value::Excerpt(_) => {
                json::value(out, value);
            }
        }
    }

    fn list<T>(
        &self,
        out: &mut Vec<u8>,
        [open, close]: [u8; 2],
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Vec<u8>, T),
    ) {
        out.push(open);
        let begin = out.len();
        for item in items {
            match out.len() - begin {
                0 => {}
                bytes if bytes >= self.list_max => break,
                _ => out.push(b','),
            }
            write(out, item);
        }
        out.push(close);
    }

    fn text(&self, out: &mut Vec<u8>, text: &str) {
        let mut bytes = 0;
        let first_omitted = text.char_indices().find(|(_, letter)| {
            bytes += match letter {
                '"' | '\\' | '\n' | '\r' | '\t' => 2,
                ..' ' => 6,
                _ => letter.len_utf8(),
            };
            bytes > self.text_max
        });
        let Some((end, _)) = first_omitted else { return json::text(out, text) };
        let (prefix, hash) = (&text[..end], sha256(text.as_bytes()));
        json::text(out, &format!("{prefix}...[{} bytes, SHA-256 {hash}]", text.len()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::Value as Json;

    use super::*;

    fn written(pairs: &[Pair<'_>], limit: usize) -> (Json, Vec<u8>) {
        let mut out = Vec::new();
        parameters(&mut out, pairs, limit);
        (serde_json::from_slice(&out).unwrap(), out)
    }

    #[test]
    fn a_long_value_becomes_a_prefix_and_a_hash() {
        let policy = " ".repeat(17_000);
        let pairs = [("policyDocument", Value::Str(&policy)), ("userName", "alice".into())];
        let ((short, _), (whole, full)) = (written(&pairs, 1024), written(&pairs, usize::MAX));
        let hash = sha256(policy.as_bytes());
        let expected = format!("{}...[17000 bytes, SHA-256 {hash}]", &policy[..TEXT_BYTES_MIN]);
        assert_eq!(short["policyDocument"], expected);
        assert_eq!(short["userName"], "alice");
        assert_eq!(short["omittedBytes"], policy.len() - expected.len());
        assert_eq!(short["fullSha256"], sha256(&full));
        assert_eq!(whole, serde_json::json!({"policyDocument": policy, "userName": "alice"}));
    }

    proptest! {
        #[test]
        fn no_other_parameter_displaces_the_target(
            texts in prop::collection::vec("[a\u{1}\"é\n]{0,900}", 1..60),
            limit in prop::sample::select(vec![1024, 16 * 1024]),
        ) {
            let map: BTreeMap<_, _> = texts.iter().map(|text| (text.clone(), text.clone())).collect();
            let tags: Vec<_> = texts.iter().map(|text| (&**text, &**text)).collect();
            let names: Vec<_> = (0..texts.len()).map(|n| format!("tags.member.{n}.Key")).collect();
            let target = "x".repeat(TEXT_BYTES_MIN);
            let constraints = [("encryptionContextEquals", Value::Map(&map))];
            let mut pairs = vec![
                ("description", Value::Str(&texts[0])),
                ("constraints", Value::Object(&constraints)),
                ("tagKeys", Value::StrList(&texts)),
                ("labels", Value::Tags(&tags)),
            ];
            pairs.extend(names.iter().zip(&texts).map(|(name, text)| (&**name, Value::Str(text))));
            pairs.extend([("uses.member.1", "first".into()), ("userName", Value::Str(&target))]);
            let (value, bytes) = written(&pairs, limit);
            prop_assert_eq!(&value["userName"], &target);
            prop_assert_eq!(&value["uses.member.1"], "first");
            prop_assert!(value["constraints"]["encryptionContextEquals"].is_object());
            prop_assert!(value["tagKeys"][0].is_string() && value["labels"][0]["tagKey"].is_string());
            prop_assert!(bytes.len() < 7 * limit, "{} bytes", bytes.len());
        }
    }
}
