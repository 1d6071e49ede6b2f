//! Searches the memory of a serving node for keys. Keys in use are in locked memory that no core
//! dump contains, and nowhere else. Keys that were evicted from the cache are in no memory at all.
//!
//! The test decrypts the keys from the node's files, as anyone with its `root.key` can. Decisions
//! 0002 and 0003 describe the formats.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use keyward_hsm::{CryptoProvider, RingProvider, counter_hmac_sha256};
use keyward_state::{State, Table};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::patient::{create_key, encrypt};
use crate::support::skip::skip;
use crate::support::{PATIENCE, Region, code, sealed_token, wait_until};

const KEY_BYTES: usize = 32;
/// Number of keys that evicts all others from a cache of 16 entries. Each entry is a shard of its own,
/// and the random keys miss a given shard once in five million runs.
const EVICTING_KEYS: usize = 240;

type Key = [u8; KEY_BYTES];

fn derive(key: &Key, label: &[u8], context: &[u8]) -> Key {
    let mut derived = [0; KEY_BYTES];
    counter_hmac_sha256(&RingProvider, key, label, context, &mut derived);
    derived
}

fn open(key: &Key, nonce: &[u8], aad: &[u8], sealed: &[u8]) -> Key {
    let (sealed, tag) = sealed.split_last_chunk().expect("a tag");
    let mut opened: Key = sealed.try_into().expect("a sealed key");
    RingProvider
        .aes_256_gcm_open(key, nonce.try_into().expect("a nonce"), aad, &mut opened, tag)
        .expect("a plaintext");
    opened
}

/// The keys of a stopped node. `wrap` wraps the domain key, `domain` is the domain key, and
/// `backing` has the backing key and the material id of each KMS key.
struct NodeKeys {
    root: Key,
    wrap: Key,
    domain: Key,
    backing: Vec<(Key, Key)>,
}

fn keys_of(region: &Region, node: u16, key_ids: &[&str]) -> NodeKeys {
    let root: Key = fs::read(region.node_dir(node).join("root.key"))
        .expect("the root")
        .try_into()
        .expect("32 bytes");
    let wrap = derive(&root, b"keyward root wrap key v1", &[]);
    let path = region.node_dir(node).join("data/state");
    let store = keyward_raft::RocksStore::open(&path, &Table::STATE).expect("the state");
    let state = State::load(&store).expect("the state");
    drop(store);
    let active = state.region.as_ref().expect("a Region").active_domain_key;
    let sealed = &state.domain_keys[&active].sealed;
    let own = state.roots_of(node.into()).next().expect("a root");
    let copy = &sealed.copy_for(&own.id).expect("a copy").sealed;
    let aad = [b"keyward domain key v1", &active.bytes()[..]].concat();
    let domain = open(&wrap, &copy[1..13], &aad, &copy[13..]);
    let backing = key_ids.iter().map(|id| {
        let key = state.key(&id.parse().expect("a key id")).expect("the key");
        let material = key.current_material().id;
        let token = sealed_token(region, node, &hex::encode(material.bytes()));
        let (header, sealed) = token.split_at(34);
        let token_key = derive(&domain, b"keyward token key v1", &header[18..]);
        let aad = [header, &[0], key.id.bytes(), material.bytes()].concat();
        (open(&token_key, &[0; 12], &aad, sealed), *material.bytes())
    });
    NodeKeys { root, wrap, domain, backing: backing.collect() }
}

/// Number of copies that were found in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MemoryCopies {
    /// Copies in memory that a core dump contains.
    dumped: usize,
    /// Copies in memory that core dumps leave out (`MADV_DONTDUMP`).
    not_dumped: usize,
}

const NOWHERE: MemoryCopies = MemoryCopies { dumped: 0, not_dumped: 0 };

/// Searches the writable memory of a process for each of the needles. Returns None, and skips the
/// test, if that is not permitted.
fn search_memory<const N: usize>(pid: u32, needles: [&Key; N]) -> Option<[MemoryCopies; N]> {
    const CHUNK: usize = 1 << 20;
    let Ok(memory) = File::open(format!("/proc/{pid}/mem")) else {
        skip("only root can read the memory of another process");
        return None;
    };
    let smaps = fs::read_to_string(format!("/proc/{pid}/smaps")).expect("smaps");
    let (mut found, mut range) = ([NOWHERE; N], 0..0);
    let mut buffer = vec![0; CHUNK + KEY_BYTES - 1];
    for line in smaps.lines() {
        let first = line.split_whitespace().next().unwrap_or_default();
        if let Some((start, end)) = first.split_once('-')
            && let (Ok(start), Ok(end)) =
                (u64::from_str_radix(start, 16), u64::from_str_radix(end, 16))
        {
            range = start..end;
        }
        let Some(flags) = line.strip_prefix("VmFlags:") else { continue };
        let has = |flag: &str| flags.split_whitespace().any(|f| f == flag);
        if !has("rd") || !has("wr") {
            continue;
        }
        for at in range.clone().step_by(CHUNK) {
            let length_max =
                usize::try_from(range.end - at).unwrap_or(usize::MAX).min(buffer.len());
            let Ok(length) = memory.read_at(&mut buffer[..length_max], at) else { break };
            for (needle, found) in needles.iter().zip(&mut found) {
                let (first, bytes) = (needle[0], &buffer[..length]);
                let hits = bytes
                    .windows(KEY_BYTES)
                    .filter(|window| window[0] == first && *window == *needle)
                    .count();
                *(if has("dd") { &mut found.not_dumped } else { &mut found.dumped }) += hits;
            }
        }
    }
    Some(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_only_in_locked_memory_and_erased_when_evicted() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let mut ids = Vec::new();
    for _ in 0..=EVICTING_KEYS {
        ids.push(create_key(&client).await.expect("a key"));
    }
    region.stop(1);
    let NodeKeys { root, wrap, domain, backing } = keys_of(&region, 1, &[&ids[0]]);
    let (backing, material) = backing[0];
    let text = fs::read_to_string(region.config(1)).expect("read");
    let small = text.replace("cache_max_entries = 1048576", "cache_max_entries = 16");
    assert_ne!(text, small);
    fs::write(region.config(1), small).expect("written");
    region.start_node(1);
    region.wait_serving(1).await;

    // The key is in use. Its material id is in ordinary memory, which shows that the search finds
    // what a core dump would contain.
    for _ in 0..20 {
        assert_eq!(code(encrypt(&client, &ids[0]).await), "ok");
    }
    // HMAC combines its key with these two constants. The results would reveal the key.
    let inner = backing.map(|byte| byte ^ 0x36);
    let outer = backing.map(|byte| byte ^ 0x5c);
    let needles = [&material, &root, &wrap, &domain, &backing, &inner, &outer];
    let Some([id, root_key, rest @ ..]) = search_memory(region.pid(1), needles) else { return };
    assert!(id.dumped > 0, "the search finds nothing in ordinary memory");
    assert_eq!(root_key.dumped, 0, "the root key");
    let once = MemoryCopies { dumped: 0, not_dumped: 1 };
    assert_eq!(rest, [once, once, once, NOWHERE, NOWHERE], "wrapping, domain, backing, padded");

    // The other keys evict it from the cache.
    for id in &ids[1..] {
        assert_eq!(code(encrypt(&client, id).await), "ok");
    }
    wait_until("the key is no longer in memory", PATIENCE, async || {
        search_memory(region.pid(1), [&backing]).is_some_and(|[found]| found == NOWHERE)
    })
    .await;
    let found = search_memory(region.pid(1), [&wrap, &domain]).expect("readable memory");
    assert_eq!(found, [once, once], "the search no longer finds other keys");

    // The test raises the core dump limit of the process, if it may, and makes the process abort.
    // No core dump may be written. (The search above shows what it would contain.)
    let pid = Pid::from_raw(region.pid(1).cast_signed()).expect("a process id");
    let unlimited = Rlimit { current: None, maximum: None };
    if prlimit(Some(pid), Resource::Core, unlimited).is_err() {
        eprintln!("the core dump limit cannot be raised here: testing with the node's own limit");
    }
    let dir = fs::read_link(format!("/proc/{}/cwd", region.pid(1))).expect("a working directory");
    let before = cores(&dir);
    kill_process(pid, Signal::ABORT).expect("a signal");
    wait_until("the node exits", PATIENCE, async || region.has_exited(1)).await;
    assert_eq!(cores(&dir), before, "a core dump was written");
}

fn cores(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let mut cores: Vec<_> = paths
        .filter(|path| path.file_name().is_some_and(|n| n.to_string_lossy().starts_with("core")))
        .collect();
    cores.sort();
    cores
}
