//! The limit on the threads of a token. One whose call hangs counts against later connections to that
//! token, until the module's process ends.

use std::collections::BTreeMap;

use keyward_key_store::{Fault, StoreError, TokenTarget};
use parking_lot::Mutex;

use super::{Result, STORE_TOKEN_THREADS};
use crate::root::start_thread;

const THREADS_MAX: usize = 4 * STORE_TOKEN_THREADS;

/// The module, the label and the serial number.
type TokenName = (String, String, Option<String>);

static THREADS: Mutex<BTreeMap<TokenName, usize>> = Mutex::new(BTreeMap::new());

/// A permit to run one thread for a token.
struct Permit(TokenName);

impl Permit {
    fn take(target: &TokenTarget) -> Result<Self> {
        let name = (target.module.clone(), target.label.clone(), target.serial.clone());
        let mut threads = THREADS.lock();
        let count = threads.entry(name.clone()).or_default();
        if *count >= THREADS_MAX {
            let detail = format!(
                "{THREADS_MAX} calls hang in the token's module: check the token, and kill the \
                 process keyward-pkcs11 if they never return"
            );
            return Err(StoreError::new(Fault::Unreachable, detail));
        }
        *count += 1;
        Ok(Self(name))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        THREADS.lock().retain(|name, count| {
            *count -= usize::from(*name == self.0);
            *count > 0
        });
    }
}

pub(super) fn start(target: &TokenTarget, work: impl FnOnce() + Send + 'static) -> Result<()> {
    let permit = Permit::take(target)?;
    start_thread("keyward-store", move || {
        work();
        drop(permit);
    })
    .map_err(|error| StoreError::new(Fault::Internal, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_that_hang_limit_only_their_own_token() {
        let target =
            |label: &str| TokenTarget { module: "m".into(), label: label.into(), serial: None };
        let mut hanging: Vec<_> =
            (0..THREADS_MAX).map(|_| Permit::take(&target("a")).unwrap()).collect();
        let refused = Permit::take(&target("a")).err().unwrap();
        assert_eq!(refused.fault, Fault::Unreachable);
        assert!(Permit::take(&target("b")).is_ok());
        hanging.pop();
        assert!(Permit::take(&target("a")).is_ok());
    }
}
