//! Entropy with a known pattern, so that every key is known, and a search for keys in this
//! process's memory. A search pattern must be computed byte by byte, or stored inverted. Otherwise
//! the search would find the pattern itself.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use keyward_env::Entropy;

/// Returns byte `i` of every random value.
pub fn pattern(i: usize) -> u8 {
    (i.wrapping_mul(73) ^ (i << 3)).wrapping_add(41) as u8
}

pub struct PatternEntropy;

impl Entropy for PatternEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        for (i, byte) in bytes.iter_mut().enumerate() {
            *byte = pattern(i);
        }
    }
}

/// A writable mapping, and whether the kernel excludes it from core dumps (`dd` among its flags).
struct Mapping {
    addresses: Range<u64>,
    excluded: bool,
}

fn mappings() -> Vec<Mapping> {
    let smaps = fs::read_to_string("/proc/self/smaps").unwrap();
    let mut mappings = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        let mut fields = line.split_whitespace();
        let first = fields.next().unwrap();
        if first == "VmFlags:" {
            let flags: BTreeSet<_> = fields.collect();
            if let Some(addresses) = current.take()
                && flags.contains("wr")
                && flags.contains("rd")
            {
                mappings.push(Mapping { addresses, excluded: flags.contains("dd") });
            }
        } else if let Some((start, end)) = first.split_once('-')
            && let (Ok(start), Ok(end)) =
                (u64::from_str_radix(start, 16), u64::from_str_radix(end, 16))
        {
            current = Some(start..end);
        }
    }
    assert!(mappings.iter().any(|mapping| !mapping.excluded), "smaps has an unknown format");
    mappings
}

/// The number of occurrences.
#[derive(Debug, PartialEq, Eq)]
pub struct Occurrences {
    /// In memory that a core dump would contain.
    pub dumped: usize,
    /// In memory that a core dump would not contain.
    pub excluded: usize,
}

/// Counts the occurrences of 32 bytes in the writable memory of this process. `byte` returns each
/// of them by index.
pub fn search(byte: impl Fn(usize) -> u8) -> Occurrences {
    const CHUNK: usize = 1 << 20;
    const KEY: usize = 32;
    let memory = File::open("/proc/self/mem").unwrap();
    let mut buffer = vec![0u8; CHUNK + KEY];
    let own = buffer.as_ptr().addr() as u64..buffer.as_ptr().addr() as u64 + buffer.len() as u64;
    let mut found = Occurrences { dumped: 0, excluded: 0 };
    for Mapping { addresses, excluded } in mappings() {
        let counter = if excluded { &mut found.excluded } else { &mut found.dumped };
        let mut at = addresses.start;
        while at < addresses.end {
            let wanted = usize::try_from(addresses.end - at).unwrap().min(buffer.len());
            let Ok(len) = memory.read_at(&mut buffer[..wanted], at) else { break };
            if len < KEY {
                break;
            }
            for i in 0..=len - KEY {
                let address = at + i as u64;
                if !own.contains(&address) && (0..KEY).all(|k| buffer[i + k] == byte(k)) {
                    // Windows that start in the next chunk are counted there.
                    *counter += usize::from(i < CHUNK);
                }
            }
            at += len.min(CHUNK) as u64;
        }
    }
    buffer.fill(0);
    found
}

/// Counts all occurrences of 32 bytes, in dumped memory or not.
pub fn occurrences(byte: impl Fn(usize) -> u8) -> usize {
    let Occurrences { dumped, excluded } = search(byte);
    dumped + excluded
}
