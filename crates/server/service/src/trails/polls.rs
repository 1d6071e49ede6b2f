//! Limits the records of the calls that a backup job repeats all the time. Each would give it something to copy.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_secs(3600);

/// An RPC, the name of its error, and the serial number of the caller's certificate.
type Poll<Serial> = (&'static str, Option<&'static str>, Serial);

/// When this node has last recorded each poll.
#[derive(Default)]
pub(crate) struct Polls(Mutex<BTreeMap<Poll<Vec<u8>>, Duration>>);

impl Polls {
    /// Returns whether a call needs a record, and takes that for written.
    pub(crate) fn is_due(&self, (rpc, error, serial): Poll<&[u8]>, now: Duration) -> bool {
        let mut recorded = self.0.lock();
        recorded.retain(|_, at| now < *at + INTERVAL);
        let known = recorded.len();
        recorded.entry((rpc, error, serial.to_vec())).or_insert(now);
        recorded.len() > known
    }
}
