//! One-time secrets, and the sessions that browsers get for them. Both end with the process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use keyward_env::{Env, RealEnv};
use maud::Html;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

/// The field of each form that proves that the console has made it.
pub(crate) const TOKEN_FIELD: &str = "csrf";
/// How long an unused address works.
const SECRET_LIFETIME: Duration = Duration::from_secs(3600);
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Every program on the machine can ask for an address, and so write to the terminal.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum numbers of secrets and of sessions. Beyond them, the oldest one is dropped.
const SECRETS_MAX: usize = 32;
const SESSIONS_MAX: usize = 32;

struct Secret {
    text: String,
    /// The page that opens after signing in.
    target: String,
    ends: Duration,
}

/// A browser that has signed in.
pub(crate) struct Session {
    cookie: String,
    token: String,
    /// The user of this machine who has signed in.
    user: Option<u32>,
    ends: Duration,
    /// The result of the last change, for the page that follows it.
    done: Mutex<Option<Html>>,
}

#[derive(Default)]
struct State {
    secrets: VecDeque<Secret>,
    sessions: VecDeque<Arc<Session>>,
    next_request: Duration,
}

#[derive(Default)]
pub(crate) struct Sessions(Mutex<State>);

fn random() -> String {
    let mut bytes = [0; 24];
    RealEnv.entropy().fill(&mut bytes);
    hex::encode(bytes)
}

fn is_same(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}

fn push<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() == max {
        queue.pop_front();
    }
    queue.push_back(item);
}

impl State {
    fn add_secret(&mut self, target: &str, now: Duration) -> String {
        let text = random();
        let secret =
            Secret { text: text.clone(), target: target.to_owned(), ends: now + SECRET_LIFETIME };
        push(&mut self.secrets, secret, SECRETS_MAX);
        text
    }
}

impl Sessions {
    pub fn first_secret(&self, now: Duration) -> String {
        self.0.lock().add_secret("/", now)
    }

    /// Returns a secret that a browser has asked for, unless one has just done so.
    pub fn further_secret(&self, target: &str, now: Duration) -> Option<String> {
        let mut state = self.0.lock();
        (now >= state.next_request).then(|| {
            state.next_request = now + REQUEST_INTERVAL;
            state.add_secret(target, now)
        })
    }

    /// Uses up a secret. Returns the cookie of the new session, and the page to open.
    pub fn open(&self, secret: &str, user: Option<u32>, now: Duration) -> Option<(String, String)> {
        let mut state = self.0.lock();
        let at = state.secrets.iter().position(|one| is_same(&one.text, secret))?;
        let secret = state.secrets.remove(at).filter(|secret| now < secret.ends)?;
        let (cookie, ends) = (random(), now + SESSION_LIFETIME);
        let session =
            Session { cookie: cookie.clone(), token: random(), user, ends, done: Mutex::default() };
        push(&mut state.sessions, Arc::new(session), SESSIONS_MAX);
        Some((cookie, secret.target))
    }

    pub fn find(&self, cookie: &str, user: Option<u32>, now: Duration) -> Option<Arc<Session>> {
        let state = self.0.lock();
        let session = state.sessions.iter().find(|one| is_same(&one.cookie, cookie))?;
        (session.user == user && now < session.ends).then(|| Arc::clone(session))
    }

    pub fn close(&self, session: &Arc<Session>) {
        self.0.lock().sessions.retain(|one| !Arc::ptr_eq(one, session));
    }
}

impl Session {
    pub fn token(&self) -> &str {
        &self.token
    }

    pub fn accepts(&self, token: &str) -> bool {
        is_same(&self.token, token)
    }

    pub fn remember(&self, done: Option<Html>) {
        if done.is_some() {
            *self.done.lock() = done;
        }
    }

    pub fn take_done(&self) -> Option<Html> {
        self.done.lock().take()
    }
}

/// Browsers do not separate cookies by port, so each console's cookie has its port in its name.
fn cookie_name(host: &str) -> String {
    let port = host.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    format!("keyward-{}", port.unwrap_or(80))
}

/// Returns the values of the console's cookie. A server at another port can set further ones.
pub(crate) fn cookies<'a>(headers: &'a HeaderMap, host: &str) -> impl Iterator<Item = &'a str> {
    let name = cookie_name(host);
    let pairs = headers.get_all(header::COOKIE).into_iter();
    pairs
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
        .filter_map(move |(one, value)| (one == name).then_some(value))
}

pub(crate) fn set_cookie(host: &str, value: &str) -> Option<HeaderValue> {
    format!("{}={value}; Path=/; HttpOnly; SameSite=Strict", cookie_name(host)).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(100);

    #[test]
    fn a_secret_works_once_and_not_after_an_hour() {
        let sessions = Sessions::default();
        let (first, second) = (sessions.first_secret(START), sessions.first_secret(START));
        assert!(sessions.open("", None, START).is_none());
        assert!(sessions.open(&first, None, START).is_some());
        assert!(sessions.open(&first, None, START).is_none());
        assert!(sessions.open(&second, None, START + SECRET_LIFETIME).is_none());
    }

    #[test]
    fn a_cookie_works_only_for_the_user_who_signed_in_and_until_its_session_ends() {
        let sessions = Sessions::default();
        let (cookie, _) = sessions.open(&sessions.first_secret(START), Some(1000), START).unwrap();
        assert!(sessions.find(&cookie, Some(1001), START).is_none());
        assert!(sessions.find(&cookie, None, START).is_none());
        assert!(sessions.find(&cookie, Some(1000), START + SESSION_LIFETIME).is_none());
        sessions.close(&sessions.find(&cookie, Some(1000), START).unwrap());
        assert!(sessions.find(&cookie, Some(1000), START).is_none());
    }

    #[test]
    fn a_browser_cannot_flood_the_terminal() {
        let sessions = Sessions::default();
        assert!(sessions.further_secret("/keys", START).is_some());
        assert!(sessions.further_secret("/keys", START + REQUEST_INTERVAL / 2).is_none());
        let secret = sessions.further_secret("/keys", START + REQUEST_INTERVAL).unwrap();
        assert_eq!(sessions.open(&secret, None, START).unwrap().1, "/keys");
    }
}
