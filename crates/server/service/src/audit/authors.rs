//! Passes the author of a change from the pipeline to the command that the handler proposes, so that no
//! handler can forget it.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyward_raft::Witnessed;
use keyward_state::{Author, BackupCommand, Command, Place, State};
use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: Arc<Authorship>;
}

/// The ids of this node's authors whose calls have not written their own records yet.
pub(crate) type Unrecorded = Arc<Mutex<BTreeSet<[u8; 16]>>>;

/// A permitted change, until its call has written its record.
pub(crate) struct Authorship {
    pub(crate) author: Arc<Author>,
    is_applied: AtomicBool,
    /// One for each of the call's commands that has succeeded. `None` if this node did not see it applied.
    witnessed: Mutex<Vec<Option<Witnessed>>>,
    unrecorded: Unrecorded,
}

impl Authorship {
    pub(crate) fn new(author: Author, unrecorded: &Unrecorded) -> Arc<Self> {
        unrecorded.lock().insert(author.id);
        Arc::new(Self {
            author: Arc::new(author),
            is_applied: false.into(),
            witnessed: Mutex::default(),
            unrecorded: Arc::clone(unrecorded),
        })
    }

    /// Returns the authorship of the current call.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Like [`Self::current`], unless the state has its author already.
    pub(crate) fn pending() -> Option<Arc<Self>> {
        Self::current().filter(|it| !it.is_applied.load(Ordering::Relaxed))
    }

    /// Like [`Self::pending`], but returns `None` for commands that are only internal bookkeeping.
    pub(crate) fn of(command: &Command) -> Option<Arc<Self>> {
        match command {
            Command::ChangeNothing { .. }
            | Command::Backup(BackupCommand::Probe | BackupCommand::Confirm(_)) => None,
            Command::UseApproval(_) | Command::ConsentToBreakGlass { .. } => Self::pending(),
            _ => Self::pending().filter(|_| !command.is_preliminary()),
        }
    }

    pub(crate) fn note_witnessed(&self, witnessed: Option<Witnessed>) {
        self.witnessed.lock().push(witnessed);
    }

    /// Returns the state before the call's first command, and the place after its last, as far as this node has
    /// seen them. `None` if the call has proposed nothing itself.
    pub(crate) fn take_witnessed(&self) -> Option<(Option<Arc<State>>, Option<Place>)> {
        let all = std::mem::take(&mut *self.witnessed.lock());
        let before = all.first()?.as_ref().map(|it| Arc::clone(&it.before));
        Some((before, all.last()?.as_ref().and_then(|it| it.place)))
    }

    pub(crate) fn note_applied(&self) {
        self.is_applied.store(true, Ordering::Relaxed);
    }
}

impl Drop for Authorship {
    fn drop(&mut self) {
        self.unrecorded.lock().remove(&self.author.id);
    }
}

/// Runs the handler of a call.
pub(crate) fn authored<'a, T>(
    authorship: Option<&'a Arc<Authorship>>,
    mut handler: Pin<&'a mut (impl Future<Output = T> + Send)>,
) -> impl Future<Output = T> + Send {
    std::future::poll_fn(move |cx| match authorship {
        Some(it) => CURRENT.sync_scope(Arc::clone(it), || handler.as_mut().poll(cx)),
        None => handler.as_mut().poll(cx),
    })
}
