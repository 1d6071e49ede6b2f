//! The changes that a kit makes to a machine. All are worked out before the first is made.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

use keyward_authority::fingerprint;
use keyward_backup::store::file_failure;
use keyward_input::{Bytes, Input, Kind};
use keyward_terminal::{AtomicFile, Failure};

use super::systemd;

const STAMP: &str =
    "# Written by `keyward setup install`. Change the Region's description instead. Checksum: ";

/// Puts a line before a text that shows later whether somebody has changed it.
pub fn stamped(text: &str) -> String {
    format!("{STAMP}{}\n{text}", hex::encode(&fingerprint(text.as_bytes())[..8]))
}

pub fn is_stamped(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(_, rest)| stamped(rest) == text)
}

/// The ownership and the permission bits of a file.
#[derive(Clone, Copy)]
pub struct Access(pub &'static str, pub u32);

pub const PUBLIC: Access = Access("root", 0o644);

enum Step {
    Write {
        content: Bytes,
        access: Access,
        keeps_old: bool,
    },
    Remove,
    Directory(Access),
    /// Creates or removes a marker file, which exists while a unit has not loaded its new files. It
    /// lets the next run complete one that failed.
    Marker {
        exists: bool,
    },
    /// A failure stops the later steps, unless it only reports something.
    Systemctl {
        verb: &'static str,
        only_reports: bool,
    },
}

/// A step, and how it is shown.
pub struct Change {
    step: Step,
    pub action: &'static str,
    /// A path, or a unit.
    pub target: String,
    pub detail: String,
}

pub struct Plan {
    /// The directory that stands for `/`. With one, no program runs, and no owner is set.
    into: Option<PathBuf>,
    pub overwrite: bool,
    changes: Vec<Change>,
    /// Where the changes of the next unit begin.
    unit_begins: usize,
    pub warnings: Vec<String>,
}

impl Plan {
    pub const fn new(into: Option<PathBuf>, overwrite: bool) -> Self {
        Self { into, overwrite, changes: Vec::new(), unit_begins: 0, warnings: Vec::new() }
    }

    pub const fn has_services(&self) -> bool {
        self.into.is_none()
    }

    /// Returns where a path of the machine is.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        match &self.into {
            Some(into) if !path.starts_with(into) => into.join(path.trim_prefix("/")),
            _ => path.to_owned(),
        }
    }

    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(|it| !matches!(it.step, Step::Marker { .. }))
    }

    pub fn require(&self, unit: &str, package: &str) -> Result<(), Failure> {
        if self.has_services() { systemd::require(unit, package) } else { Ok(()) }
    }

    /// Returns a file's content, unless it does not exist.
    pub fn read(&self, path: &str) -> Result<Option<zeroize::Zeroizing<String>>, Failure> {
        match Input::file(self.path(path), Kind::CONFIGURATION) {
            Err(error) if error.is_missing() => Ok(None),
            read => Ok(Some(String::from_utf8_lossy(read?.bytes()).into_owned().into())),
        }
    }

    fn push(&mut self, step: Step, action: &'static str, target: &str, detail: String) {
        self.changes.push(Change { step, action, target: target.to_owned(), detail });
    }

    /// Gives a file this content. With `keeps_old`, its present content stays beside it.
    pub fn write(
        &mut self,
        path: &str,
        text: &str,
        access: Access,
        keeps_old: bool,
    ) -> Result<(), Failure> {
        let present = self.read(path)?;
        if present.as_deref().is_some_and(|it| it == text) {
            return Ok(());
        }
        let keeps_old = keeps_old && present.is_some();
        let detail = if keeps_old {
            format!("the former one is {path}.before-setup")
        } else {
            String::new()
        };
        let step = Step::Write { content: text.as_bytes().to_vec().into(), access, keeps_old };
        self.push(step, if present.is_some() { "replace" } else { "create" }, path, detail);
        Ok(())
    }

    /// Says more about the change of a file, if there is one.
    pub fn explain(&mut self, path: &str, detail: &str) {
        for change in self.changes.iter_mut().filter(|it| it.target == path && !detail.is_empty()) {
            change.detail = [detail, &change.detail].join("; ").trim_end_matches("; ").to_owned();
        }
    }

    /// Fails unless `--overwrite` allows replacing what somebody else has written.
    pub fn check_foreign(&self, what: &str) -> Result<(), Failure> {
        match self.overwrite {
            true => Ok(()),
            false => Err(Failure::new(format!("{what}, so nothing was installed")).next(
                "put what you want to keep into region.toml, and make the kit again. Then pass --overwrite if the rest can go",
            )),
        }
    }

    /// Writes a file with a stamp. If `is_free`, an existing file without a valid stamp is replaced
    /// even without `--overwrite`.
    pub fn write_stamped(
        &mut self,
        path: &str,
        text: &str,
        access: Access,
        is_free: bool,
    ) -> Result<(), Failure> {
        let is_foreign = self.read(path)?.is_some_and(|it| !is_stamped(&it));
        if is_foreign && !is_free {
            self.check_foreign(&format!("{path} was written or changed by somebody else"))?;
        }
        self.write(path, &stamped(text), access, is_foreign)
    }

    pub fn remove(&mut self, path: &str) {
        if self.path(path).symlink_metadata().is_ok() {
            self.push(Step::Remove, "remove", path, String::new());
        }
    }

    pub fn directory(&mut self, path: &str, access: Access) {
        if !self.path(path).exists() {
            self.push(Step::Directory(access), "create", path, "a directory".to_owned());
        }
    }

    /// Marks the end of a unit's file changes in the plan. Returns whether the unit has changed
    /// files to load, from this run or an earlier one.
    pub fn has_news_for(&mut self, unit: &str) -> bool {
        let (marker, begins) = (marker_of(unit), self.unit_begins);
        let has_changes = self.changes.len() > begins;
        if has_changes && self.has_services() {
            let change = Change {
                step: Step::Marker { exists: true },
                action: "",
                target: marker.clone(),
                detail: String::new(),
            };
            self.changes.insert(begins, change);
        }
        self.unit_begins = self.changes.len();
        has_changes || (self.has_services() && Path::new(&marker).exists())
    }

    pub fn systemctl(&mut self, verb: &'static str, unit: &str, only_reports: bool) {
        if self.has_services() {
            self.push(Step::Systemctl { verb, only_reports }, verb, unit, String::new());
        }
        self.unit_begins = self.changes.len();
    }

    /// Notes that a unit has read its files, or will do so at its next start.
    pub fn settle(&mut self, unit: &str) {
        if self.has_services() {
            self.push(Step::Marker { exists: false }, "", &marker_of(unit), String::new());
        }
        self.unit_begins = self.changes.len();
    }

    pub fn is_active(&self, unit: &str) -> Result<bool, Failure> {
        Ok(self.has_services() && systemd::unit("is-active", unit)?)
    }

    /// Enables a unit and makes sure that it runs. If it is already running and `has_news` says
    /// that its files have changed, it gets the `systemctl` command `verb`.
    pub fn keep_running(
        &mut self,
        unit: &str,
        has_news: bool,
        verb: &'static str,
    ) -> Result<(), Failure> {
        if self.has_services() && !systemd::unit("is-enabled", unit)? {
            self.systemctl("enable", unit, false);
        }
        match self.is_active(unit)? {
            true if has_news => self.systemctl(verb, unit, false),
            true => {}
            false => self.systemctl("restart", unit, false),
        }
        self.settle(unit);
        Ok(())
    }

    pub fn apply(&self) -> Result<(), Failure> {
        let mut reported = Ok(());
        for change in &self.changes {
            match (self.apply_one(change), &change.step) {
                (Err(failure), Step::Systemctl { only_reports: true, .. }) => {
                    reported = Err(failure)
                }
                (result, _) => result?,
            }
        }
        reported
    }

    fn apply_one(&self, Change { step, target, .. }: &Change) -> Result<(), Failure> {
        let path = &self.path(target);
        let owner = |user| self.has_services().then(|| systemd::ids(user)).transpose();
        let with_parents = || path.parent().map_or(Ok(()), fs::create_dir_all);
        let done = match step {
            Step::Write { content, access: Access(user, mode), keeps_old } => {
                let owner = owner(user)?;
                with_parents().and_then(|()| {
                    let file = AtomicFile::with_mode(path, *mode)?;
                    file.draft().0.set_permissions(Permissions::from_mode(*mode))?;
                    owner.map_or(Ok(()), |[user, group]| {
                        fchown(file.draft().0, Some(user), Some(group))
                    })?;
                    if *keeps_old {
                        let old = self.path(format!("{target}.before-setup"));
                        fs::remove_file(&old).or_else(unless_missing)?;
                        fs::hard_link(path, old)?;
                    }
                    file.write(content)
                })
            }
            Step::Directory(Access(user, mode)) => {
                let owner = owner(user)?;
                with_parents().and_then(|()| {
                    fs::create_dir(path)?;
                    fs::set_permissions(path, Permissions::from_mode(*mode))?;
                    owner.map_or(Ok(()), |[user, group]| lchown(path, Some(user), Some(group)))
                })
            }
            Step::Remove | Step::Marker { exists: false } => {
                fs::remove_file(path).or_else(unless_missing)
            }
            Step::Marker { exists: true } => fs::write(path, ""),
            Step::Systemctl { verb, .. } => {
                let arguments = [*verb, target.as_str()];
                let arguments =
                    if *verb == "daemon-reload" { &arguments[..1] } else { &arguments[..] };
                return systemd::run("systemctl", arguments).map(drop).map_err(|failure| {
                    failure.next(format!("`journalctl -u {target}` shows the cause. Remove it, and install the kit again"))
                });
            }
        };
        done.map_err(file_failure("write", path))
    }
}

fn marker_of(unit: &str) -> String {
    format!("/run/keyward-setup.{unit}")
}

fn unless_missing(error: std::io::Error) -> std::io::Result<()> {
    if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
