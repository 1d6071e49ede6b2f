//! The stack that operations use: its size, and that they overwrite it.

use keyward_crypto::{Key, canonicalize, generate};
use keyward_env::OsEntropy;
use keyward_model::{Algorithm, KeySpec, MessageType};

const MIB: usize = 1024 * 1024;

/// Runs `work` on a stack of the size that Tokio's threads have.
fn on_2_mib_stack(work: fn()) {
    std::thread::Builder::new().stack_size(2 * MIB).spawn(work).unwrap().join().unwrap();
}

#[test]
fn ml_dsa_87_fits_into_the_stack() {
    on_2_mib_stack(|| {
        let spec = KeySpec::MlDsa87;
        let material = canonicalize(spec, &generate(spec, &OsEntropy).unwrap()).unwrap();
        let key = Key::parse(spec, &material).unwrap();
        let signature = key.sign(Algorithm::MlDsa, MessageType::Raw, b"a", &OsEntropy).unwrap();
        key.verify(Algorithm::MlDsa, MessageType::Raw, b"a", &signature).unwrap();
    });
}

#[cfg(target_os = "linux")]
mod scrubbing {
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    use keyward_model::KeyUsage;

    use super::*;
    use crate::common::{key, material, specs};

    const PATTERN: u8 = 0xa5;
    const PATTERN_BYTES: usize = 7 * MIB / 4;

    /// Fills the unused stack with a pattern, and returns the lowest address.
    #[inline(never)]
    fn fill_stack() -> u64 {
        black_box(&mut [PATTERN; PATTERN_BYTES]).as_ptr().addr() as u64
    }

    /// Checks that the deepest part of the stack that `work` has written contains zeros.
    #[track_caller]
    fn assert_scrubbed<T>(spec: KeySpec, work: impl FnOnce() -> T) {
        let (memory, mut stack) =
            (std::fs::File::open("/proc/self/mem").unwrap(), vec![0; PATTERN_BYTES]);
        let address = fill_stack();
        drop(work());
        memory.read_exact_at(&mut stack, address).unwrap();
        let used = &stack[stack.iter().position(|&byte| byte != PATTERN).unwrap()..];
        // Each scrub calls `memset`, which leaves a return address below its zeros.
        let is_scrubbed = used[..4096].iter().filter(|&&byte| byte != 0).count() <= 64;
        assert!(is_scrubbed, "{spec} uses {} bytes of stack, and scrubs less", used.len());
    }

    #[test]
    fn reaches_deeper_than_the_operations() {
        on_2_mib_stack(|| {
            for spec in specs() {
                let key = key(spec);
                assert_scrubbed(spec, || canonicalize(spec, material(spec)));
                for &algorithm in spec.algorithms(KeyUsage::SignVerify).iter().take(1) {
                    assert_scrubbed(spec, || {
                        key.sign(algorithm, MessageType::Raw, b"a", &OsEntropy)
                    });
                }
                for &algorithm in spec.algorithms(KeyUsage::GenerateVerifyMac) {
                    assert_scrubbed(spec, || key.mac(algorithm, b"a"));
                }
                if let Ok(ciphertext) = key.encrypt(Algorithm::RsaOaepSha256, b"a") {
                    assert_scrubbed(spec, || key.decrypt(Algorithm::RsaOaepSha256, &ciphertext));
                }
                if !spec.algorithms(KeyUsage::KeyAgreement).is_empty() {
                    assert_scrubbed(spec, || key.derive_shared_secret(key.public_key().unwrap()));
                }
                if let Ok((_, ciphertext)) = key.encapsulate(&OsEntropy) {
                    assert_scrubbed(spec, || key.encapsulate(&OsEntropy));
                    assert_scrubbed(spec, || key.decapsulate(&ciphertext));
                }
            }
        });
    }
}
