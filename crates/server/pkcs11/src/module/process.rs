//! The parent's side of a module's process: starts it, sends it requests, and ends it if it hangs.
//!
//! The child's standard input is a socket, over which it receives further ones: the *channels*. Each
//! has a thread in the child. The child ends when that socket closes, also if the parent was killed.

use std::io::{self, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::Error;
use super::child::{ARGUMENT, EXIT_TIME};
use super::frame::Frame;
use super::messages::{Call, Request};

/// A module hangs if a call has waited this long, and the module has answered no other meanwhile.
const SILENCE_SECONDS: u64 = 30;
/// The same during a slow call. Small devices need minutes for a key pair, and do nothing else then.
/// At its start, the module of a network HSM waits for each member that is down.
const SLOW_SILENCE_SECONDS: u64 = 600;
const EXIT_POLL: Duration = Duration::from_millis(2);

pub(super) struct Process {
    module: PathBuf,
    child: Mutex<Child>,
    control: UnixStream,
    /// Channels without a session.
    idle: Mutex<Vec<UnixStream>>,
    responses: AtomicU64,
    /// Counts the slow calls in progress: each holds a clone of the `Arc`.
    slow_calls: Arc<()>,
    /// The longest timeout of the module's roots, in seconds.
    patience: Arc<AtomicU64>,
    /// Why the process has ended, once it has.
    end: OnceLock<String>,
}

fn spawn(module: &Path) -> io::Result<(Child, UnixStream)> {
    // Otherwise the child, which has the same user, could read this process's memory.
    keyward_env::forbid_dumps()?;
    let (control, theirs) = UnixStream::pair()?;
    // This is the running binary, also after an upgrade has replaced its file.
    let child = Command::new("/proc/self/exe")
        .arg0("keyward")
        .arg(ARGUMENT)
        .arg(module)
        .env_remove("NOTIFY_SOCKET")
        // Ctrl-C must not end it while the node still drains.
        .process_group(0)
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .spawn()?;
    Ok((child, control))
}

impl Process {
    /// Starts a process for the module, and waits until the module is initialized.
    pub(super) fn start(module: &Path, patience: &Arc<AtomicU64>) -> Result<Arc<Self>, Error> {
        let (child, control) = spawn(module)
            .map_err(|error| Error::NotLoaded(format!("cannot start a process for it: {error}")))?;
        let process = Self {
            module: module.to_owned(),
            child: Mutex::new(child),
            control,
            idle: Mutex::default(),
            responses: 0.into(),
            slow_calls: Arc::default(),
            patience: Arc::clone(patience),
            end: OnceLock::new(),
        };
        process.call(&Request::Load)?.value::<()>()?;
        Ok(Arc::new(process))
    }

    pub(super) fn is_running(&self) -> bool {
        if self.has_exited() {
            self.kill(None);
        }
        self.end.get().is_none()
    }

    fn has_exited(&self) -> bool {
        !matches!(self.child.lock().try_wait(), Ok(None))
    }

    /// Waits for the process to exit, but only briefly: a device driver can keep even a killed
    /// process from exiting.
    fn await_exit(&self) {
        for _ in 0..EXIT_TIME.as_millis() / EXIT_POLL.as_millis() {
            if self.has_exited() {
                return;
            }
            std::thread::park_timeout(EXIT_POLL);
        }
    }

    /// Lets the child finalize its module, and ends it.
    pub(super) fn stop(&self) {
        self.end.get_or_init(|| {
            let _ = self.control.shutdown(std::net::Shutdown::Both);
            self.await_exit();
            let _ = self.child.lock().kill();
            self.await_exit();
            "was stopped".to_owned()
        });
    }

    /// Ends a child that has failed. Without `why`, its exit status is the cause.
    fn kill(&self, why: Option<String>) -> Error {
        let cause = self.end.get_or_init(|| {
            let _ = self.child.lock().kill();
            self.await_exit();
            let status = self.child.lock().try_wait().ok().flatten();
            let cause = why.or(status.map(|status| format!("has ended with {status}")));
            let cause = cause.unwrap_or_else(|| "has closed its connection".to_owned());
            tracing::warn!(module = %self.module.display(), "the process of a PKCS#11 module {cause}");
            cause
        });
        Error::Ended(cause.clone())
    }

    /// Returns a channel without a session.
    pub(super) fn channel(&self) -> Result<UnixStream, Error> {
        if let Some(channel) = self.idle.lock().pop() {
            return Ok(channel);
        }
        let failed = |error| Error::Ended(format!("cannot be reached: {error}"));
        let (ours, theirs) = UnixStream::pair().map_err(failed)?;
        ours.set_read_timeout(Some(Duration::from_secs(1))).map_err(failed)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let passed = [theirs.as_fd()];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&passed));
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        sendmsg(&self.control, &[IoSlice::new(&[0])], &mut rights, flags)
            .map_err(|_| self.kill(None))?;
        Ok(ours)
    }

    /// Makes a call that needs no session.
    pub(super) fn call(&self, request: &Request<'_>) -> Result<Frame, Error> {
        let channel = self.channel()?;
        self.call_on(&channel, request).inspect(|_| self.idle.lock().push(channel))
    }

    pub(super) fn call_on(
        &self,
        mut channel: &UnixStream,
        request: &Request<'_>,
    ) -> Result<Frame, Error> {
        if let Some(cause) = self.end.get() {
            return Err(Error::Ended(cause.clone()));
        }
        let _slow = matches!(request, Request::Load | Request::InSession(Call::GeneratePair(..)))
            .then(|| Arc::clone(&self.slow_calls));
        let sent = channel.write_all(Frame::new(request)?.bytes());
        let response = sent.and_then(|()| Frame::read(Watched { process: self, channel }));
        self.responses.fetch_add(1, Ordering::Relaxed);
        response.map_err(|_| self.kill(None))
    }

    fn silence_seconds_max(&self) -> u64 {
        let is_slow = Arc::strong_count(&self.slow_calls) > 1;
        let least = if is_slow { SLOW_SILENCE_SECONDS } else { SILENCE_SECONDS };
        least.max(self.patience.load(Ordering::Relaxed))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Reads from a channel, and kills the child if it hangs. One token that hangs is no reason for that
/// while the module serves another: a new process would hang as soon as it lists the tokens.
struct Watched<'a> {
    process: &'a Process,
    channel: &'a UnixStream,
}

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Counts timeouts instead of reading a clock, so that a pause of this process is no silence.
        let (mut responses, mut seconds) = (0, 0);
        while self.process.end.get().is_none() {
            match self.channel.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            let before =
                std::mem::replace(&mut responses, self.process.responses.load(Ordering::Relaxed));
            seconds = if responses == before { seconds + 1 } else { 0 };
            if seconds >= self.process.silence_seconds_max() {
                self.process
                    .kill(Some(format!("has not responded for {seconds} s, and was killed")));
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
