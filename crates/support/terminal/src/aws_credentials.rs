//! Reads an access key as the AWS CLI does.

use keyward_input::{Input, InputError};
use zeroize::Zeroizing;

const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

type Values = [Option<Zeroizing<String>>; 3];

fn trimmed(value: &str) -> Option<Zeroizing<String>> {
    Some(Zeroizing::new(value.trim().to_owned())).filter(|value| !value.is_empty())
}

fn variable(name: &str) -> Option<Zeroizing<String>> {
    trimmed(&Zeroizing::new(std::env::var(name).ok()?))
}

/// Returns the id, the secret and the session token, and a description of their source: the profile
/// `AWS_PROFILE` of a credentials file, or else the environment. Lines before any profile belong to
/// `default`.
pub fn aws_credentials(file: Option<&Input>) -> Result<(Values, String), InputError> {
    let Some(file) = file else { return Ok((NAMES.map(variable), "the environment".to_owned())) };
    let wanted = variable("AWS_PROFILE").map_or("default".to_owned(), |name| name.to_string());
    Ok((profile_in(file, &wanted)?, format!("the profile '{wanted}' of {}", file.name())))
}

/// A line that cannot be read is an error where it can matter: as a heading, or in a profile that
/// lacks its key.
fn profile_in(file: &Input, wanted: &str) -> Result<Values, InputError> {
    let text = file.text()?;
    let (mut profile, mut values, mut unreadable) = ("default", Values::default(), None);
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(heading) = line.strip_prefix('[') {
            // As in the SDKs, a comment can follow.
            let unclosed = || file.error(format!("line {number} lacks the ] after its profile"));
            profile = heading.split_once(']').ok_or_else(unclosed)?.0.trim();
        } else if profile == wanted {
            let Some((name, value)) = line.split_once(['=', ':']) else {
                unreadable.get_or_insert(number);
                continue;
            };
            if let Some(at) = NAMES.iter().position(|one| one.eq_ignore_ascii_case(name.trim())) {
                values[at] = trimmed(value);
            }
        }
    }
    match (unreadable, &values) {
        (Some(number), [None, ..] | [_, None, _]) => {
            Err(file.error(format!("line {number} is not of the form `name = value`")))
        }
        _ => Ok(values),
    }
}

#[cfg(test)]
mod tests {
    use keyward_input::Kind;

    use super::*;

    fn read(text: &str, profile: &str) -> Result<String, String> {
        let file = Input::memory("credentials", text.as_bytes(), Kind::SECRET).unwrap();
        let values = profile_in(&file, profile).map_err(|error| error.to_string())?;
        Ok(values.each_ref().map(|value| value.as_ref().map_or("-", |it| it.as_str())).join(" "))
    }

    #[test]
    fn fuzz_aws_credentials() {
        let sample = b"[default] # a\naws_access_key_id = a\naws_secret_access_key: b\n".to_vec();
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            let text = [bytes, b"\n[other]\naws_session_token = of another profile\n"].concat();
            let file = Input::memory("credentials", &text, Kind::SECRET);
            let Ok(values) = file.and_then(|file| profile_in(&file, "default")) else {
                return false;
            };
            let is_leaked = values[2].as_ref().is_some_and(|it| **it == "of another profile");
            assert!(!is_leaked || String::from_utf8_lossy(bytes).contains("of another profile"));
            true
        });
    }

    #[test]
    fn each_profile_has_only_its_own_values() {
        let text = "[default]\naws_access_key_id = a\naws_secret_access_key = b:=\n\
                    # aws_session_token = c\n[other] # staging\nAWS_ACCESS_KEY_ID: d\naws_secret_access_key=e\n";
        assert_eq!(read(text, "default").unwrap(), "a b:= -");
        assert_eq!(read(text, "other").unwrap(), "d e -");
    }

    #[test]
    fn a_line_that_matters_and_cannot_be_read_is_named_and_not_quoted() {
        for text in [
            "aws_access_key_id = a\n[hunter2",
            "aws_access_key_id = a\naws_secret_access_key hunter2",
        ] {
            let error = read(text, "default").unwrap_err();
            assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
        }
        assert!(read("aws_access_key_id=a\naws_secret_access_key=b\na note", "default").is_ok());
    }
}
