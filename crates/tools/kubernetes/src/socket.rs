//! The socket file. Its mode is the plugin's only access control.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use keyward_terminal::Failure;
use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// The size of `sun_path` on Linux, less the closing zero.
const PATH_BYTES_MAX: usize = 107;
const BACKLOG: u32 = 128;

/// A listening socket, whose file is removed when it is dropped.
pub struct Socket {
    pub listener: UnixListener,
    path: PathBuf,
    inode: u64,
    _lock: File,
}

impl Socket {
    pub async fn bind(path: &Path) -> Result<Self, Failure> {
        let (shown, bytes) = (path.display(), path.as_os_str().len());
        if bytes > PATH_BYTES_MAX {
            return Err(Failure::usage(format!(
                "--socket has {bytes} bytes, but the path of a socket has at most {PATH_BYTES_MAX}"
            )));
        }
        if path.to_string_lossy().starts_with("unix:") {
            return Err(Failure::usage(format!("--socket {shown} is a URL: give only the path")));
        }
        let lock = crate::lock::beside(path, "--socket")?;
        let failed = |error| Failure::new(format!("cannot listen on {shown}: {error}"));
        if let Ok(old) = fs::symlink_metadata(path) {
            if !old.file_type().is_socket() {
                return Err(Failure::new(format!("{shown} exists, and is not a socket"))
                    .next("check --socket"));
            }
            match UnixStream::connect(path).await {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    fs::remove_file(path).map_err(failed)?;
                }
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(failed(error)),
                _ => {
                    return Err(Failure::new(format!("another program listens on {shown}"))
                        .next("stop it, or choose another --socket"));
                }
            }
        }
        let listener = listen(path).map_err(failed)?;
        let inode = fs::symlink_metadata(path).map_err(failed)?.ino();
        Ok(Self { listener, path: path.to_owned(), inode, _lock: lock })
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    let socket = UnixSocket::new_stream()?;
    // Linux creates the file with the socket's mode. Some sandboxes do not, so it is set again.
    rustix::fs::fchmod(&socket, rustix::fs::Mode::from_raw_mode(0o600))?;
    socket.bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(BACKLOG)
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Another program may have replaced the file. One that stays is removed at the next start.
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            let _ = fs::remove_file(&self.path);
        }
    }
}
