//! The threads of a login.

use std::cell::OnceCell;
use std::sync::Arc;

use cryptoki::object::Attribute;
use keyward_key_store::{Fault, SecretBytes, StoreError};

use super::error::{logged_out, store_error};
use super::login::{Login, is_logged_in};
use super::queue::{Queue, Reply};
use super::{Place, Result, STORE_TOKEN_THREADS, threads};
use crate::module::{Error, ObjectHandle, Session};

/// What a job may use. It exists only while its thread is inside the module.
pub(super) struct Worker<'a> {
    pub(super) login: &'a Login,
    pub(super) session: &'a Session,
    /// Replaces the session after the job, if the token has failed only that.
    successor: OnceCell<Session>,
}

/// The first thread of a login, which starts the others.
pub(super) fn log_in_and_work(
    place: &Arc<Place>,
    queue: &Arc<Queue>,
    pin: SecretBytes,
    reply: Reply<()>,
) {
    let (login, session) = match place.log_in(queue, pin, || !reply.is_canceled()) {
        Ok(logged_in) => logged_in,
        Err(error) => {
            queue.close();
            return drop(reply.send(Err(error)));
        }
    };
    if reply.send(Ok(())).is_err() {
        queue.close();
    }
    for _ in 1..STORE_TOKEN_THREADS {
        let login = Arc::clone(&login);
        // With too few threads or sessions, the login works with those that it gets.
        let _ = threads::start(&place.target, move || {
            if let Ok(session) = login.enter().and_then(|_inside| login.open_session()) {
                work(&login, session);
            }
        });
    }
    work(&login, session);
}

fn work(login: &Login, mut session: Session) {
    let thread = login.queue.add_thread();
    while let Some(job) = login.queue.next(thread) {
        match login.enter() {
            Ok(_inside) => {
                let worker = Worker { login, session: &session, successor: OnceCell::new() };
                job.run(&worker);
                if let Some(successor) = worker.successor.into_inner() {
                    std::mem::replace(&mut session, successor).close();
                }
            }
            Err(_) => login.queue.close(),
        }
    }
    session.close();
}

impl Worker<'_> {
    /// Translates a module's error.
    pub(super) fn checked<T>(&self, result: Result<T, Error>) -> Result<T> {
        result.map_err(|error| self.noted(store_error(error)))
    }

    pub(super) fn find(&self, template: &[Attribute]) -> Result<Vec<ObjectHandle>> {
        let _alone = self.login.softhsm.as_ref().map(|softhsm| softhsm.objects.lock());
        self.checked(self.session.find_objects(template))
    }

    /// Makes a call that creates or destroys objects.
    pub(super) fn change<T>(&self, call: impl FnOnce(&Session) -> Result<T, Error>) -> Result<T> {
        self.checked(match &self.login.softhsm {
            Some(softhsm) => softhsm.change(self.session, call)?,
            None => call(self.session),
        })
    }

    /// Handles an error that suggests a lost login. If a new session is still logged in, only this
    /// session is replaced, so that calls in other sessions do not fail. Otherwise ends the login.
    fn noted(&self, error: StoreError) -> StoreError {
        if !matches!(error.fault, Fault::LoggedOut | Fault::Unreachable) {
            return error;
        }
        match self.login.open_session() {
            Ok(session) if is_logged_in(&session).unwrap_or(false) => {
                self.successor.set(session).unwrap_or_else(Session::close);
                return StoreError { fault: Fault::Internal, ..error };
            }
            Ok(session) => session.close(),
            Err(_) => {}
        }
        self.login.queue.close();
        error
    }

    /// Checks that the token is present and the user logged in. Otherwise a search finds nothing,
    /// without an error.
    pub(super) fn check_login(&self) -> Result<()> {
        self.checked(self.login.slot.token_info())?;
        let logged_in = is_logged_in(self.session).and_then(|is| is.ok_or_else(logged_out));
        logged_in.map_err(|error| self.noted(error))
    }

    pub(super) fn check_health(&self) -> Result<()> {
        self.check_login()?;
        // A module may answer the calls above without asking its device.
        match self.checked(self.session.random(1).map(drop)) {
            Err(error) if error.fault == Fault::Unsupported => Ok(()),
            result => result,
        }
    }
}
