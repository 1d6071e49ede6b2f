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

fn read(file: &Path) -> Vec<String> {
    let Ok(input) = Input::file(file, Kind::CONFIGURATION) else { return Vec::new() };
    String::from_utf8_lossy(input.bytes()).lines().map(str::to_owned).collect()
}

/// Returns a client that turns to the remembered members if no endpoint serves.
pub(crate) fn client(config: &ClientConfig) -> Result<Client, ConfigError> {
    let Some(file) = file_of(&config.endpoints) else { return Client::new(config) };
    Client::with_members(config, &read(&file), move |members| {
        // The call has succeeded, so a home that cannot be written must not fail the command.
        let _ = (file.parent().map_or(Ok(()), std::fs::create_dir_all))
            .and_then(|()| crate::replace_file(&file, (members.join("\n") + "\n").as_bytes()));
    })
}
