//! The text of commands: words, placeholders in braces, and error names in the output.

/// Splits a command into words. Quotes keep several words together.
pub fn split_words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for c in text.chars() {
        match (c, quote) {
            (c, Some(q)) if c == q => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (c, None) if c.is_whitespace() => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Replaces each placeholder, such as `{orders}`, with the value that `value_of` returns.
///
/// # Errors
/// The name of a placeholder that has no value.
pub fn fill_placeholders(
    text: &str,
    mut value_of: impl FnMut(&str) -> Option<String>,
) -> Result<String, String> {
    let (mut filled, mut rest) = (String::new(), text);
    while let Some((before, behind)) = rest.split_once('{') {
        let (name, after) = behind.split_once('}').unwrap_or((behind, ""));
        filled.push_str(before);
        filled.push_str(&value_of(name).ok_or_else(|| name.to_owned())?);
        rest = after;
    }
    filled.push_str(rest);
    Ok(filled)
}

/// Returns the first AWS error name in a text.
pub fn find_error_name(text: &str) -> Option<&str> {
    let is_name = |word: &&str| word.ends_with("Exception") && word.len() > "Exception".len();
    text.split(|c: char| !c.is_ascii_alphanumeric()).find(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_quoted_words_and_fills_placeholders() {
        assert_eq!(
            split_words("key set-description {k} 'two words' ''"),
            ["key", "set-description", "{k}", "two words", ""]
        );
        let filled = fill_placeholders("a {x} b", |name| (name == "x").then(|| "1".to_owned()));
        assert_eq!(filled, Ok("a 1 b".to_owned()));
        assert_eq!(fill_placeholders("a {y} b", |_| None), Err("y".to_owned()));
    }

    #[test]
    fn finds_the_name_of_an_error() {
        let text = "error: DisabledException: the key is disabled\n  next: ...";
        assert_eq!(find_error_name(text), Some("DisabledException"));
        assert_eq!(find_error_name("error: nothing listens there"), None);
    }
}
