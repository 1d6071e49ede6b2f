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
    let text = file.text()?;
    let wanted = variable("AWS_PROFILE").map_or("default".to_owned(), |name| name.to_string());
    let (mut profile, mut values) = ("default", Values::default());
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            profile = name.trim();
        } else if let Some((name, value)) = line.split_once('=').filter(|_| profile == wanted)
            && let Some(at) = NAMES.iter().position(|one| one.eq_ignore_ascii_case(name.trim()))
        {
            values[at] = trimmed(value);
        }
    }
    Ok((values, format!("the profile '{wanted}' of {}", file.name())))
}
