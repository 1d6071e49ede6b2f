//! An arena of locked memory for secrets of up to 64 bytes, such as root keys, domain keys and
//! symmetric backing keys. Asymmetric and HMAC keys are not here: they are in the memory of the
//! library that computes with them (`material.rs`).
//!
//! An unprivileged process may lock 8 MiB by default. Secrets therefore share a mapping of
//! fixed-size slots instead of taking a page each, and the arena locks more of the mapping as it
//! fills. `mlock` keeps the slots out of swap, `MADV_DONTDUMP` out of core dumps, and
//! `MADV_WIPEONFORK` out of child processes. A guard page on either side faults when it is touched.
//! `docs/decisions/0004-one-locked-arena.md` lists what the arena does and does not protect from.
//!
//! **Invariants:** `unsafe` for secret memory is in this module alone. A slot has at most one
//! [`Secret`], and a free slot is all zeros.

#![expect(unsafe_code, reason = "locks and lends raw memory; each block has a SAFETY comment")]

use std::ffi::c_void;
use std::ptr::NonNull;
use std::sync::Arc;

use keyward_env::Entropy;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::mm::{self, Advice, MapFlags, MprotectFlags, ProtFlags};
use rustix::process::{Resource, getrlimit};
use zeroize::Zeroize;

use crate::error::ArenaError;

/// Size of a slot in bytes, and so of the longest [`Secret`]. The longest symmetric key in use
/// (HMAC_512) fits.
pub const SLOT_BYTES: usize = 64;
/// Bytes that an arena locks at start-up by default: room for 65,536 secrets. This is half of the 8
/// MiB that an unprivileged process may lock by default.
pub const ARENA_BYTES_DEFAULT: usize = 4 << 20;
/// Size of the smallest arena in bytes: room for 1,024 secrets. If not even this much can be
/// locked, creating an arena fails.
pub const ARENA_BYTES_MIN: usize = 64 << 10;
/// Bytes by which an arena grows at a time: room for 16,384 secrets.
const STEP_BYTES: usize = 1 << 20;
/// Part of the process's `mlock` limit that a growing arena leaves unused. Other code in the
/// process locks memory as well, such as a PKCS#11 module.
const MLOCK_HEADROOM_BYTES: usize = 1 << 20;

/// Size and locking policy of an arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArenaConfig {
    /// Initial size in bytes: at least [`ARENA_BYTES_MIN`], rounded up to whole pages. If the
    /// system cannot lock that much, the arena halves the size until locking succeeds, down to
    /// [`ARENA_BYTES_MIN`].
    pub bytes: usize,
    /// Whether an [`Hsm`](crate::Hsm) lets the arena grow until its key cache fits.
    pub grows: bool,
    /// Whether to continue with memory that may be swapped out when no memory can be locked. Meant
    /// for machines where the limit cannot be raised and swap is off or encrypted. Never the
    /// default.
    pub allow_unlocked: bool,
}

impl Default for ArenaConfig {
    fn default() -> Self {
        Self { bytes: ARENA_BYTES_DEFAULT, grows: true, allow_unlocked: false }
    }
}

/// A mapping of locked slots. It is shared, and lives until its last [`Secret`] is dropped.
pub struct Arena {
    /// The whole mapping: a guard page, the slots, a guard page.
    mapping: NonNull<c_void>,
    mapping_bytes: usize,
    slots_start: NonNull<u8>,
    /// Whether the usable slots are locked.
    locked: bool,
    free: Mutex<FreeSlots>,
    mlock: MlockFn,
}

/// The `mlock` call. Tests replace it to make locking fail in a process that may lock everything.
type MlockFn = fn(*mut c_void, usize) -> Result<(), Errno>;

/// The free slots. Slots are numbered from 0.
struct FreeSlots {
    /// Slots whose secret was dropped.
    returned: Vec<u32>,
    /// The first slot that was never used. All usable slots after it were never used either.
    first_unused: u32,
    /// Number of usable slots. These are locked; the slots beyond them are only mapped.
    usable: u32,
    /// Number of mapped slots, up to which the arena can grow.
    mapped: u32,
}

// SAFETY: the mapping belongs to the arena alone and does not move. Only a `Secret` reaches the
// bytes of a slot, and it owns its slot exclusively. A mutex guards which slots are owned.
unsafe impl Send for Arena {}
// SAFETY: as above. `&Arena` by itself gives no access to the bytes of a slot.
unsafe impl Sync for Arena {}

impl Arena {
    /// Maps and locks an arena.
    ///
    /// # Errors
    /// [`ArenaError::NotLocked`] if not even [`ARENA_BYTES_MIN`] can be locked and `allow_unlocked`
    /// is off. [`ArenaError::NotMapped`] if the system has no memory left.
    pub fn new(config: &ArenaConfig) -> Result<Arc<Self>, ArenaError> {
        Self::with_growth(config, 0)
    }

    /// Maps and locks an arena that can grow up to `bytes_max`. When its slots are used up, it
    /// locks another 1 MiB, if the system allows that.
    ///
    /// # Errors
    /// As [`Arena::new`].
    pub fn with_growth(config: &ArenaConfig, bytes_max: usize) -> Result<Arc<Self>, ArenaError> {
        Self::with_mlock(config, bytes_max, |start, bytes| {
            // SAFETY: `start` and `bytes` describe pages of a mapping that an arena has made and
            // still owns. Locking changes no contents.
            unsafe { mm::mlock(start, bytes) }
        })
    }

    fn with_mlock(
        config: &ArenaConfig,
        bytes_max: usize,
        mlock: MlockFn,
    ) -> Result<Arc<Self>, ArenaError> {
        let page_bytes = rustix::param::page_size();
        let whole_pages = |bytes: usize| {
            let pages = bytes.checked_next_multiple_of(page_bytes);
            pages.ok_or(ArenaError::NotMapped { bytes, source: Errno::NOMEM })
        };
        let bytes_min = ARENA_BYTES_MIN.next_multiple_of(page_bytes);
        let bytes_wanted = whole_pages(config.bytes.max(bytes_min))?;
        let bytes_max = whole_pages(bytes_max.max(bytes_wanted))?;
        let mut arena = Self::map(bytes_max, page_bytes, mlock)?;
        let mut bytes = bytes_wanted;
        arena.locked = loop {
            match mlock(arena.slots_start.as_ptr().cast(), bytes) {
                Ok(()) => break true,
                Err(_) if bytes > bytes_min => {
                    bytes = (bytes / 2).next_multiple_of(page_bytes).max(bytes_min);
                }
                Err(_) if config.allow_unlocked => {
                    bytes = bytes_max;
                    break false;
                }
                Err(source) => {
                    let limit_bytes = getrlimit(Resource::Memlock).current;
                    return Err(ArenaError::NotLocked { bytes, limit_bytes, source });
                }
            }
        };
        arena.free.get_mut().usable = slot_count(bytes)?;
        Ok(Arc::new(arena))
    }

    /// Maps `bytes` (whole pages) between two guard pages.
    fn map(bytes: usize, page_bytes: usize, mlock: MlockFn) -> Result<Self, ArenaError> {
        let not_mapped = |source| ArenaError::NotMapped { bytes, source };
        let mapped = slot_count(bytes)?;
        let mapping_bytes = bytes + 2 * page_bytes;
        // SAFETY: the kernel chooses the address of this new private anonymous mapping, so it
        // overlaps no memory that is in use.
        let mapping = unsafe {
            mm::mmap_anonymous(
                std::ptr::null_mut(),
                mapping_bytes,
                ProtFlags::empty(),
                MapFlags::PRIVATE,
            )
        }
        .map_err(not_mapped)?;
        let mapping = NonNull::new(mapping).ok_or_else(|| not_mapped(Errno::NOMEM))?;
        // SAFETY: the mapping has `bytes` and two pages, so one page into it is inside it.
        let slots_start = unsafe { mapping.cast::<u8>().byte_add(page_bytes) };
        let arena = Self {
            mapping,
            mapping_bytes,
            slots_start,
            locked: false,
            free: Mutex::new(FreeSlots {
                returned: Vec::new(),
                first_unused: 0,
                usable: 0,
                mapped,
            }),
            mlock,
        };
        let start: *mut c_void = slots_start.as_ptr().cast();
        // SAFETY: the pages between the guard pages belong to this arena, and nothing refers to
        // them yet. On failure `arena` is dropped, which unmaps them.
        unsafe { mm::mprotect(start, bytes, MprotectFlags::READ | MprotectFlags::WRITE) }
            .map_err(not_mapped)?;
        for advice in [Advice::LinuxDontDump, Advice::LinuxWipeOnFork] {
            // SAFETY: neither advice changes the contents of this process's pages. A kernel that
            // does not know an advice rejects it, and the other protections still apply: core dumps
            // are also off for the whole process, and Keyward does not fork.
            let _ = unsafe { mm::madvise(start, bytes, advice) };
        }
        Ok(arena)
    }

    /// Returns how many secrets the arena holds without growing.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.free.lock().usable as usize
    }

    /// Returns how many more secrets fit without growing.
    #[must_use]
    pub fn slots_free(&self) -> usize {
        let free = self.free.lock();
        free.returned.len() + (free.usable - free.first_unused) as usize
    }

    /// Locks more of the mapping. Returns false if the whole mapping is locked already, or if the
    /// system cannot lock more.
    fn grow(&self, free: &mut FreeSlots) -> bool {
        let bytes = (free.mapped - free.usable) as usize * SLOT_BYTES;
        if bytes == 0 || !self.locked {
            return false;
        }
        let (step, headroom) = (bytes.min(STEP_BYTES), MLOCK_HEADROOM_BYTES);
        let start = self.slot_start(free.usable).as_ptr();
        // Locks the headroom too, as far as the mapping extends, and unlocks it again below. If
        // this fails, growing would leave other code in the process less than the headroom.
        if (self.mlock)(start.cast(), bytes.min(step + headroom)).is_err() {
            // The arena keeps its current size. Nothing of the rejected range stays locked.
            unlock(start, bytes.min(step + headroom));
            free.mapped = free.usable;
            return false;
        }
        if bytes > step {
            unlock(start.wrapping_add(step), (bytes - step).min(headroom));
        }
        free.usable += u32::try_from(step / SLOT_BYTES).unwrap_or(u32::MAX);
        true
    }

    /// Returns false if the memory could not be locked and `allow_unlocked` was set.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.locked
    }

    /// Allocates a secret of `len` zero bytes, to be filled in place.
    pub(crate) fn zeroed(self: &Arc<Self>, len: usize) -> Result<Secret, ArenaError> {
        let len = match u8::try_from(len) {
            Ok(len) if (1..=SLOT_BYTES).contains(&usize::from(len)) => len,
            _ => return Err(ArenaError::Length { bytes: len }),
        };
        let mut free = self.free.lock();
        let slot = match free.returned.pop() {
            Some(slot) => slot,
            None if free.first_unused < free.usable || self.grow(&mut free) => {
                free.first_unused += 1;
                free.first_unused - 1
            }
            None => return Err(ArenaError::Exhausted { slots: free.usable as usize }),
        };
        Ok(Secret { arena: Arc::clone(self), slot, len })
    }

    /// Allocates a secret with a copy of `bytes`. The caller wipes the original.
    pub fn copy_in(self: &Arc<Self>, bytes: &[u8]) -> Result<Secret, ArenaError> {
        let mut secret = self.zeroed(bytes.len())?;
        secret.expose_mut().copy_from_slice(bytes);
        Ok(secret)
    }

    /// Allocates a secret of `len` random bytes, which are written nowhere else.
    pub fn random(
        self: &Arc<Self>,
        entropy: &dyn Entropy,
        len: usize,
    ) -> Result<Secret, ArenaError> {
        let mut secret = self.zeroed(len)?;
        entropy.fill(secret.expose_mut());
        Ok(secret)
    }

    fn slot_start(&self, slot: u32) -> NonNull<u8> {
        debug_assert!(slot as usize * SLOT_BYTES < self.mapping_bytes);
        // SAFETY: `zeroed` and `grow` alone assign slot numbers, and these are below the number of
        // mapped slots. So the offset stays within the slots, which are one mapping.
        unsafe { self.slots_start.add(slot as usize * SLOT_BYTES) }
    }

    #[cfg(test)]
    fn free_slot_bytes(&self, slot: u32) -> [u8; SLOT_BYTES] {
        // SAFETY: the slot is inside the mapping, and the tests that call this have dropped its
        // secret.
        unsafe { self.slot_start(slot).cast().read() }
    }
}

fn slot_count(bytes: usize) -> Result<u32, ArenaError> {
    let slots = u32::try_from(bytes / SLOT_BYTES);
    slots.map_err(|_| ArenaError::NotMapped { bytes, source: Errno::NOMEM })
}

/// Unlocks pages of an arena that hold no secret.
fn unlock(start: *mut u8, bytes: usize) {
    // SAFETY: only `grow` calls this, with pages of its own mapping, and unlocking changes no
    // contents. An error can be ignored: pages that stay locked are released with the mapping.
    let _ = unsafe { mm::munlock(start.cast(), bytes) };
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: every `Secret` holds a reference to the arena, so no secret is left, and nothing
        // else refers to the mapping. Unmapping also unlocks. Every slot was wiped when its secret
        // was dropped. An error would mean that the range is not a mapping of this arena, and there
        // is no way to recover from that here.
        let _ = unsafe { mm::munmap(self.mapping.as_ptr(), self.mapping_bytes) };
    }
}

/// Secret bytes, 1 to [`SLOT_BYTES`] of them, in a slot of an [`Arena`]. They are wiped on drop. A
/// secret cannot be printed, cloned or serialized, and only this crate can read its bytes.
pub struct Secret {
    arena: Arc<Arena>,
    slot: u32,
    len: u8,
}

impl Secret {
    /// Returns the number of bytes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a secret is never empty")]
    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// Returns the bytes. The HSM passes a secret only to its roots.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        let start = self.arena.slot_start(self.slot);
        // SAFETY: the slot belongs to this secret alone until the secret is dropped. Its bytes are
        // initialized (the kernel maps zeros), and `&self` excludes writers.
        unsafe { std::slice::from_raw_parts(start.as_ptr(), self.len()) }
    }

    pub(crate) fn expose_mut(&mut self) -> &mut [u8] {
        let start = self.arena.slot_start(self.slot);
        // SAFETY: as in `expose`. `&mut self` makes this the only reference.
        unsafe { std::slice::from_raw_parts_mut(start.as_ptr(), self.len()) }
    }

    /// Returns the whole slot: the secret, and then room that is protected and wiped like it.
    pub(crate) fn slot(&self) -> &[u8; SLOT_BYTES] {
        // SAFETY: as in `expose`.
        unsafe { self.arena.slot_start(self.slot).cast().as_ref() }
    }

    pub(crate) fn slot_mut(&mut self) -> &mut [u8; SLOT_BYTES] {
        // SAFETY: as in `expose_mut`.
        unsafe { self.arena.slot_start(self.slot).cast().as_mut() }
    }

    /// Returns the bytes as a key of `N` bytes.
    pub(crate) fn expose_key<const N: usize>(&self) -> Result<&[u8; N], ArenaError> {
        self.expose()
            .try_into()
            .map_err(|_| ArenaError::KeyLength { bytes: self.len(), expected: N })
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.slot_mut().zeroize();
        self.arena.free.lock().returned.push(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SeededEntropy, small_arena};

    #[test]
    fn the_slot_of_a_dropped_secret_is_zero_and_used_again() {
        let arena = small_arena();
        let secret = arena.random(&SeededEntropy::new(1), SLOT_BYTES).unwrap();
        let slot = secret.slot;
        assert!(secret.expose().iter().any(|b| *b != 0));
        drop(secret);
        assert_eq!(arena.free_slot_bytes(slot), [0; SLOT_BYTES]);
        assert_eq!(arena.zeroed(1).unwrap().slot, slot);
    }

    #[test]
    fn secrets_do_not_overlap() {
        let arena = small_arena();
        let secrets: Vec<Secret> =
            (0..100u8).map(|i| arena.copy_in(&[i; SLOT_BYTES]).unwrap()).collect();
        for (i, secret) in (0..100u8).zip(&secrets) {
            assert_eq!(secret.expose(), [i; SLOT_BYTES]);
        }
    }

    #[test]
    fn secrets_that_do_not_fit_a_slot_are_rejected_and_take_no_slot() {
        let arena = small_arena();
        for bytes in [0, SLOT_BYTES + 1, 256, 257, 320] {
            assert!(
                matches!(arena.zeroed(bytes), Err(ArenaError::Length { bytes: b }) if b == bytes)
            );
        }
        assert_eq!(arena.slots_free(), arena.slots());
        assert!(matches!(
            arena.zeroed(16).unwrap().expose_key::<32>(),
            Err(ArenaError::KeyLength { bytes: 16, expected: 32 })
        ));
    }

    #[test]
    fn an_exhausted_arena_returns_an_error_and_recovers() {
        let arena = small_arena();
        let mut secrets: Vec<Secret> =
            (0..arena.slots()).map(|_| arena.zeroed(32).unwrap()).collect();
        assert_eq!(arena.slots_free(), 0);
        assert!(matches!(arena.zeroed(32), Err(ArenaError::Exhausted { slots: 1024 })));
        secrets.pop();
        assert_eq!(arena.slots_free(), 1);
        assert!(arena.zeroed(32).is_ok());
    }

    #[test]
    fn an_arena_shrinks_to_what_can_be_locked() {
        let config = ArenaConfig::default();
        let arena = Arena::with_mlock(&config, 0, |_, bytes| {
            if bytes <= 1 << 20 { Ok(()) } else { Err(Errno::NOMEM) }
        })
        .unwrap();
        assert_eq!(arena.slots() * SLOT_BYTES, 1 << 20);
        assert!(arena.is_locked());
    }

    /// Returns how many slots an arena of 64 KiB has after `taken` allocations, if it may grow to
    /// `bytes_max` and `mlock` stands in for the system call.
    fn slots_after_growth(bytes_max: usize, mlock: MlockFn, taken: usize) -> usize {
        let config = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: false };
        let arena = Arena::with_mlock(&config, bytes_max, mlock).unwrap();
        assert_eq!(
            arena.slots(),
            ARENA_BYTES_MIN / SLOT_BYTES,
            "the arena takes no memory before it is needed"
        );
        let secrets: Vec<_> = (0..taken).map_while(|_| arena.copy_in(b"key").ok()).collect();
        assert!(secrets.iter().all(|secret| secret.expose() == b"key"));
        assert_eq!(secrets.len(), taken.min(arena.slots()));
        assert_eq!(arena.slots_free(), arena.slots() - secrets.len());
        arena.slots()
    }

    #[test]
    fn an_arena_grows_with_its_secrets_up_to_its_limit() {
        let step = STEP_BYTES / SLOT_BYTES;
        let start = ARENA_BYTES_MIN / SLOT_BYTES;
        let bytes_max = ARENA_BYTES_MIN + 2 * STEP_BYTES + 4096;
        let all = bytes_max / SLOT_BYTES;
        for (taken, slots) in [
            (start, start),
            (start + 1, start + step),
            (start + step, start + step),
            (start + step + 1, start + 2 * step),
            (all - 1, all),
            (all, all),
            (all + 1, all),
        ] {
            assert_eq!(slots_after_growth(bytes_max, |_, _| Ok(()), taken), slots, "{taken} taken");
        }
        // It does not grow if the step fits and the headroom does not.
        let half = |_, bytes| if bytes <= STEP_BYTES { Ok(()) } else { Err(Errno::NOMEM) };
        assert_eq!(slots_after_growth(bytes_max, half, all), start);
        // A last step that is smaller needs only its own size.
        assert_eq!(
            slots_after_growth(ARENA_BYTES_MIN + 4096, half, all),
            start + 4096 / SLOT_BYTES
        );
    }

    #[test]
    fn the_smallest_size_is_tried_before_creation_fails() {
        for bytes in [0, 1, ARENA_BYTES_MIN, ARENA_BYTES_MIN + 1, 100 << 10, 5 << 20] {
            let config = ArenaConfig { bytes, ..ArenaConfig::default() };
            let arena = Arena::with_mlock(&config, 0, |_, bytes| {
                if bytes <= ARENA_BYTES_MIN { Ok(()) } else { Err(Errno::NOMEM) }
            })
            .unwrap();
            assert_eq!(arena.slots() * SLOT_BYTES, ARENA_BYTES_MIN, "{bytes}");
        }
    }

    #[test]
    fn an_arena_larger_than_memory_is_an_error_and_no_panic() {
        for bytes in [usize::MAX, usize::MAX - (1 << 20), 1 << 60] {
            let config = ArenaConfig { bytes, grows: false, allow_unlocked: true };
            let result = Arena::with_mlock(&config, 0, |_, _| Ok(()));
            assert!(matches!(result, Err(ArenaError::NotMapped { .. })), "{bytes}");
        }
    }

    #[test]
    fn a_failed_mlock_is_an_error_that_names_the_fix() {
        let config = ArenaConfig::default();
        let Err(error) = Arena::with_mlock(&config, 0, |_, _| Err(Errno::PERM)) else {
            panic!("the lock failed");
        };
        assert!(matches!(error, ArenaError::NotLocked { bytes: ARENA_BYTES_MIN, .. }));
        assert!(error.to_string().contains("ulimit -l"), "{error}");
        assert!(error.to_string().contains("allow_unlocked"), "{error}");
    }

    #[test]
    fn an_unlocked_arena_is_created_only_on_request() {
        let config = ArenaConfig { allow_unlocked: true, ..ArenaConfig::default() };
        let arena = Arena::with_mlock(&config, 0, |_, _| Err(Errno::NOMEM)).unwrap();
        assert!(!arena.is_locked());
        assert_eq!(arena.slots(), ARENA_BYTES_DEFAULT / SLOT_BYTES);
        assert_eq!(arena.copy_in(b"works").unwrap().expose(), b"works");
    }

    /// Returns how many KiB of the mapping the kernel reports as locked.
    fn locked_kib(arena: &Arena) -> usize {
        let start = format!("{:x}-", arena.slots_start.as_ptr().addr());
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| !line.starts_with(&start));
        let line = lines.find_map(|line| line.strip_prefix("Locked:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    #[test]
    fn only_the_slots_in_use_are_locked() {
        let bytes_max = ARENA_BYTES_MIN + 3 * STEP_BYTES;
        let config = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: false };
        let arena = Arena::with_growth(&config, bytes_max).unwrap();
        assert_eq!(locked_kib(&arena), ARENA_BYTES_MIN >> 10);
        let secrets: Vec<_> = (0..=arena.slots()).map(|_| arena.zeroed(32).unwrap()).collect();
        assert_eq!(arena.slots() * SLOT_BYTES, ARENA_BYTES_MIN + STEP_BYTES);
        assert_eq!(locked_kib(&arena), (ARENA_BYTES_MIN + STEP_BYTES) >> 10);
        drop(secrets);
    }

    /// Checks what `/proc/self/smaps` reports about the mapping, not what the arena requested.
    #[test]
    fn the_kernel_reports_the_mapping_as_locked_not_dumped_and_wiped_on_fork() {
        let config = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: false };
        let arena = Arena::new(&config).unwrap();
        let start = format!("{:x}-", arena.slots_start.as_ptr().addr());
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let flags = maps
            .lines()
            .skip_while(|line| !line.starts_with(&start))
            .find_map(|line| line.strip_prefix("VmFlags:"))
            .unwrap();
        for flag in ["lo", "dd", "wf"] {
            assert!(flags.split_whitespace().any(|f| f == flag), "{flag} is not in {flags}");
        }
    }

    #[test]
    fn secrets_may_outlive_the_last_reference_to_their_arena_and_cross_threads() {
        let secret = small_arena().copy_in(b"still here").unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(secret.expose(), b"still here"));
        });
    }
}
