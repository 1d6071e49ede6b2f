//! A root key that no single person has, because it is split into [shares](super::shares).

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_env::Entropy;
use parking_lot::RwLock;

use super::core::{RootCore, root_arena, root_id};
use super::file::write_new;
use super::params::{CHECK_BYTES, digits, number, read_text, values};
use super::shares::{Share, Shares, Sharing, check_counts};
use super::{RootFuture, RootId, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::kdf::counter_hmac_sha256;
use crate::provider::{AES_256_KEY_BYTES, CryptoProvider, RingProvider, scrub_stack};
use crate::secret_vec::SecretVec;

const CHECK_LABEL: &[u8] = b"keyward shamir check v1";

const FORMAT_VERSION: u32 = 1;
const PREAMBLE: &str = "\
# The public data of a Keyward root that is split into shares. Not secret.
# This file contains no share: the shares are with their keepers.
";

/// The public data of a Shamir root, which its file contains.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ShareFile {
    /// The digest in the root's id.
    digest: [u8; 16],
    needed: u8,
    shares: u8,
    check: [u8; CHECK_BYTES],
}

impl ShareFile {
    fn id(&self) -> RootId {
        RootId::new(RootKind::Shamir, self.digest)
    }

    fn to_text(&self) -> String {
        let mut text = PREAMBLE.to_owned();
        for (name, value) in [
            ("version", FORMAT_VERSION.to_string()),
            ("root", hex::encode(self.digest)),
            ("needed", self.needed.to_string()),
            ("shares", self.shares.to_string()),
            ("check", hex::encode(self.check)),
        ] {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name} = {value}");
        }
        text
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut values = values(text)?;
        let mut take = |name| values.remove(name).ok_or_else(|| format!("`{name}` is missing"));
        if take("version")? != FORMAT_VERSION.to_string() {
            return Err(format!("unknown version: this build reads version {FORMAT_VERSION} only"));
        }
        let parsed = Self {
            digest: digits("root", take("root")?)?,
            needed: number("needed", take("needed")?)?,
            shares: number("shares", take("shares")?)?,
            check: digits("check", take("check")?)?,
        };
        check_counts(parsed.needed, parsed.shares).map_err(|error| error.to_string())?;
        match values.keys().next() {
            Some(name) => Err(format!("`{name}` is unknown")),
            None => Ok(parsed),
        }
    }

    fn read(path: &Path) -> Result<Self, RootError> {
        let params_error = |what| RootError::Params { path: path.to_owned(), what };
        Self::parse(&read_text(path)?).map_err(params_error)
    }
}

/// Returns the value that distinguishes the right key from a wrong one. It is the output of a PRF,
/// so it reveals nothing about the key.
fn check_value(root_key: &Secret) -> [u8; CHECK_BYTES] {
    let mut check = [0; CHECK_BYTES];
    counter_hmac_sha256(&RingProvider, root_key.expose(), CHECK_LABEL, &[], &mut check);
    scrub_stack();
    check
}

/// How many shares of a [`ShamirRoot`] were submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareProgress {
    /// Number of shares submitted. Equal to `needed` once the root is open.
    pub given: u8,
    /// Number of shares that open the root.
    pub needed: u8,
    /// Whether the root is open.
    pub open: bool,
}

/// A root key that is split into shares, some of which are enough to open it. After a start the
/// root is sealed. The keepers submit their shares, and once there are enough of them, the root key
/// is combined in locked memory. The root's file identifies the root and contains no secret.
pub struct ShamirRoot {
    path: PathBuf,
    file: ShareFile,
    id: RootId,
    arena: Arc<Arena>,
    entropy: Arc<dyn Entropy>,
    state: RwLock<SealState>,
}

enum SealState {
    /// The shares that were submitted so far. All have valid checksums and different numbers.
    Sealed(Vec<Share>),
    Open(RootCore),
}

impl ShamirRoot {
    /// Creates a new root, its file and its shares, of which `needed` open it. The root is open.
    /// `allow_unlocked` is as in [`crate::ArenaConfig`].
    ///
    /// Distribute every share before anything is sealed under the root. No other copy of the shares
    /// exists.
    ///
    /// # Errors
    /// [`RootError::ShareCounts`] unless 2 <= `needed` <= `shares` <= [`SHARES_MAX`](crate::SHARES_MAX).
    /// [`RootError::Exists`] if the file exists.
    pub fn create(
        path: &Path,
        needed: u8,
        shares: u8,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<(Self, Shares), RootError> {
        check_counts(needed, shares)?;
        let arena = root_arena(allow_unlocked)?;
        let root_key = arena.random(&*entropy, AES_256_KEY_BYTES)?;
        let digest = digest_of(&root_key)?;
        let file = ShareFile { digest, needed, shares, check: check_value(&root_key) };
        let sharing = Sharing(Arc::clone(&arena));
        let split_shares = sharing.split(digest, root_key.expose(), (needed, shares), &*entropy)?;
        write_new(path, file.to_text().as_bytes())?;
        let core =
            RootCore::new(RootKind::Shamir, &root_key, Arc::clone(&arena), Arc::clone(&entropy))?;
        let root = Self::with_state(path, file, arena, entropy, SealState::Open(core));
        Ok((root, split_shares))
    }

    /// Reads the file of a root. The root is sealed.
    ///
    /// # Errors
    /// [`RootError::Missing`] and [`RootError::Params`] for the file.
    pub fn open(
        path: &Path,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let file = ShareFile::read(path)?;
        let arena = root_arena(allow_unlocked)?;
        Ok(Self::with_state(path, file, arena, entropy, SealState::Sealed(Vec::new())))
    }

    fn with_state(
        path: &Path,
        file: ShareFile,
        arena: Arc<Arena>,
        entropy: Arc<dyn Entropy>,
        state: SealState,
    ) -> Self {
        let id = file.id();
        Self { path: path.to_owned(), file, id, arena, entropy, state: RwLock::new(state) }
    }

    /// Submits a share. The last share that is needed opens the root. If the root is already open,
    /// a valid share changes nothing.
    ///
    /// # Errors
    /// [`RootError::ShareFormat`], [`RootError::ShareDamaged`], [`RootError::ShareOfOtherRoot`] and
    /// [`RootError::ShareDuplicate`] do not affect the shares submitted before.
    /// [`RootError::SharesInvalid`] means that enough shares were submitted, but that they do not
    /// produce this root's key. Then all shares are discarded.
    pub fn submit_share(&self, text: &SecretVec) -> Result<ShareProgress, RootError> {
        let share = Sharing(Arc::clone(&self.arena)).parse(text.expose())?;
        self.check_share(&share)?;
        let mut state = self.state.write();
        let SealState::Sealed(given) = &mut *state else { return Ok(self.progress_of(&state)) };
        let index = share.number();
        if given.iter().any(|known| known.number() == index) {
            return Err(RootError::ShareDuplicate { index });
        }
        given.push(share);
        if given.len() < usize::from(self.file.needed) {
            return Ok(self.progress_of(&state));
        }
        let given = std::mem::take(given);
        *state = SealState::Open(self.combine(&given)?);
        Ok(self.progress_of(&state))
    }

    /// Checks that a share belongs to this root.
    fn check_share(&self, share: &Share) -> Result<(), RootError> {
        if share.id() != self.file.digest {
            let found = RootId::new(RootKind::Shamir, share.id());
            return Err(RootError::ShareOfOtherRoot { expected: self.id.clone(), found });
        }
        if share.counts() != (self.file.needed, self.file.shares) {
            return Err(RootError::ShareDamaged);
        }
        Ok(())
    }

    fn combine(&self, given: &[Share]) -> Result<RootCore, RootError> {
        let invalid = || RootError::SharesInvalid(self.id.clone());
        let root_key = self.arena.copy_in(Sharing::combine(given).ok_or_else(invalid)?.expose())?;
        let matches = RingProvider.equal(&check_value(&root_key), &self.file.check);
        if !matches || root_id(RootKind::Shamir, &root_key)? != self.id {
            return Err(invalid());
        }
        RootCore::new(
            RootKind::Shamir,
            &root_key,
            Arc::clone(&self.arena),
            Arc::clone(&self.entropy),
        )
    }

    /// Returns how many shares were submitted, and whether the root is open.
    #[must_use]
    pub fn progress(&self) -> ShareProgress {
        self.progress_of(&self.state.read())
    }

    fn progress_of(&self, state: &SealState) -> ShareProgress {
        let needed = self.file.needed;
        match state {
            SealState::Open(_) => ShareProgress { given: needed, needed, open: true },
            SealState::Sealed(given) => {
                // There are at most SHARES_MAX shares.
                let given = u8::try_from(given.len()).unwrap_or(u8::MAX);
                ShareProgress { given, needed, open: false }
            }
        }
    }

    /// Discards the key and the submitted shares, so that the root is sealed as after a start. Open
    /// domain keys stay open: see [`crate::Hsm::watch_roots`].
    pub fn seal(&self) {
        *self.state.write() = SealState::Sealed(Vec::new());
    }

    fn with_core<T>(
        &self,
        work: impl FnOnce(&RootCore) -> Result<T, RootError>,
    ) -> Result<T, RootError> {
        let state = self.state.read();
        match &*state {
            SealState::Open(core) => work(core),
            SealState::Sealed(_) => {
                let ShareProgress { given, needed, .. } = self.progress_of(&state);
                Err(RootError::Sealed { root: self.id.clone(), given, needed })
            }
        }
    }
}

impl RootProvider for ShamirRoot {
    fn wrap<'a>(&'a self, plaintext: &'a Secret, aad: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(async move { self.with_core(|core| core.wrap(plaintext, aad)) })
    }

    fn unwrap<'a>(
        &'a self,
        sealed: &'a [u8],
        aad: &'a [u8],
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, Secret> {
        Box::pin(async move { self.with_core(|core| core.unwrap(sealed, aad, arena)) })
    }

    fn identity(&self) -> &RootId {
        &self.id
    }

    fn kind(&self) -> RootKind {
        RootKind::Shamir
    }

    /// Also checks that the file is unchanged.
    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move {
            if ShareFile::read(&self.path)? != self.file {
                return Err(RootError::Changed { path: self.path.clone(), root: self.id.clone() });
            }
            self.with_core(RootCore::self_test)
        })
    }
}

/// Returns the digest in the id of the root with this key.
fn digest_of(root_key: &Secret) -> Result<[u8; 16], RootError> {
    let id = root_id(RootKind::Shamir, root_key)?;
    let text = id.as_str().rsplit(':').next().unwrap_or_default();
    digits("root", text).map_err(|_| RootError::Id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::root::shares::{ALPHABET, CHECKSUM_AT, VALUE_AT, checksum, decode, encode};
    use crate::testing::{SeededEntropy, block_on, small_arena};

    struct ShamirFixture {
        dir: tempfile::TempDir,
        first: ShamirRoot,
        texts: Vec<SecretVec>,
    }

    fn fixture(needed: u8, shares: u8, seed: u64) -> ShamirFixture {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.shares");
        let entropy = SeededEntropy::shared(seed);
        let (first, split_shares) =
            ShamirRoot::create(&path, needed, shares, entropy, true).unwrap();
        let texts =
            split_shares.map(|share| SecretVec::new(share.expose().expose().to_vec())).collect();
        ShamirFixture { dir, first, texts }
    }

    impl ShamirFixture {
        fn path(&self) -> PathBuf {
            self.dir.path().join("root.shares")
        }

        /// Returns the root as it is after a restart.
        fn sealed(&self) -> ShamirRoot {
            ShamirRoot::open(&self.path(), SeededEntropy::shared(9), true).unwrap()
        }

        fn wrapped(&self) -> Vec<u8> {
            let secret = self.first.arena.copy_in(b"domain key").unwrap();
            block_on(self.first.wrap(&secret, b"aad")).unwrap()
        }

        fn raw(&self, number: usize) -> Vec<u8> {
            decode(self.texts[number].expose(), &small_arena()).unwrap().expose().to_vec()
        }
    }

    fn text_of(mut bytes: Vec<u8>, fix_checksum: bool) -> SecretVec {
        if fix_checksum {
            let sum = checksum(&bytes);
            bytes[CHECKSUM_AT..].copy_from_slice(&sum);
        }
        let text = encode(&small_arena().copy_in(&bytes).unwrap());
        SecretVec::new(text.expose().expose().to_vec())
    }

    fn unwrap(root: &ShamirRoot, wrapped: &[u8]) -> Result<Vec<u8>, RootError> {
        block_on(root.unwrap(wrapped, b"aad", &root.arena)).map(|secret| secret.expose().to_vec())
    }

    #[test]
    fn any_set_of_enough_shares_opens_the_root_and_no_smaller_set_does() {
        for (needed, shares) in [(2, 2), (2, 3), (3, 4), (3, 5), (5, 5), (2, 5)] {
            let fixture = fixture(needed, shares, 1);
            let wrapped = fixture.wrapped();
            for set in 0u32..1 << shares {
                let mut members: Vec<usize> =
                    (0..usize::from(shares)).filter(|i| set >> i & 1 == 1).collect();
                if set % 3 == 1 {
                    members.reverse();
                }
                let root = fixture.sealed();
                for (given, member) in (1u8..).zip(&members) {
                    let progress = root.submit_share(&fixture.texts[*member]).unwrap();
                    let given = given.min(needed);
                    let expected = ShareProgress { given, needed, open: given == needed };
                    assert_eq!(progress, expected);
                    assert_eq!(root.progress(), expected);
                }
                let given = u8::try_from(members.len()).unwrap();
                match unwrap(&root, &wrapped) {
                    Ok(opened) => {
                        assert!(given >= needed, "{given} of {needed} opened the root");
                        assert_eq!(opened, b"domain key");
                        block_on(root.health()).unwrap();
                    }
                    Err(error) => {
                        assert!(given < needed, "{given} of {needed}: {error}");
                        assert!(
                            matches!(&error, RootError::Sealed { given: g, needed: n, root: id }
                            if (*g, *n) == (given, needed) && id == root.identity())
                        );
                        let more = format!("{} more are needed", needed - given);
                        assert!(error.to_string().contains(&more), "{error}");
                        assert!(matches!(block_on(root.health()), Err(RootError::Sealed { .. })));
                    }
                }
            }
        }
    }

    #[test]
    fn the_opened_root_is_the_one_that_was_created() {
        let fixture = fixture(2, 3, 1);
        let root = fixture.sealed();
        assert_eq!(root.identity(), fixture.first.identity());
        assert!(root.identity().as_str().starts_with("shamir:"));
        assert_eq!(root.kind(), RootKind::Shamir);
        let text = std::fs::read_to_string(fixture.path()).unwrap();
        assert_eq!(ShareFile::parse(&text).unwrap(), fixture.first.file);
        assert!(matches!(
            ShamirRoot::create(&fixture.path(), 2, 3, SeededEntropy::shared(3), true),
            Err(RootError::Exists { .. })
        ));
    }

    #[test]
    fn shares_with_a_typing_error_or_a_wrong_length_are_rejected() {
        let fixture = fixture(2, 3, 1);
        let root = fixture.sealed();
        let good = fixture.texts[0].expose();
        assert_eq!(good.len(), 24 * 4 + 23);
        for position in (0..good.len()).filter(|i| good[*i] != b'-') {
            for other in ALPHABET.iter().filter(|c| **c != good[position]) {
                let mut text = good.to_vec();
                text[position] = *other;
                let result = root.submit_share(&SecretVec::new(text));
                assert!(matches!(result, Err(RootError::ShareDamaged)), "{position}");
            }
        }
        for text in [
            &b""[..],
            b"0",
            &good[1..],
            &good[..good.len() - 1],
            b"no share at all",
            &[good, b"0"].concat(),
        ] {
            let result = root.submit_share(&SecretVec::new(text.to_vec()));
            assert!(matches!(result, Err(RootError::ShareFormat)));
        }
        assert_eq!(root.progress().given, 0);
    }

    #[test]
    fn lower_case_blanks_and_look_alike_letters_are_accepted() {
        let fixture = fixture(2, 3, 1);
        let root = fixture.sealed();
        let sloppy = |text: &SecretVec| {
            let text = String::from_utf8(text.expose().to_vec()).unwrap();
            let text = text.to_lowercase().replace('1', "l").replace('0', "o").replace('-', " ");
            SecretVec::new(format!(" {text}\r\n").into_bytes())
        };
        root.submit_share(&sloppy(&fixture.texts[0])).unwrap();
        assert!(root.submit_share(&sloppy(&fixture.texts[2])).unwrap().open);
    }

    #[test]
    fn shares_of_another_root_and_duplicates_are_rejected_and_the_others_stay() {
        let (mine, other) = (fixture(3, 4, 1), fixture(3, 4, 2));
        let root = mine.sealed();
        root.submit_share(&mine.texts[0]).unwrap();
        let foreign = root.submit_share(&other.texts[1]);
        assert!(matches!(foreign, Err(RootError::ShareOfOtherRoot { expected, found })
            if expected == *root.identity() && found == *other.first.identity()));
        let again = root.submit_share(&mine.texts[0]);
        assert!(matches!(again, Err(RootError::ShareDuplicate { index: 1 })));
        assert_eq!(root.progress(), ShareProgress { given: 1, needed: 3, open: false });
        root.submit_share(&mine.texts[1]).unwrap();
        assert!(root.submit_share(&mine.texts[3]).unwrap().open);
        // An open root reports that it is open, and still rejects invalid shares.
        assert!(root.submit_share(&mine.texts[0]).unwrap().open);
        assert!(matches!(
            root.submit_share(&other.texts[0]),
            Err(RootError::ShareOfOtherRoot { .. })
        ));
    }

    #[test]
    fn a_forged_share_opens_nothing_and_all_shares_are_discarded() {
        let fixture = fixture(2, 3, 1);
        let root = fixture.sealed();
        let mut forged = fixture.raw(0);
        forged[VALUE_AT] ^= 1;
        root.submit_share(&text_of(forged, true)).unwrap();
        let result = root.submit_share(&fixture.texts[1]);
        assert!(matches!(result, Err(RootError::SharesInvalid(id)) if id == *root.identity()));
        assert_eq!(root.progress(), ShareProgress { given: 0, needed: 2, open: false });
        root.submit_share(&fixture.texts[0]).unwrap();
        assert!(root.submit_share(&fixture.texts[1]).unwrap().open);
    }

    /// The share has a valid checksum, but a wrong count, number or version.
    #[test]
    fn a_share_whose_header_does_not_match_the_root_is_rejected() {
        let fixture = fixture(2, 3, 1);
        let root = fixture.sealed();
        for (offset, value) in [(0, 2), (17, 3), (18, 4), (19, 0), (19, 4), (19, 255)] {
            let mut bytes = fixture.raw(0);
            bytes[offset] = value;
            let result = root.submit_share(&text_of(bytes, true));
            assert!(matches!(result, Err(RootError::ShareDamaged)), "{offset}");
        }
    }

    #[test]
    fn seal_discards_the_key_and_the_shares() {
        let fixture = fixture(2, 3, 1);
        let wrapped = fixture.wrapped();
        let root = fixture.sealed();
        let free = root.arena.slots_free();
        root.submit_share(&fixture.texts[0]).unwrap();
        root.seal();
        assert_eq!(root.progress().given, 0);
        assert_eq!(root.arena.slots_free(), free);
        root.submit_share(&fixture.texts[0]).unwrap();
        root.submit_share(&fixture.texts[1]).unwrap();
        unwrap(&root, &wrapped).unwrap();
        root.seal();
        assert!(matches!(unwrap(&root, &wrapped), Err(RootError::Sealed { given: 0, .. })));
        assert_eq!(root.arena.slots_free(), free);
        root.submit_share(&fixture.texts[1]).unwrap();
        root.submit_share(&fixture.texts[2]).unwrap();
        unwrap(&root, &wrapped).unwrap();
    }

    #[test]
    fn taken_shares_leave_locked_memory_and_invalid_counts_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.shares");
        let entropy = SeededEntropy::shared(1);
        for (needed, shares) in [(0, 3), (1, 3), (4, 3), (2, 17), (0, 0), (1, 1)] {
            let result = ShamirRoot::create(&path, needed, shares, entropy.clone(), true);
            assert!(matches!(result, Err(RootError::ShareCounts { .. })), "{needed} of {shares}");
        }
        let (root, mut split_shares) = ShamirRoot::create(&path, 2, 16, entropy, true).unwrap();
        let free = root.arena.slots_free();
        for number in 1..=3 {
            assert_eq!(split_shares.next().unwrap().index(), number);
            assert_eq!(root.arena.slots_free(), free + usize::from(number));
        }
        drop(split_shares);
        assert_eq!(root.arena.slots_free(), free + 16);
    }

    #[test]
    fn a_share_can_be_taken_once_by_its_number() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.shares");
        let (root, mut split_shares) =
            ShamirRoot::create(&path, 2, 3, SeededEntropy::shared(1), true).unwrap();
        let free = root.arena.slots_free();
        assert!(split_shares.contains(2) && !split_shares.contains(0) && !split_shares.contains(4));
        assert_eq!(split_shares.take_share(2).unwrap().index(), 2);
        assert_eq!(root.arena.slots_free(), free + 1);
        assert!(
            !split_shares.contains(2)
                && split_shares.take_share(2).is_none()
                && split_shares.take_share(4).is_none()
        );
        assert_eq!(split_shares.size_hint(), (2, Some(2)));
        assert_eq!(split_shares.map(|share| share.index()).collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn errors_name_missing_unknown_and_invalid_lines() {
        let fixture = fixture(2, 3, 1);
        let text = std::fs::read_to_string(fixture.path()).unwrap();
        for name in ["version", "root", "needed", "shares", "check"] {
            let without: String = text
                .lines()
                .filter(|l| !l.starts_with(name))
                .map(|line| format!("{line}\n"))
                .collect();
            assert_eq!(ShareFile::parse(&without), Err(format!("`{name}` is missing")));
        }
        for (from, to, expected) in [
            ("version = 1", "version = 2", "version 1 only"),
            ("needed = 2", "needed = 4", "not allowed"),
            ("needed = 2", "needed = 300", "not a number"),
            ("shares = 3", "shares = 3\ncolour = 1", "`colour` is unknown"),
        ] {
            let error = ShareFile::parse(&text.replace(from, to)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        std::fs::write(fixture.path(), text.replace("needed = 2", "needed = 3")).unwrap();
        assert!(matches!(block_on(fixture.first.health()), Err(RootError::Changed { .. })));
    }

    #[test]
    fn fuzz_shares_and_their_root_files() {
        let sharing = crate::root::shares::Sharing(small_arena());
        let mut shares = sharing.split([1; 16], &[2; 32], (2, 3), &SeededEntropy::new(1)).unwrap();
        let share = shares.take_share(2).unwrap().expose().expose().to_vec();
        let file = ShareFile { digest: [1; 16], needed: 2, shares: 3, check: [2; CHECK_BYTES] };
        let samples = [share, file.to_text().into_bytes()];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(1000), &samples, |bytes| {
            let share = sharing.parse(bytes).map(|share| {
                assert_eq!((share.id(), share.counts(), share.number()), ([1; 16], (2, 3), 2));
            });
            let file = ShareFile::parse(&String::from_utf8_lossy(bytes))
                .map(|file| assert_eq!(ShareFile::parse(&file.to_text()), Ok(file)));
            share.is_ok() || file.is_ok()
        });
    }
}
