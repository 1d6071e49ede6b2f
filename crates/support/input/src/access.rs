//! Who may have access to a file that holds a secret: the process's user, the superuser, and the
//! process's own groups. Kubernetes gives a pod its secrets through a group, and systemd gives a
//! service its credentials through an access control list.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{getegid, geteuid, getgroups};

use crate::InputError;
use crate::error::Cause;

const SUPERUSER: u32 = 0;

/// The ids that a process acts with.
struct Process {
    user: u32,
    groups: Vec<u32>,
}

/// The users and groups that have any access to a file.
#[derive(Debug, PartialEq, Eq)]
struct Access {
    mode: u32,
    owner: u32,
    /// The further users in the access control list.
    users: Vec<u32>,
    groups: Vec<u32>,
}

impl Access {
    /// `list` is the access control list in the format of Linux, or empty.
    fn new(mode: u32, owner: u32, group: u32, list: &[u8]) -> Self {
        const NAMED_USER: u8 = 2;
        const FILE_GROUP: u8 = 4;
        const NAMED_GROUP: u8 = 8;
        let mut access = Self { mode: mode & 0o7777, owner, users: Vec::new(), groups: Vec::new() };
        // With a list, these bits are no rights of the group: they limit the rights of all entries.
        let group_bits = (mode >> 3 & 7) as u8;
        if list.is_empty() && group_bits != 0 {
            access.groups.push(group);
        }
        let (entries, _) = list.get(4..).unwrap_or_default().as_chunks::<8>();
        for &[tag, _, rights, _, id @ ..] in entries {
            match tag {
                _ if rights & group_bits == 0 => {}
                NAMED_USER => access.users.push(u32::from_le_bytes(id)),
                FILE_GROUP => access.groups.push(group),
                NAMED_GROUP => access.groups.push(u32::from_le_bytes(id)),
                _ => {}
            }
        }
        access
    }

    /// Returns what is wrong, and the fix.
    fn objection(&self, process: &Process, path: &str) -> Option<String> {
        let Self { mode, owner, users, groups } = self;
        let user = process.user;
        let exposed = |to: String, or: &str| {
            format!(
                "it has mode {mode:04o}, which lets {to} access a secret: run `chmod 600 {path}`{or}"
            )
        };
        if mode & 0o007 != 0 {
            return Some(exposed("all users".to_owned(), " (in a pod, set `defaultMode: 0440`)"));
        }
        if let Some(group) = groups.iter().find(|group| !process.groups.contains(group)) {
            let or = ", or run this program as a member of that group";
            return Some(exposed(format!("group {group}"), or));
        }
        // The superuser may use the files of every user, for example to verify a backup with the
        // roots of a running node.
        if user == SUPERUSER {
            return None;
        }
        if let Some(other) = users.iter().find(|other| ![user, SUPERUSER].contains(other)) {
            return Some(exposed(format!("user {other}"), ""));
        }
        (![user, SUPERUSER].contains(owner)).then(|| {
            format!(
                "it belongs to user {owner}, and this process runs as {user}: run `chown {user} \
                 {path}`"
            )
        })
    }
}

#[cfg(target_os = "linux")]
fn access_list(file: &File) -> io::Result<Vec<u8>> {
    use rustix::io::Errno;
    // The largest attribute that Linux allows.
    let mut list = vec![0; 1 << 16];
    match rustix::fs::fgetxattr(file, "system.posix_acl_access", &mut list[..]) {
        Ok(len) => Ok(list[..len].to_vec()),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn access_list(_: &File) -> io::Result<Vec<u8>> {
    Ok(Vec::new())
}

fn objection(path: &str, file: &File) -> io::Result<Option<String>> {
    let metadata = file.metadata()?;
    // A pipe or a terminal stores nothing.
    if !metadata.is_file() {
        return Ok(None);
    }
    let list = if metadata.mode() & 0o070 == 0 { Vec::new() } else { access_list(file)? };
    let groups = getgroups()?.into_iter().chain([getegid()]).map(|group| group.as_raw()).collect();
    let access = Access::new(metadata.mode(), metadata.uid(), metadata.gid(), &list);
    Ok(access.objection(&Process { user: geteuid().as_raw(), groups }, path))
}

/// Fails if other users, or a group that this process is not in, can read or change the open file.
/// The error names the fix.
pub fn check_private(path: &Path, file: &File) -> Result<(), InputError> {
    let name = path.display().to_string();
    let cause = match objection(&name, file) {
        Ok(None) => return Ok(()),
        Ok(Some(why)) => Cause::Content { line_and_column: None, why },
        Err(error) => Cause::Io(error),
    };
    Err(InputError::new(&name, cause))
}

/// Returns the objection of [`check_private`] to a file, for a warning. This is for the kinds of
/// files that releases have accepted with any mode, so that an upgrade stops nothing.
#[must_use]
pub fn exposure(path: &Path) -> Option<InputError> {
    // Opening a pipe would wait for a writer, or take its data.
    let file = path.is_file().then(|| File::open(path))?.ok()?;
    check_private(path, &file).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(mode: u32, owner: u32, group: u32, list: &[(u8, u8, u32)]) -> String {
        let entry = |&(tag, rights, id): &(u8, u8, u32)| [[tag, 0, rights, 0], id.to_le_bytes()];
        let mut bytes: Vec<u8> = list.iter().flat_map(entry).flatten().collect();
        if !list.is_empty() {
            bytes.splice(..0, [2, 0, 0, 0]);
        }
        let process = Process { user: 7, groups: vec![70, 71] };
        Access::new(mode, owner, group, &bytes).objection(&process, "f").unwrap_or_default()
    }

    #[test]
    fn only_the_own_groups_may_have_access() {
        for mode in 0..0o1000 {
            let (is_public, is_shared) = (mode & 0o007 != 0, mode & 0o070 != 0);
            for owner in [7, SUPERUSER] {
                assert_eq!(judge(mode, owner, 70, &[]).contains("chmod 600 f"), is_public);
                assert_eq!(judge(mode, owner, 71, &[]).is_empty(), !is_public);
                assert_eq!(judge(mode, owner, 72, &[]).is_empty(), !is_public && !is_shared);
            }
        }
        assert!(judge(0o640, 7, 72, &[]).contains("mode 0640, which lets group 72 access"));
    }

    #[test]
    fn another_owner_is_rejected_with_the_command_that_fixes_it() {
        for mode in [0o600, 0o440] {
            assert!(judge(mode, 8, 70, &[]).contains("run `chown 7 f`"));
        }
        let superuser = Process { user: SUPERUSER, groups: vec![0] };
        assert_eq!(Access::new(0o600, 8, 8, &[]).objection(&superuser, "f"), None);
    }

    #[test]
    fn an_access_control_list_counts_instead_of_the_group_bits() {
        let list = |named| [(1, 4, 0), named, (4, 0, 0), (16, 4, 0), (32, 0, 0)];
        // A credential of systemd.
        assert_eq!(judge(0o440, SUPERUSER, 0, &list((2, 4, 7))), "");
        assert_eq!(judge(0o440, 7, 72, &list((8, 4, 71))), "");
        assert!(judge(0o440, 7, 70, &list((2, 4, 8))).contains("lets user 8"));
        assert!(judge(0o440, 7, 70, &list((8, 4, 72))).contains("lets group 72"));
        assert!(judge(0o440, 7, 72, &[(4, 4, 0)]).contains("lets group 72"));
        assert_eq!(judge(0o600, 7, 70, &list((2, 4, 8))), "", "the advised fix works");
    }
}
