//! Reserves ports for a test, also against tests in other processes.

use std::net::TcpListener;
use std::time::Duration;

use keyward_env::RealEnv;

/// The ranges end at 22,000, where the ports of `tests/clients` begin.
const FIRST_PORT: u16 = 12_000;
const RANGES: u16 = 20;
/// Enough for several Regions and the proxies between them.
const PORTS_PER_RANGE: u16 = 500;

/// A range of ports that no other test uses, until this is dropped.
pub struct Ports {
    range: u16,
    /// Listens on the last port of the range. That is the lock, and it ends with the process.
    _lock: TcpListener,
}

impl Ports {
    /// Waits until a range is free, and reserves it.
    pub fn reserve() -> Self {
        // Tests begin at different ranges, because something may still call a former test's nodes.
        let first = u16::try_from(std::process::id() % u32::from(RANGES)).unwrap_or(0);
        for _ in 0..6000 {
            if let Some(ports) = (0..RANGES).find_map(|at| Self::lock((first + at) % RANGES)) {
                return ports;
            }
            RealEnv.block_for(Duration::from_millis(100));
        }
        panic!("no ports are free from {FIRST_PORT} on: look for leftover nodes with `ss -tlnp`");
    }

    fn lock(range: u16) -> Option<Self> {
        let listen = |port| TcpListener::bind(("127.0.0.1", port)).ok();
        let base = FIRST_PORT + range * PORTS_PER_RANGE;
        let last = base + PORTS_PER_RANGE - 1;
        let lock = listen(last)?;
        // Another program may use a port, or a node of a test that was killed.
        (base..last).all(|port| listen(port).is_some()).then_some(Self { range, _lock: lock })
    }

    /// Returns the first port.
    pub fn base(&self) -> u16 {
        FIRST_PORT + self.range * PORTS_PER_RANGE
    }

    /// Returns a small number that no other test has, for names that the whole machine shares.
    pub fn number(&self) -> u16 {
        self.range
    }
}
