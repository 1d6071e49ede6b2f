//! Checks what a core dump of a node would contain, if one were written in spite of
//! [`keyward_env::forbid_dumps`]: no root, domain or backing key, for any kind of root. The
//! kernel excludes mappings that `smaps` flags with `dd` (`MADV_DONTDUMP`). If this system lets a
//! child process write a core file, the test searches that file too.
//!
//! Each kind of root is tested in a process of its own, since keys are a known pattern and the
//! search covers the whole process.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod common;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use common::block_on;
use common::memory::{Occurrences, PatternEntropy, occurrences, pattern, search};
use keyward_env::Entropy;
use keyward_hsm::{
    ARENA_BYTES_MIN, ArenaConfig, BackingKey, FileRoot, Hsm, HsmConfig, MemoryRoot, RingProvider,
    RootProvider, SecretVec, ShamirRoot, counter_hmac_sha256,
};
use keyward_model::KeyId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const DIR: &str = "KEYWARD_TEST_DUMP_DIR";
const ROOT: &str = "KEYWARD_TEST_DUMP_ROOT";

/// The wrapping keys, inverted: of the root key that is the pattern, and of the memory root with
/// the seed "seed". If the check fails, it prints the right values.
const WRAP_KEYS_INVERTED: [[u8; 32]; 2] = [
    [
        0xff, 0xb4, 0xd8, 0xb7, 0xb7, 0x8b, 0x3a, 0xe9, 0x5b, 0x48, 0xa0, 0xb8, 0x2e, 0xb4, 0xb6,
        0xee, 0x60, 0xfd, 0x5f, 0x32, 0x2b, 0x58, 0xaf, 0x5b, 0x9f, 0x62, 0xf9, 0x33, 0xb5, 0x27,
        0x95, 0xb5,
    ],
    [
        0x5f, 0x7d, 0x9d, 0x8c, 0xb8, 0x3f, 0xca, 0x8c, 0xa2, 0x92, 0xd7, 0x83, 0x6d, 0xde, 0x2e,
        0xdd, 0x8f, 0xd8, 0xbb, 0x09, 0x1d, 0xe2, 0x6a, 0xae, 0x6f, 0x98, 0xc8, 0x34, 0x3f, 0x73,
        0x10, 0x4b,
    ],
];

fn entropy() -> Arc<dyn Entropy> {
    Arc::new(PatternEntropy)
}

fn file_root(dir: &Path) -> Arc<dyn RootProvider> {
    let path = dir.join("root.key");
    drop(FileRoot::create(&path, entropy(), true).unwrap());
    Arc::new(FileRoot::open(&path, entropy(), true).unwrap())
}

fn shamir_root(dir: &Path) -> Arc<dyn RootProvider> {
    let path = dir.join("root.shares");
    let (first, shares) = ShamirRoot::create(&path, 2, 3, entropy(), true).unwrap();
    let root = ShamirRoot::open(&path, entropy(), true).unwrap();
    let mut texts_inverted = Vec::new();
    for share in shares {
        // Handled like a share that a person types: it is wiped.
        let mut typed = SecretVec::new(share.expose().expose().to_vec());
        texts_inverted.push(typed.expose().iter().map(|b| !b).collect::<Vec<u8>>());
        if !root.progress().open {
            root.submit_share(&typed).unwrap();
        }
        typed = SecretVec::new(Vec::new());
        drop(typed);
    }
    assert!(root.progress().open);
    drop(first);
    // Every coefficient is the pattern's first byte, so share x is the pattern plus x times that
    // byte, in GF(256).
    for product in [0x29u8, 0x52, 0x7b] {
        assert_eq!(occurrences(|i| pattern(i) ^ product), 0, "shares, of which {product}");
    }
    for text in &texts_inverted {
        // This part of the text encodes the share's value.
        assert_eq!(occurrences(|i| !text[50 + i]), 0, "texts of shares");
    }
    Arc::new(root)
}

fn memory_root() -> Arc<dyn RootProvider> {
    Arc::new(MemoryRoot::new(b"seed", entropy(), true).unwrap())
}

fn root(kind: &str, dir: &Path) -> Arc<dyn RootProvider> {
    match kind {
        "file" => file_root(dir),
        "shamir" => shamir_root(dir),
        "memory" => memory_root(),
        other => panic!("{other}"),
    }
}

/// Returns an HSM with one open domain key and one unsealed backing key.
fn hsm_in_use(root: Arc<dyn RootProvider>) -> (Arc<Hsm>, Arc<BackingKey>) {
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let hsm = Hsm::new(root, entropy(), &HsmConfig { cache_max_entries: 16, arena }).unwrap();
    let sealed = block_on(hsm.generate_domain_key()).unwrap();
    hsm.forget_domain_key(sealed.id);
    block_on(hsm.open_domain_key(&sealed)).unwrap();
    let key = KeyId::from_random([1; 16]);
    let (material, token) = hsm.generate_backing_key(sealed.id, key).unwrap();
    let backing = hsm.unseal(key, material, &token).unwrap();
    (hsm, backing)
}

#[test]
fn a_core_dump_would_contain_no_root_domain_or_backing_key() {
    if let Some(dir) = std::env::var_os(DIR) {
        return in_child(&std::env::var(ROOT).unwrap(), Path::new(&dir));
    }
    for kind in ["file", "shamir", "memory"] {
        let dir = tempfile::tempdir().unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "a_core_dump_would_contain_no_root_domain_or_backing_key",
                "--nocapture",
            ])
            .current_dir(dir.path())
            .env(DIR, dir.path())
            .env(ROOT, kind)
            .output()
            .unwrap();
        let output = [&child.stdout[..], &child.stderr[..]].map(String::from_utf8_lossy).concat();
        assert!(output.contains("SEARCHED"), "{kind}:\n{output}");
        let core = std::fs::read_dir(dir.path()).unwrap().find_map(|entry| {
            let path = entry.unwrap().path();
            path.file_name().unwrap().to_str().unwrap().starts_with("core").then_some(path)
        });
        let Some(core) = core else {
            println!("{kind}: no core file was written (see /proc/sys/kernel/core_pattern)");
            continue;
        };
        let core = std::fs::read(core).unwrap();
        let contains = |byte: &dyn Fn(usize) -> u8| {
            core.windows(32).any(|w| w.iter().enumerate().all(|(i, b)| *b == byte(i)))
        };
        // The child process left this marker in ordinary memory. It shows that the core file
        // contains memory at all.
        assert!(contains(&|i| pattern(i) ^ 0x33), "{kind}: the core file is empty");
        assert!(!contains(&pattern), "{kind}: a key is in the core file");
        for inverted in &WRAP_KEYS_INVERTED {
            assert!(!contains(&|i| !inverted[i]), "{kind}: a root's key is in the core file");
        }
    }
}

fn in_child(kind: &str, dir: &Path) {
    let root = root(kind, dir);
    let (hsm, backing) = hsm_in_use(root);
    // The domain key and the backing key. Of the root, only the wrapping key is in memory.
    assert_eq!(search(pattern), Occurrences { dumped: 0, excluded: 2 }, "{kind}");
    let inverted = &WRAP_KEYS_INVERTED[usize::from(kind == "memory")];
    let wraps = search(|i| !inverted[i]);
    let marker: Vec<u8> = (0..32).map(|i| pattern(i) ^ 0x33).collect();
    std::hint::black_box(&marker);
    if wraps != (Occurrences { dumped: 0, excluded: 1 }) {
        print_wrap_keys();
        panic!("{kind}: {wraps:?}");
    }
    println!("SEARCHED");
    let maximum = getrlimit(Resource::Core).maximum;
    if setrlimit(Resource::Core, Rlimit { current: maximum, maximum }).is_ok() {
        std::process::abort();
    }
    drop((hsm, backing));
}

fn print_wrap_keys() {
    let pattern_key: [u8; 32] = std::array::from_fn(pattern);
    let seed_key =
        keyward_hsm::CryptoProvider::sha256(&RingProvider, &[b"keyward memory root v1", b"seed"]);
    for key in [pattern_key, seed_key] {
        let mut wrap_key = [0; 32];
        counter_hmac_sha256(&RingProvider, &key, b"keyward root wrap key v1", &[], &mut wrap_key);
        println!("inverted: {:?}", wrap_key.map(|b| !b));
    }
}
