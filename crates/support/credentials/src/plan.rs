//! Decides where the keys come from, in the order of botocore. It reads files, and contacts nobody.

use std::path::{Path, PathBuf};

use keyward_input::{Input, InputError, Kind};
use zeroize::Zeroizing;

use crate::CredentialsError::{self, Settings};
use crate::Keys;
use crate::profiles::{ACCESS_KEY, Place, Profile, Profiles, Section};

const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// The most roles that are assumed one after the other.
const ROLES_MAX: usize = 10;
/// The shortest session that STS gives.
const SECONDS_MIN: u32 = 900;
const SESSION_NAME: &str = "keyward";
/// The profile settings with which an SDK would sign in through a browser.
const SIGN_INS: [&str; 6] = [
    "sso_session",
    "sso_start_url",
    "sso_region",
    "sso_account_id",
    "sso_role_name",
    "login_session",
];

/// Where the configuration says to get credentials.
#[derive(Clone, Debug)]
pub enum Origin {
    /// Nothing is configured, so the environment and AWS's two shared files decide.
    Ambient,
    /// The profiles of this file alone.
    File(PathBuf),
    /// Like `File`, for a name that a node gets over the network. The file must be private, and
    /// cannot run a program: an operator must not get a shell through a file that the node writes.
    NodeFile(PathBuf),
    /// A session of a role.
    WebIdentity {
        /// The ARN of the role.
        role: String,
        /// The file with the token, which is read for each session.
        token_file: PathBuf,
        /// The name of the session.
        session_name: &'static str,
    },
}

pub(crate) struct Role {
    pub arn: String,
    pub session_name: String,
    pub external_id: Option<String>,
    pub seconds: u32,
}

/// The source of the initial keys.
pub(crate) enum Start {
    Stored(Keys),
    Process(Vec<String>, Place),
    WebIdentity(Role, PathBuf),
}

/// What the environment and the selected profile say about STS.
#[derive(Default)]
pub(crate) struct StsSettings {
    pub url: Option<String>,
    pub region: Option<String>,
    pub ca_file: Option<PathBuf>,
}

pub(crate) struct Plan {
    pub start: Start,
    /// Each is assumed with the keys of the step before.
    pub roles: Vec<Role>,
    pub sts: StsSettings,
}

/// Returns the first of these variables that is set. As in the SDKs, an empty one is not.
fn variable(names: &[&str]) -> Option<Zeroizing<String>> {
    let mut values = names.iter().filter_map(|name| std::env::var(name).ok().map(Zeroizing::new));
    values.find(|value| !value.trim().is_empty()).map(|value| value.trim().to_owned().into())
}

fn text_variable(names: &[&str]) -> Option<String> {
    variable(names).map(|value| value.to_string())
}

fn environment_keys() -> Option<Result<Keys, CredentialsError>> {
    let values = [
        Some(variable(&KEY_VARIABLES[..1])?),
        variable(&KEY_VARIABLES[1..2]),
        variable(&[KEY_VARIABLES[2], "AWS_SECURITY_TOKEN"]),
    ];
    let values = values.each_ref().map(|value| value.as_ref().map(|it| it.as_str()));
    Some(Keys::new(values, KEY_VARIABLES).map_err(Settings))
}

/// Reads one of AWS's files, if it exists.
fn shared_file(name: &str, default: &str) -> Result<Option<Input>, InputError> {
    let path = text_variable(&[name]).unwrap_or_else(|| default.to_owned());
    let path = match path.strip_prefix("~/") {
        Some(rest) => std::env::home_dir().map(|home| home.join(rest)),
        None => Some(path.into()),
    };
    path.filter(|path| path.is_file())
        .map(|path| Input::file(path, Kind::CONFIGURATION))
        .transpose()
}

/// The profiles, and the one that is selected.
struct Selection {
    profiles: Profiles,
    name: String,
    /// Whether a variable names it, so that it must exist.
    is_named: bool,
    /// The file that the configuration names, if any. No other file is then used.
    file: Option<String>,
    may_run: bool,
}

impl Selection {
    fn ambient() -> Result<Self, InputError> {
        let credentials = shared_file("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")?;
        let config = shared_file("AWS_CONFIG_FILE", "~/.aws/config")?;
        let name = text_variable(&["AWS_DEFAULT_PROFILE", "AWS_PROFILE"]);
        Ok(Self {
            profiles: Profiles::read(credentials.as_ref(), config.as_ref())?,
            is_named: name.is_some(),
            name: name.unwrap_or("default".into()),
            file: None,
            may_run: true,
        })
    }

    fn of_file(file: &Input, may_run: bool) -> Result<Self, InputError> {
        let name = text_variable(&["AWS_PROFILE"]);
        Ok(Self {
            profiles: Profiles::read(Some(file), None)?,
            is_named: name.is_some(),
            name: name.unwrap_or("default".into()),
            file: Some(file.name().to_owned()),
            may_run,
        })
    }

    fn lacks_credentials(&self) -> CredentialsError {
        let name = self.name.escape_debug();
        let of_container =
            ["RELATIVE", "FULL"].map(|it| format!("AWS_CONTAINER_CREDENTIALS_{it}_URI"));
        Settings(match &self.file {
            Some(file) => format!(
                "the profile '{name}' of {file} has no credentials: write aws_access_key_id and \
                 aws_secret_access_key there, or select another profile with AWS_PROFILE"
            ),
            None => format!(
                "the environment has no credentials, nor has the profile '{name}' of AWS's files: set \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_ROLE_ARN and \
                 AWS_WEB_IDENTITY_TOKEN_FILE, or select another profile with AWS_PROFILE{}",
                match variable(&[&of_container[0], &of_container[1]]) {
                    Some(_) => ". Keyward asks no metadata service, also not a container's",
                    None => "",
                }
            ),
        })
    }

    fn selected(&self) -> Result<Option<&Profile>, CredentialsError> {
        match self.profiles.by_name.get(&self.name) {
            None if self.is_named => Err(Settings(format!(
                "the profile '{}' is not in {}: select another profile with AWS_PROFILE",
                self.name.escape_debug(),
                self.file
                    .as_deref()
                    .unwrap_or("AWS's files (~/.aws/credentials and ~/.aws/config)")
            ))),
            found => Ok(found),
        }
    }

    fn plan(&self) -> Result<Plan, CredentialsError> {
        let absent = Profile::default();
        let selected = self.selected()?.unwrap_or(&absent);
        let (mut roles, mut visited, mut profile) =
            (Vec::new(), vec![self.name.as_str()], selected);
        let start = loop {
            let (all, is_selected) = (&profile.merged, roles.is_empty());
            let has_key = ACCESS_KEY[..2].iter().any(|name| all.get(name).is_some());
            let role = all.get("role_arn").filter(|_| all.get("web_identity_token_file").is_none());
            // The access key of a source profile counts before its role.
            let Some(role) = role.filter(|_| is_selected || !has_key) else {
                break self.start(profile, is_selected && self.file.is_none())?;
            };
            check_readable(all)?;
            refuse(all, &["mfa_serial"], "Keyward asks for no MFA code")?;
            if roles.len() == ROLES_MAX {
                return Err(wrong(
                    &role.place,
                    format!("more than {ROLES_MAX} roles follow each other"),
                ));
            }
            roles.push(Role {
                arn: role.value.to_string(),
                session_name: all.value("role_session_name").unwrap_or(SESSION_NAME).to_owned(),
                external_id: all.value("external_id").map(str::to_owned),
                seconds: seconds(all)?,
            });
            let source = match (all.get("source_profile"), all.get("credential_source")) {
                (Some(source), None) => source,
                (None, Some(source)) if *source.value == "Environment" => {
                    let why = "credential_source needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
                    let keys = environment_keys().ok_or_else(|| wrong(&source.place, why))??;
                    break Some(Start::Stored(keys));
                }
                (None, Some(source)) => {
                    let why =
                        "credential_source must be Environment: Keyward asks no metadata service";
                    return Err(wrong(&source.place, why));
                }
                _ => {
                    let why = "role_arn needs either source_profile or credential_source";
                    return Err(wrong(&role.place, why));
                }
            };
            let name = source.value.as_str();
            let missing = || wrong(&source.place, "source_profile names no profile");
            profile = self.profiles.by_name.get(name).ok_or_else(missing)?;
            if visited.contains(&name) && !(visited.last() == Some(&name) && has_key) {
                return Err(wrong(&source.place, "source_profile leads in a circle"));
            }
            visited.push(name);
        };
        let start = start.ok_or_else(|| match visited[..] {
            [_, .., last] => {
                Settings(format!("the source profile '{}' has no credentials", last.escape_debug()))
            }
            _ => self.lacks_credentials(),
        })?;
        roles.reverse();
        Ok(Plan { start, roles, sts: self.sts(&selected.merged) })
    }

    /// Returns the source of keys that a profile has by itself, without referring to another
    /// profile.
    fn start(
        &self,
        profile: &Profile,
        uses_variables: bool,
    ) -> Result<Option<Start>, CredentialsError> {
        let all = &profile.merged;
        let get = |variable: &str, name: &str| {
            let set = text_variable(&[variable]).filter(|_| uses_variables);
            set.or_else(|| all.value(name).filter(|it| !it.is_empty()).map(str::to_owned))
        };
        if let Some(token_file) = get("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file") {
            check_readable(all)?;
            let why = "the token of a web identity needs a role: set AWS_ROLE_ARN, or role_arn";
            let role = Role {
                arn: get("AWS_ROLE_ARN", "role_arn").ok_or_else(|| Settings(why.into()))?,
                session_name: get("AWS_ROLE_SESSION_NAME", "role_session_name")
                    .unwrap_or(SESSION_NAME.into()),
                external_id: None,
                seconds: seconds(all)?,
            };
            return Ok(Some(Start::WebIdentity(role, token_file.into())));
        }
        refuse(all, &SIGN_INS, "Keyward signs in to no portal")?;
        if let Some(keys) = stored(&profile.in_credentials)? {
            return Ok(Some(Start::Stored(keys)));
        }
        check_readable(all)?;
        let Some(process) = all.get("credential_process") else {
            return Ok(stored(&profile.in_config)?.map(Start::Stored));
        };
        if !self.may_run {
            let why = "a root's credentials_file runs no program: put credential_process into the \
                       node's AWS_CONFIG_FILE, and omit credentials_file";
            return Err(wrong(&process.place, why));
        }
        let command = shlex::split(&process.value).filter(|words| !words.is_empty());
        let why = "credential_process must be a command, with its quotes closed";
        Ok(Some(Start::Process(
            command.ok_or_else(|| wrong(&process.place, why))?,
            process.place.clone(),
        )))
    }

    fn sts(&self, profile: &Section) -> StsSettings {
        let get = |variables: &[&str], name: &str| {
            text_variable(variables).or_else(|| profile.value(name).map(str::to_owned))
        };
        let ignored =
            get(&["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"], "ignore_configured_endpoint_urls");
        let url = text_variable(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"]);
        let url = url.or_else(|| self.profiles.sts_url(profile).map(str::to_owned));
        StsSettings {
            url: url.filter(|_| !ignored.is_some_and(|it| it.eq_ignore_ascii_case("true"))),
            region: get(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region"),
            ca_file: get(&["AWS_CA_BUNDLE"], "ca_bundle").map(PathBuf::from),
        }
    }
}

fn wrong(place: &Place, why: impl Into<String>) -> CredentialsError {
    Settings(place.error(why).to_string())
}

fn check_readable(section: &Section) -> Result<(), CredentialsError> {
    let why = "the line is not of the form `name = value`";
    section.unreadable.as_ref().map_or(Ok(()), |place| Err(wrong(place, why)))
}

fn refuse(section: &Section, names: &[&str], why: &str) -> Result<(), CredentialsError> {
    let Some((name, setting)) = names.iter().find_map(|name| Some((name, section.get(name)?)))
    else {
        return Ok(());
    };
    let fix = "select a profile with `credential_process = aws configure export-credentials \
               --profile NAME`";
    Err(wrong(&setting.place, format!("{name} is not supported, since {why}: {fix}")))
}

fn seconds(section: &Section) -> Result<u32, CredentialsError> {
    let Some(setting) = section.get("duration_seconds") else { return Ok(SECONDS_MIN) };
    let seconds = setting.value.parse().ok().filter(|it| (SECONDS_MIN..=43_200).contains(it));
    seconds.ok_or_else(|| wrong(&setting.place, "duration_seconds must be from 900 to 43200"))
}

fn stored(section: &Section) -> Result<Option<Keys>, CredentialsError> {
    let Some(id) = section.get(ACCESS_KEY[0]) else { return Ok(None) };
    let mut values = ACCESS_KEY.map(|name| section.value(name));
    values[2] = values[2].or_else(|| section.value("aws_security_token"));
    Keys::new(values, ACCESS_KEY).map(Some).or_else(|why| {
        check_readable(section)?;
        Err(wrong(&id.place, format!("in this profile, {why}")))
    })
}

impl Origin {
    /// Returns whether the credentials can be read a second time, which those of a pipe cannot.
    pub(crate) fn is_lasting(&self) -> bool {
        !matches!(self, Self::File(path) if path.exists() && !Path::is_file(path))
    }

    pub(crate) fn plan(&self) -> Result<Plan, CredentialsError> {
        let alone = |start| Plan { start, roles: Vec::new(), sts: StsSettings::default() };
        match self {
            Self::Ambient => match environment_keys() {
                Some(keys) => Ok(alone(Start::Stored(keys?))),
                None => Selection::ambient()?.plan(),
            },
            Self::File(path) => Selection::of_file(&Input::file(path, Kind::SECRET)?, true)?.plan(),
            Self::NodeFile(path) => {
                Selection::of_file(&Input::private_file(path, Kind::SECRET)?, false)?.plan()
            }
            Self::WebIdentity { role, token_file, session_name } => {
                let (arn, session_name) = (role.clone(), (*session_name).to_owned());
                let role = Role { arn, session_name, external_id: None, seconds: SECONDS_MIN };
                Ok(alone(Start::WebIdentity(role, token_file.clone())))
            }
        }
    }
}

/// Returns the Region of the environment, or else that of the selected profile.
pub fn profile_region() -> Result<Option<String>, CredentialsError> {
    if let Some(region) = text_variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]) {
        return Ok(Some(region));
    }
    Ok(Selection::ambient()?
        .selected()?
        .and_then(|it| it.merged.value("region"))
        .map(str::to_owned))
}
