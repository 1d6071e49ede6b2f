//! The life of a module's process: it gives up privileges, serves channels, and ends with its parent.

use std::io::{self, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Signal, getpid, kill_process};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities, set_name, set_no_new_privs};

use super::frame::Frame;
use super::library::Library;
use super::{Error, INSIDE_MAX};

/// The first argument of a module's process. The second is the module's path.
pub(super) const ARGUMENT: &str = "pkcs11_module";
/// How long a module may take to finalize.
pub(super) const EXIT_TIME: Duration = Duration::from_secs(1);

/// Each call into the module holds a read lock on this.
static INSIDE: RwLock<()> = RwLock::new(());

/// If this process was started for a PKCS#11 module, serves that and exits. Otherwise returns at once.
pub fn serve_if_child() {
    let mut arguments = std::env::args_os().skip(1);
    let is_child = arguments.next().is_some_and(|first| first == ARGUMENT)
        && rustix::net::sockopt::socket_type(io::stdin()).is_ok();
    let Some(path) = arguments.next().filter(|_| is_child) else { return };
    let control = confine().and_then(|()| io::stdin().as_fd().try_clone_to_owned());
    let control = control.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "cannot confine the process of a PKCS#11 module: {error}");
        std::process::exit(1)
    });
    let library = Arc::new(Library::new(path.into()));
    while let Some(channel) = receive_channel(&control) {
        let library = Arc::clone(&library);
        // Without a thread, the channel closes, and the parent starts another process.
        let _ = std::thread::Builder::new().spawn(move || serve(&library, &channel));
    }
    let kill = || kill_process(getpid(), Signal::KILL);
    let _ = std::thread::Builder::new().spawn(move || {
        std::thread::park_timeout(EXIT_TIME);
        kill()
    });
    if let Some(_alone) = INSIDE.try_write_for(INSIDE_MAX) {
        library.finalize();
    }
    // Exit handlers would free the module's memory under the other threads.
    let _ = kill();
}

/// A process can read an undumpable one only with a capability, which a node that runs as root passes
/// on. The child keeps those that a module needs for its files and its memory.
fn confine() -> io::Result<()> {
    let kept = CapabilitySet::DAC_OVERRIDE
        | CapabilitySet::FOWNER
        | CapabilitySet::CHOWN
        | CapabilitySet::IPC_LOCK;
    set_name(c"keyward-pkcs11")?;
    set_no_new_privs(true)?;
    let mut sets = capabilities(None)?;
    // The unit forbids this system call, and leaves no capability.
    if !kept.contains(sets.permitted) {
        sets.effective &= kept;
        sets.permitted &= kept;
        sets.inheritable &= kept;
        set_capabilities(None, sets)?;
    }
    // PINs and domain keys pass through this process, so other modules must not read it either.
    keyward_env::forbid_dumps()
}

fn receive_channel(control: &OwnedFd) -> Option<UnixStream> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    let receive =
        || recvmsg(control, &mut [IoSliceMut::new(&mut [0])], &mut rights, RecvFlags::CMSG_CLOEXEC);
    rustix::io::retry_on_intr(receive).ok()?;
    rights.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut passed) => passed.next().map(UnixStream::from),
        _ => None,
    })
}

fn serve(library: &Library, mut channel: &UnixStream) {
    let mut session = None;
    while let Ok(request) = Frame::read(channel) {
        let _inside = INSIDE.read();
        let response = request.message().and_then(|request| library.handle(&mut session, request));
        let response = response.or_else(|error| Frame::new(&Err::<(), Error>(error)));
        if !response.is_ok_and(|response| channel.write_all(response.bytes()).is_ok()) {
            break;
        }
    }
    let _inside = INSIDE.read();
    drop(session.map(cryptoki::session::Session::close));
}
