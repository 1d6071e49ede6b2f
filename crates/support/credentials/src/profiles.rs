//! The profiles in AWS's two files, read as botocore reads them. It also takes what earlier releases
//! took: settings before the first heading, repeated ones, and stray lines beside an access key.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_input::{Input, InputError, Text};
use zeroize::Zeroizing;

pub(crate) const ACCESS_KEY: [&str; 3] =
    ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];

/// A line of a file.
#[derive(Clone)]
pub(crate) struct Place(Arc<Text>, usize);

impl Place {
    pub fn error(&self, why: impl Into<String>) -> InputError {
        self.0.error_at(self.1, why)
    }
}

#[derive(Clone)]
pub(crate) struct Setting {
    pub value: Zeroizing<String>,
    pub place: Place,
}

#[derive(Clone, Default)]
pub(crate) struct Section {
    pub settings: BTreeMap<String, Setting>,
    /// The first line that is no setting, or whose name has an invisible character.
    pub unreadable: Option<Place>,
}

impl Section {
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.settings.get(name)
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(|setting| setting.value.as_str())
    }

    fn overlay(&mut self, other: &Self) {
        self.settings.extend(other.settings.clone());
        self.unreadable = self.unreadable.take().or_else(|| other.unreadable.clone());
    }
}

/// Returns the sections in the order of the file. Each inherits from `[DEFAULT]`.
fn sections(file: &Input) -> Result<Vec<(String, Section)>, InputError> {
    let text = Arc::new(file.text()?);
    let mut sections: Vec<(String, Section)> = Vec::new();
    let open = |name: &str, sections: &mut Vec<(String, Section)>| {
        sections.iter().position(|(one, _)| one == name).unwrap_or_else(|| {
            sections.push((name.to_owned(), Section::default()));
            sections.len() - 1
        })
    };
    // The last setting, and its indentation.
    let (mut current, mut last, mut offset) = (None, None::<(String, usize)>, 0);
    for whole in text.split_inclusive('\n') {
        let (line, indent) = (whole.trim(), whole.len() - whole.trim_start().len());
        let place = Place(Arc::clone(&text), offset + indent);
        offset += whole.len();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(heading) = line.strip_prefix('[') {
            let unclosed = || place.error("the ] after the profile is missing");
            let name = heading.split_once(']').ok_or_else(unclosed)?.0.trim();
            (current, last) = (Some(open(name, &mut sections)), None);
            continue;
        }
        let at = *current.get_or_insert_with(|| open("default", &mut sections));
        let section = &mut sections[at].1;
        let setting = line.split_once(['=', ':']);
        let setting = setting.map(|(name, value)| (name.trim().to_lowercase(), value.trim()));
        if let Some((name, _)) = last.as_ref().filter(|(_, depth)| indent > *depth)
            && let Some(above) = section.settings.get_mut(name)
        {
            let is_of_key = |name: &str| ACCESS_KEY.contains(&name);
            let opens_block = above.value.is_empty() || above.value.starts_with('\n');
            if !is_of_key(name)
                && (opens_block || !setting.as_ref().is_some_and(|(name, _)| is_of_key(name)))
            {
                above.value = [above.value.as_str(), "\n", line].concat().into();
                continue;
            }
        }
        let is_plain = |name: &str| name.chars().all(|it| keyward_input::invisible(it).is_none());
        match setting.filter(|(name, _)| is_plain(name)) {
            Some((name, value)) => {
                last = Some((name.clone(), indent));
                section.settings.insert(name, Setting { value: value.to_owned().into(), place });
            }
            None => drop(section.unreadable.get_or_insert(place)),
        }
    }
    if let Some((_, shared)) = sections.iter().find(|(name, _)| name == "DEFAULT").cloned() {
        for (_, section) in &mut sections {
            let own = std::mem::replace(section, shared.clone());
            section.overlay(&own);
        }
    }
    Ok(sections)
}

/// One profile, as each file has it.
#[derive(Default)]
pub(crate) struct Profile {
    pub in_credentials: Section,
    pub in_config: Section,
    /// Both sections, merged. The credentials file takes precedence.
    pub merged: Section,
}

#[derive(Default)]
pub(crate) struct Profiles {
    pub by_name: BTreeMap<String, Profile>,
    services: BTreeMap<String, Section>,
}

impl Profiles {
    pub fn read(credentials: Option<&Input>, config: Option<&Input>) -> Result<Self, InputError> {
        let mut all = Self::default();
        for (heading, section) in config.map(sections).transpose()?.unwrap_or_default() {
            let name = match &shlex::split(&heading).unwrap_or_default()[..] {
                [name] if name == "default" => name.clone(),
                [kind, name] if kind.starts_with("profile") => name.clone(),
                [kind, name] if kind.starts_with("services") => {
                    all.services.insert(name.clone(), section);
                    continue;
                }
                _ => continue,
            };
            all.by_name.entry(name).or_default().in_config = section;
        }
        for (name, section) in credentials.map(sections).transpose()?.unwrap_or_default() {
            all.by_name.entry(name).or_default().in_credentials = section;
        }
        for profile in all.by_name.values_mut() {
            profile.merged = profile.in_config.clone();
            profile.merged.overlay(&profile.in_credentials);
        }
        Ok(all)
    }

    /// Returns the URL that a profile sets for STS.
    pub fn sts_url<'a>(&'a self, profile: &'a Section) -> Option<&'a str> {
        let services = profile.value("services").and_then(|name| self.services.get(name));
        let block = services.and_then(|services| services.value("sts")).unwrap_or_default();
        let mut nested = block.lines().filter_map(|line| line.split_once('='));
        let own = nested.rfind(|(name, _)| name.trim() == "endpoint_url");
        own.map(|(_, url)| url.trim()).or_else(|| profile.value("endpoint_url"))
    }
}

#[cfg(test)]
mod tests {
    use keyward_input::Kind;

    use super::*;

    fn read(text: &[u8]) -> Result<Profiles, InputError> {
        Profiles::read(Some(&Input::memory("credentials", text, Kind::CONFIGURATION)?), None)
    }

    fn key(text: &str, profile: &str) -> String {
        let profiles = read(text.as_bytes()).unwrap();
        ACCESS_KEY.map(|name| profiles.by_name[profile].merged.value(name).unwrap_or("-")).join(" ")
    }

    #[test]
    fn fuzz_aws_credentials() {
        let sample = b"[default] # a\naws_access_key_id = a\naws_secret_access_key: b\n".to_vec();
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            let text = [bytes, b"\n[other]\naws_session_token = of another profile\n"].concat();
            let Ok(profiles) = read(&text) else { return false };
            let default = profiles.by_name.get("default");
            let token = default.and_then(|profile| profile.merged.value("aws_session_token"));
            let is_leaked = token.is_some_and(|it| it.contains("of another profile"));
            assert!(!is_leaked || String::from_utf8_lossy(bytes).contains("of another profile"));
            true
        });
    }

    #[test]
    fn each_profile_has_only_its_own_values() {
        let text = "[default]\naws_access_key_id = a\naws_secret_access_key = b:=\n\
                    # aws_session_token = c\n[other] # staging\nAWS_ACCESS_KEY_ID: d\naws_secret_access_key=e\n";
        assert_eq!(key(text, "default"), "a b:= -");
        assert_eq!(key(text, "other"), "d e -");
    }

    #[test]
    fn files_that_only_earlier_releases_took_keep_their_key() {
        for text in [
            "aws_access_key_id=a\naws_secret_access_key=b\n   a note",
            "[default]\nregion = x\n  aws_access_key_id = a\n    aws_secret_access_key = b",
            "[default]\naws_access_key_id = old\n[default]\naws_access_key_id=a\naws_secret_access_key=b",
        ] {
            assert_eq!(key(text, "default"), "a b -", "{text}");
        }
    }

    #[test]
    fn a_heading_that_cannot_be_read_is_named_and_not_quoted() {
        let error = read(b"aws_access_key_id = a\n[hunter2").err().unwrap().to_string();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }
}
