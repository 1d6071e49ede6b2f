//! The order that SoftHSM needs. Other tokens get no such locks, since generating a key can take
//! seconds.
//!
//! Each process keeps its own list of a token's objects, and reads the directory again when a
//! counter in it has moved. But a process that changes the token takes the counter's new value as
//! seen. It thereby overlooks what others have done since its last search, until one of them makes
//! another change. So the nodes of a machine take turns, and each turn begins with a search.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use cryptoki::object::{Attribute, ObjectClass};
use keyward_key_store::{Fault, StoreError};
use parking_lot::Mutex;

use super::Result;
use super::queue::now;
use crate::module::{Error, Session, TokenInfo};

const TURN_WAIT: Duration = Duration::from_secs(30);
const TURN_POLL: Duration = Duration::from_millis(5);

pub(super) struct SoftHsm {
    /// The name of an abstract socket. It needs no shared directory, and is free once its holder dies.
    turn: String,
    /// A search reloads objects, which damages one that another thread is creating or comparing.
    pub(super) objects: Mutex<()>,
}

impl SoftHsm {
    pub(super) fn of(token: &TokenInfo) -> Option<Self> {
        token.manufacturer.starts_with("SoftHSM").then(|| Self {
            turn: format!("keyward-softhsm-{}", token.serial),
            objects: Mutex::default(),
        })
    }

    /// Returns the result of `call`, or why it got no turn.
    pub(super) fn change<T>(
        &self,
        session: &Session,
        call: impl FnOnce(&Session) -> Result<T, Error>,
    ) -> Result<Result<T, Error>> {
        let _turn = self.take_turn(TURN_WAIT)?;
        let _alone = self.objects.lock();
        Ok(session.find_objects(&[Attribute::Class(ObjectClass::DATA)]).and_then(|_| call(session)))
    }

    fn take_turn(&self, patience: Duration) -> Result<UnixDatagram> {
        let failed = |error: io::Error| {
            StoreError::new(
                Fault::Internal,
                format!("cannot bind the socket @{}: {error}", self.turn),
            )
        };
        let address = SocketAddr::from_abstract_name(&self.turn).map_err(failed)?;
        let end = now() + patience;
        loop {
            match UnixDatagram::bind_addr(&address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                bound => return bound.map_err(failed),
            }
            if now() >= end {
                let detail = format!(
                    "another call is still changing the token: `ss -xap` shows who holds @{}",
                    self.turn
                );
                return Err(StoreError::new(Fault::Busy, detail));
            }
            std::thread::park_timeout(TURN_POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_holds_up_only_its_own_token_and_only_while_it_lasts() {
        let take = |serial: &str| {
            let turn = format!("keyward-test-{}-{serial}", std::process::id());
            SoftHsm { turn, objects: Mutex::default() }.take_turn(Duration::ZERO)
        };
        let turn = take("a").unwrap();
        assert_eq!(take("a").unwrap_err().fault, Fault::Busy);
        assert!(take("b").is_ok());
        drop(turn);
        assert!(take("a").is_ok());
    }
}
