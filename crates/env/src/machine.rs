//! Facts about the real machine. Each function reads files, and so may block.

use std::fs::{metadata, read_to_string};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns the memory that this process may use: that of the machine, or the lowest limit of its control groups.
#[must_use]
pub fn memory_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let limits = Path::new(own).ancestors().filter_map(|group| {
        let file = Path::new("/sys/fs/cgroup").join(group).join("memory.max");
        read_to_string(file).ok()?.trim().parse().ok()
    });
    limits.fold(system.totalram.saturating_mul(system.mem_unit.into()), u64::min)
}

/// Returns a text that is the same for all paths on one file system of one machine, also in its containers.
/// It changes when the machine restarts.
#[must_use]
pub fn file_system_of(path: &Path) -> Option<String> {
    let boot = read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}/{}", boot.trim(), metadata(path).ok()?.dev()))
}
