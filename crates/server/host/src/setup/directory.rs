//! The operator's directory for a Region: its description, its keys, and the kits.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use keyward_backup::store::file_failure;
use keyward_client::{Client, host_and_port};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_terminal::{AtomicFile, ConnectArgs, Failure, pem};

use super::description::{Description, FRONT};
use super::job;
use super::kit::{FOUNDING_FILES, Kit};

pub const DESCRIPTION: &str = "region.toml";
pub const CA: &str = "ca.pem";
pub const JOB_CERTIFICATE: &str = "backup/certificate.pem";

pub struct Directory {
    path: PathBuf,
    pub description: Description,
}

/// Replaces a file that only its owner may read. Creates its directory.
pub fn write_private(file: &Path, content: &[u8]) -> Result<(), Failure> {
    let mut directories = std::fs::DirBuilder::new();
    (file.parent().map_or(Ok(()), |it| directories.recursive(true).mode(0o700).create(it)))
        .and_then(|()| AtomicFile::with_mode(file, 0o600)?.write(content))
        .map_err(file_failure("write", file))
}

impl Directory {
    /// Opens a setup directory. `path` names the directory, or the description file in it.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let mut path = std::path::absolute(path).map_err(file_failure("find", path))?;
        if path.ends_with(DESCRIPTION) {
            path.pop();
        }
        let input = Input::file(path.join(DESCRIPTION), Kind::CONFIGURATION).map_err(|error| {
            Failure::from(error).next(
                "write it as docs/operate/setup.md shows. For a running Region: keyward setup show --out DIR",
            )
        })?;
        Ok(Self { description: Description::parse(&input.text()?)?, path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns whether the Region has been founded, which is when the CA file is written.
    pub fn is_founded(&self) -> bool {
        self.file(CA).exists()
    }

    /// Returns the operator's connection: that of the options and variables if they name this Region's
    /// machines, and otherwise one with the files here.
    pub fn connection(&self, given: &ConnectArgs) -> ConnectArgs {
        let Description { name, nodes, .. } = &self.description;
        let is_ours = |host: &str| name.iter().chain(nodes).any(|it| it.eq_ignore_ascii_case(host));
        let mut connect = given.clone();
        if !given.endpoint.iter().any(|it| host_and_port(it).is_some_and(|(host, _)| is_ours(host)))
        {
            (connect.cert, connect.key, connect.ca) = (None, None, None);
            (connect.operator_cert, connect.operator_key) = (None, None);
        }
        if connect.cert.is_none() && connect.operator_cert.is_none() {
            connect.operator_cert = Some(self.file("certificate.pem"));
            connect.operator_key = Some(self.file("operator.key"));
        }
        connect.ca.get_or_insert(self.file(CA));
        connect.endpoint = self.description.endpoints();
        connect
            .endpoint
            .extend(self.description.node_addresses().into_iter().filter(|_| name.is_some()));
        connect
    }

    pub fn operator(&self, given: &ConnectArgs) -> Result<Client, Failure> {
        self.connection(given).operator()
    }

    pub fn node_kit(&self, host: &str) -> Result<Kit, Failure> {
        let mut kit = Kit::new(host, &self.description);
        for name in FOUNDING_FILES.iter().filter(|_| !self.is_founded()) {
            kit.add(name, &self.file(name))?;
        }
        Ok(kit)
    }

    /// Returns the kit of the front machine. It includes the backup job's credentials as long as
    /// the copy in this directory is valid. The job renews its own copy.
    pub fn front_kit(&self) -> Result<Kit, Failure> {
        let mut kit = Kit::new(FRONT, &self.description);
        for (key, name) in job::FILES {
            if let Some(file) = self.description.backup.get(key).and_then(toml::Value::as_str) {
                kit.add(name, &self.file(file))
                    .map_err(|it| it.next(format!("correct backup.{key} in {DESCRIPTION}")))?;
            }
        }
        let certificate = pem::read_chain(&self.file(JOB_CERTIFICATE)).ok();
        let validity = certificate.and_then(|it| keyward_connection::validity_of(&it));
        if validity.is_some_and(|(_, end)| end.0 > RealEnv.wall_now_ms())
            && self.file("backup.key").exists()
        {
            kit.add("backup.pem", &self.file(JOB_CERTIFICATE))?;
            kit.add("backup.key", &self.file("backup.key"))?;
        }
        if self.is_founded() {
            kit.add(CA, &self.file(CA))?;
        }
        Ok(kit)
    }

    pub fn kit_file(&self, machine: &str) -> PathBuf {
        self.file(&format!("kits/{machine}.kit"))
    }

    pub fn save(&self, kit: &Kit) -> Result<(), Failure> {
        write_private(&self.kit_file(&kit.machine), kit.encode()?.as_bytes())
    }

    /// Removes the kits of machines that the description no longer has.
    pub fn remove_other_kits(&self) -> Result<(), Failure> {
        let machines = self.description.nodes.iter().map(String::as_str).chain([FRONT]);
        let (kept, directory) =
            (Vec::from_iter(machines.map(|it| self.kit_file(it))), self.file("kits"));
        for entry in
            std::fs::read_dir(&directory).map_err(file_failure("list", &directory))?.flatten()
        {
            let file = entry.path();
            if file.extension().is_some_and(|it| it == "kit") && !kept.contains(&file) {
                std::fs::remove_file(&file).map_err(file_failure("remove", &file))?;
            }
        }
        Ok(())
    }
}
