//! Remembers the addresses of a Region's members from one command to the next.

use std::path::{Path, PathBuf};

use keyward_client::{Client, ClientConfig, ConfigError};
use keyward_input::{Input, Kind};

/// Returns the file for these endpoints, in the user's directory for state.
fn file_of(endpoints: &[String]) -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let state =
        variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")))?;
    let first = endpoints.iter().min().filter(|it| keyward_client::host_and_port(it).is_some())?;
    Some(state.join("keyward/members").join(first))
}

/// The first line names the CA file, because the same endpoints can lead to another Region later.
fn read(file: &Path, first_line: &str) -> Option<Vec<String>> {
    let input = Input::file(file, Kind::CONFIGURATION).ok()?;
    let members = str::from_utf8(input.bytes()).ok()?.strip_prefix(first_line)?;
    Some(members.lines().map(str::to_owned).collect())
}

/// Returns a client that turns to the remembered members if no endpoint serves.
pub(crate) fn client(config: &ClientConfig, ca_file: &Path) -> Result<Client, ConfigError> {
    let Some((file, ca_file)) = file_of(&config.endpoints).zip(std::path::absolute(ca_file).ok())
    else {
        return Client::new(config);
    };
    let first_line = format!("# {}\n", ca_file.display());
    Client::with_members(config, &read(&file, &first_line).unwrap_or_default(), move |members| {
        let text = format!("{first_line}{}\n", members.join("\n"));
        // The call has succeeded, so a home that cannot be written must not fail the command.
        let _ = (file.parent().map_or(Ok(()), std::fs::create_dir_all))
            .and_then(|()| crate::replace_file(&file, text.as_bytes()));
    })
}
