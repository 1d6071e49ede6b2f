//! Tests of PKCS#11 roots with SoftHSM 2. Each test has a process and a token directory of its own,
//! since SoftHSM reads the location of its tokens from an environment variable once. The tests are
//! skipped if SoftHSM is not installed: `deploy/setup.sh` installs it.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

#[macro_use]
#[path = "../../../../tests/support/secret_types.rs"]
mod secret_types;
#[path = "../../../../tests/support/skip.rs"]
mod skip;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::process::{Child, Command, Output};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use keyward_crypto::PublicKey;
use keyward_env::{Entropy, Env, OsEntropy, RealEnv};
use keyward_hsm::{
    ARENA_BYTES_MIN, Arena, ArenaConfig, CryptoProvider, Hsm, HsmConfig, HsmError, RingProvider,
    RootClock, RootError, RootKind, RootProvider, SealedDomainKey, SecretVec,
};
use keyward_model::{Algorithm, KeySpec};
use keyward_pkcs11::{
    PinSource, Pkcs11Config, Pkcs11Error, Pkcs11Mechanism, Pkcs11Root, TokenName, TokenNotes,
    finalize_pkcs11_modules,
};
use parking_lot::Mutex;

const CHILD: &str = "KEYWARD_TEST_SOFTHSM_DIR";
const STEP: &str = "KEYWARD_TEST_STEP";
const PIN: &str = "271828";
const KEY: &str = "keyward-root";

secret_types!(Pkcs11Root, Pkcs11Config, PinSource);

/// Stands in for `main`: the arguments of a module's process select this function.
#[test]
fn pkcs11_module() {
    keyward_pkcs11::serve_if_child();
}

/// Real time, plus an offset that the test sets.
#[derive(Clone, Default)]
struct TestClock(Arc<Mutex<Duration>>);

impl RootClock for TestClock {
    fn boot_now(&self) -> Duration {
        RealEnv.boot_now() + *self.0.lock()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let (done, end) = (Arc::new(Mutex::new((false, Waker::noop().clone()))), duration);
        let awaited = Arc::clone(&done);
        std::thread::Builder::new()
            .spawn(move || {
                // Nothing is ever sent. This waits without `sleep`, which the lint configuration
                // forbids.
                let (_keep, never) = channel::<()>();
                let _ = never.recv_timeout(end);
                let mut done = done.lock();
                done.0 = true;
                done.1.wake_by_ref();
            })
            .unwrap();
        Box::pin(std::future::poll_fn(move |context| {
            let mut done = awaited.lock();
            done.1 = context.waker().clone();
            if done.0 { Poll::Ready(()) } else { Poll::Pending }
        }))
    }
}

struct UnparkOnWake(Thread);

impl Wake for UnparkOnWake {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let waker = Arc::new(UnparkOnWake(std::thread::current())).into();
    let (mut future, mut context) = (pin!(future), Context::from_waker(&waker));
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(value) => return value,
            Poll::Pending => std::thread::park(),
        }
    }
}

fn module() -> Option<PathBuf> {
    ["/usr/lib/softhsm/libsofthsm2.so", "/usr/lib64/softhsm/libsofthsm2.so"]
        .into_iter()
        .map(PathBuf::from)
        .find(|path| path.exists())
}

/// The environment of a test in its child process.
struct TestToken {
    dir: PathBuf,
    clock: TestClock,
}

/// Runs `body` with a new token in a process of its own, or in `steps` processes, one after the
/// other.
fn with_token(test: &str, steps: u32, body: impl FnOnce(&TestToken, u32)) {
    if let Some(dir) = std::env::var_os(CHILD) {
        let step = std::env::var(STEP).unwrap().parse().unwrap();
        body(&TestToken { dir: dir.into(), clock: TestClock::default() }, step);
        finalize_pkcs11_modules();
        return;
    }
    if module().is_none() {
        skip::skip("SoftHSM 2 is not installed (Debian: softhsm2)");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("tokens")).unwrap();
    let conf = dir.path().join("softhsm2.conf");
    let tokens = dir.path().join("tokens");
    fs::write(&conf, format!("directories.tokendir = {}\nlog.level = ERROR\n", tokens.display()))
        .unwrap();
    let initialized = Command::new("softhsm2-util")
        .args([
            "--init-token",
            "--free",
            "--label",
            "keyward",
            "--so-pin",
            "31415926",
            "--pin",
            PIN,
        ])
        .env("SOFTHSM2_CONF", &conf)
        .output()
        .unwrap();
    assert!(initialized.status.success(), "{}", text(&initialized));
    for step in 1..=steps {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env("SOFTHSM2_CONF", &conf)
            .env(CHILD, dir.path())
            .env(STEP, step.to_string())
            .output()
            .unwrap();
        assert!(child.status.success(), "step {step}, {}:\n{}", child.status, text(&child));
        assert!(text(&child).contains("1 passed"), "{}", text(&child));
    }
}

fn text(output: &Output) -> String {
    [&output.stdout[..], &output.stderr[..]].map(String::from_utf8_lossy).concat()
}

fn bytes(text: &str) -> PinSource {
    PinSource::Bytes(SecretVec::new(text.as_bytes().to_vec()))
}

impl TestToken {
    fn config(&self, pin: PinSource) -> Pkcs11Config {
        Pkcs11Config {
            module: module().unwrap(),
            token: TokenName::Label("keyward".to_owned()),
            key_label: KEY.to_owned(),
            pin,
            pin_retry: false,
            timeout: Duration::from_secs(20),
            mechanism: None,
            root: None,
            notes: TokenNotes::default(),
        }
    }

    fn create(&self, config: Pkcs11Config) -> Result<Arc<Pkcs11Root>, RootError> {
        let clock = Arc::new(self.clock.clone());
        Pkcs11Root::create(config, clock, Arc::new(OsEntropy), true).map(Arc::new)
    }

    fn open(&self, config: Pkcs11Config) -> Result<Arc<Pkcs11Root>, RootError> {
        let clock = Arc::new(self.clock.clone());
        Pkcs11Root::open(config, clock, Arc::new(OsEntropy), true).map(Arc::new)
    }

    fn pkcs11_tool(&self, arguments: &[&str]) -> String {
        let module = module().unwrap();
        let tool = Command::new("pkcs11-tool")
            .args(["--module", module.to_str().unwrap(), "--token-label", "keyward"])
            .args(["--login", "--pin", PIN])
            .args(arguments)
            .output()
            .unwrap();
        assert!(tool.status.success(), "{}", text(&tool));
        text(&tool)
    }

    fn tokens(&self) -> PathBuf {
        self.dir.join("tokens")
    }

    /// Returns the directory of the token.
    fn token(&self) -> PathBuf {
        fs::read_dir(self.tokens()).unwrap().next().unwrap().unwrap().path()
    }

    /// Advances the clock beyond any backoff.
    fn skip_backoff(&self) {
        *self.clock.0.lock() += Duration::from_secs(11);
    }
}

fn hsm(root: Arc<dyn RootProvider>) -> Arc<Hsm> {
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let entropy: Arc<dyn Entropy> = Arc::new(OsEntropy);
    Hsm::new(root, entropy, &HsmConfig { cache_max_entries: 16, arena }).unwrap()
}

fn reopens(hsm: &Hsm, sealed: &SealedDomainKey) -> Result<(), HsmError> {
    hsm.forget_domain_key(sealed.id);
    block_on(hsm.open_domain_key(sealed))
}

fn pkcs11_error<T>(outcome: Result<T, RootError>) -> Pkcs11Error {
    match outcome {
        Err(error) => {
            Pkcs11Error::within(&error).unwrap_or_else(|| panic!("another error: {error}")).clone()
        }
        Ok(_) => panic!("no error"),
    }
}

#[test]
fn the_root_key_is_generated_in_the_token_and_never_leaves_it() {
    with_token("the_root_key_is_generated_in_the_token_and_never_leaves_it", 2, |fixture, step| {
        let kept = fixture.dir.join("sealed");
        if step == 1 {
            let missing = fixture.open(fixture.config(bytes(PIN)));
            assert!(
                matches!(pkcs11_error(missing), Pkcs11Error::KeyMissing(label) if label == KEY)
            );
            let root = fixture.create(fixture.config(bytes(PIN))).unwrap();
            assert_eq!(root.kind(), RootKind::Pkcs11);
            block_on(root.health()).unwrap();
            let exists = fixture.create(fixture.config(bytes(PIN)));
            assert!(matches!(pkcs11_error(exists), Pkcs11Error::KeyExists(label) if label == KEY));

            let listed = fixture.pkcs11_tool(&["--list-objects", "--type", "secrkey"]);
            let id = root.identity().as_str().strip_prefix("pkcs11:").unwrap();
            for expected in [
                "AES length 32",
                "label:      keyward-root",
                &format!("ID:         {id}"),
                "Usage:      encrypt, decrypt\n",
                "Access:     sensitive, always sensitive, never extractable, local",
            ] {
                assert!(listed.contains(expected), "{expected:?} is missing in\n{listed}");
            }
            assert_eq!(listed.matches("Secret Key Object").count(), 1);

            let hsm = hsm(root);
            let sealed = block_on(hsm.generate_domain_key()).unwrap();
            assert_eq!(sealed.copies[0].sealed[..2], [1, 1]);
            reopens(&hsm, &sealed).unwrap();
            fs::write(kept, postcard::to_vec(&sealed).unwrap()).unwrap();
        } else {
            let root = fixture.open(fixture.config(bytes(PIN))).unwrap();
            let sealed: SealedDomainKey = postcard::from_bytes(&fs::read(kept).unwrap()).unwrap();
            assert_eq!(sealed.copies[0].root, *root.identity());
            reopens(&hsm(root), &sealed).unwrap();
        }
    });
}

/// Tests with each mechanism that a copy that was altered, or belongs to another id or root, does
/// not open.
#[test]
fn altered_and_foreign_copies_are_rejected_with_every_mechanism() {
    with_token("altered_and_foreign_copies_are_rejected_with_every_mechanism", 1, |fixture, _| {
        for (label, mechanism, code) in [
            ("gcm", None, 1),
            ("wrap", Some(Pkcs11Mechanism::AesKeyWrap), 2),
            ("pad", Some(Pkcs11Mechanism::AesKeyWrapPad), 3),
        ] {
            let config = |label: &str| {
                let key_label = label.to_owned();
                Pkcs11Config { key_label, mechanism, ..fixture.config(bytes(PIN)) }
            };
            let root = fixture.create(config(label)).unwrap();
            let other = fixture.create(config(&format!("{label}-other"))).unwrap();
            assert_ne!(root.identity(), other.identity());
            let hsm = hsm(root.clone());
            let sealed = block_on(hsm.generate_domain_key()).unwrap();
            assert_eq!(sealed.copies[0].sealed[..2], [1, code]);
            reopens(&hsm, &sealed).unwrap();

            let assert_rejected = |sealed: &SealedDomainKey| {
                let outcome = reopens(&hsm, sealed);
                assert!(
                    matches!(outcome, Err(HsmError::Root(RootError::UnwrapFailed(_)))),
                    "{label}: {outcome:?}"
                );
            };
            for at in 0..sealed.copies[0].sealed.len() {
                let mut altered = sealed.clone();
                altered.copies[0].sealed[at] ^= 1;
                assert_rejected(&altered);
            }
            for len in [0, 1, 2, 3, 14, 15, 40] {
                let mut cut = sealed.clone();
                cut.copies[0].sealed.truncate(len);
                assert_rejected(&cut);
            }
            let mut renamed = sealed.clone();
            renamed.id = keyward_model::DomainKeyId::new([9; 16]);
            assert_rejected(&renamed);
            let mut foreign = block_on(self::hsm(other).generate_domain_key()).unwrap();
            foreign.copies[0].root = root.identity().clone();
            assert_rejected(&foreign);
            reopens(&hsm, &sealed).unwrap();

            let listed = fixture.pkcs11_tool(&["--list-objects", "--type", "secrkey"]);
            assert_eq!(
                listed.matches("Secret Key Object").count(),
                2 * usize::from(code),
                "leaked"
            );
            let usage = if code == 1 { "encrypt, decrypt\n" } else { "wrap, unwrap\n" };
            assert!(listed.contains(usage), "{listed}");
        }
    });
}

fn opens(root: &Pkcs11Root, sealed: &[u8], aad: &[u8]) -> bool {
    let config = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    match block_on(root.unwrap(sealed, aad, &Arena::new(&config).unwrap())) {
        Ok(_) => true,
        Err(RootError::UnwrapFailed(_)) => false,
        Err(error) => panic!("another error: {error}"),
    }
}

/// The copy is built here from the documented format, which is that of all releases.
#[test]
fn a_copy_in_the_first_format_opens_and_the_key_is_found_by_its_id() {
    with_token(
        "a_copy_in_the_first_format_opens_and_the_key_is_found_by_its_id",
        1,
        |fixture, _| {
            let (key, iv, id, file) = ([7; 32], [8; 12], "09".repeat(16), fixture.dir.join("key"));
            fs::write(&file, key).unwrap();
            let import =
                ["--write-object", file.to_str().unwrap(), "--type", "secrkey", "--id", &id];
            let attributes =
                ["--key-type", "AES:32", "--label", KEY, "--sensitive", "--usage-decrypt"];
            fixture.pkcs11_tool(&[&import[..], &attributes].concat());
            let mut secret = [10; 32];
            let binding = b"keyward pkcs11 v1\0\x01purpose";
            let tag = RingProvider.aes_256_gcm_seal(&key, &iv, binding, &mut secret).unwrap();
            let sealed = [&[1, 1], &iv[..], &secret, &tag].concat();

            let root = fixture.open(fixture.config(bytes(PIN))).unwrap();
            assert_eq!(root.identity().as_str(), format!("pkcs11:{id}"));
            assert!(opens(&root, &sealed, b"purpose") && !opens(&root, &sealed, b"another"));
            let (key_label, root) = ("renamed".to_owned(), Some(root.identity().clone()));
            let renamed =
                fixture.open(Pkcs11Config { key_label, root, ..fixture.config(bytes(PIN)) });
            assert!(opens(&renamed.unwrap(), &sealed, b"purpose"));
        },
    );
}

#[test]
fn only_the_token_can_make_a_copy_for_an_rsa_root() {
    with_token("only_the_token_can_make_a_copy_for_an_rsa_root", 1, |fixture, _| {
        let generate = |label: &str, id: &str, usage: &str| {
            let kind = ["--keypairgen", "--key-type", "rsa:2048", "--sensitive", usage];
            fixture.pkcs11_tool(&[&kind[..], &["--label", label, "--id", id]].concat());
        };
        let signing = format!("{KEY}sign");
        generate(KEY, "01", "--usage-decrypt");
        generate(&signing, "02", "--usage-sign");
        generate("foreign", "03", "--usage-sign");
        let root = fixture.open(fixture.config(bytes(PIN))).unwrap();
        let hsm = hsm(root.clone());
        let sealed = block_on(hsm.generate_domain_key()).unwrap();
        assert_eq!(sealed.copies[0].sealed[..2], [1, 7]);
        reopens(&hsm, &sealed).unwrap();

        // Anybody can get this far, with the public key.
        let (input, output) = (fixture.dir.join("in"), fixture.dir.join("out"));
        let result_of = |arguments: &[&str]| {
            fixture.pkcs11_tool(&[arguments, &["-o", output.to_str().unwrap()]].concat());
            fs::read(&output).unwrap()
        };
        let public = result_of(&["--read-object", "--type", "pubkey", "--id", "01"]);
        let binding = b"keyward pkcs11 v1\0\x07purpose";
        let payload = [RingProvider.sha256(&[binding]), [10; 32]].concat();
        let public = PublicKey::parse(KeySpec::Rsa2048, &public).unwrap();
        let encrypted = public.encrypt(Algorithm::RsaOaepSha1, &payload).unwrap();
        fs::write(&input, [&binding[..], &encrypted].concat()).unwrap();
        let signature_by = |id| {
            result_of(&[
                "--sign",
                "-m",
                "SHA256-RSA-PKCS",
                "--id",
                id,
                "-i",
                input.to_str().unwrap(),
            ])
        };
        let copy = |signature: &[u8]| [&[1, 7], &encrypted[..], signature].concat();

        let genuine = copy(&signature_by("02"));
        assert!(opens(&root, &genuine, b"purpose") && !opens(&root, &genuine, b"another"));
        for signature in [&[][..], &signature_by("03"), &sealed.copies[0].sealed[2 + 256..]] {
            assert!(!opens(&root, &copy(signature), b"purpose"));
        }
        for at in 0..genuine.len() {
            let mut altered = genuine.clone();
            altered[at] ^= 1;
            assert!(!opens(&root, &altered, b"purpose"), "byte {at}");
        }
        for code in 0..7 {
            for copy in [genuine.clone(), copy(&[])] {
                assert!(!opens(&root, &[&[1, code], &copy[2..]].concat(), b"purpose"), "{code}");
            }
        }

        // The id finds both keys without their label, and public objects do not matter.
        let reopen = |label: &str| {
            let (key_label, root) = (label.to_owned(), Some(root.identity().clone()));
            fixture.open(Pkcs11Config { key_label, root, ..fixture.config(bytes(PIN)) })
        };
        fixture.pkcs11_tool(&["--delete-object", "--type", "pubkey", "--id", "02"]);
        assert!(opens(&reopen("renamed").unwrap(), &genuine, b"purpose"));
        // With another signing key, it is another root.
        fixture.pkcs11_tool(&["--delete-object", "--type", "privkey", "--id", "02"]);
        generate(&signing, "04", "--usage-sign");
        assert!(matches!(pkcs11_error(reopen(KEY)), Pkcs11Error::KeyChanged { .. }));
        // An AES key cannot take its place either.
        let id = root.identity().as_str().strip_prefix("pkcs11:").unwrap();
        let aes = ["--keygen", "--key-type", "AES:32", "--sensitive", "--usage-decrypt"];
        fixture.pkcs11_tool(&[&aes[..], &["--label", KEY, "--id", id]].concat());
        assert!(matches!(pkcs11_error(reopen(KEY)), Pkcs11Error::KeyUnsuitable { .. }));
    });
}

#[test]
fn a_wrong_pin_is_tried_only_once() {
    with_token("a_wrong_pin_is_tried_only_once", 1, |fixture, _| {
        for round in 0..10 {
            let result = pkcs11_error(fixture.open(fixture.config(bytes("161803"))));
            assert!(matches!(result, Pkcs11Error::PinRejected), "{round}: {result}");
            assert!(!result.to_string().contains("161803"));
        }
        fixture.create(fixture.config(bytes(PIN))).unwrap();
    });
}

/// A new process knows nothing of earlier logins. It only sees the token's own count.
#[test]
fn after_a_restart_a_low_pin_count_requires_the_operators_confirmation() {
    let test = "after_a_restart_a_low_pin_count_requires_the_operators_confirmation";
    with_token(test, 4, |fixture, step| match step {
        1 => {
            let result = pkcs11_error(fixture.open(fixture.config(bytes("161803"))));
            assert!(matches!(result, Pkcs11Error::PinRejected), "{result}");
        }
        2 => {
            for pin in ["161803", PIN] {
                let result = pkcs11_error(fixture.open(fixture.config(bytes(pin))));
                assert!(matches!(result, Pkcs11Error::PinCountLow), "{result}");
            }
        }
        3 => {
            let config = Pkcs11Config { pin_retry: true, ..fixture.config(bytes(PIN)) };
            fixture.create(config).unwrap();
        }
        _ => drop(fixture.open(fixture.config(bytes(PIN))).unwrap()),
    });
}

#[test]
fn a_pin_that_is_corrected_in_its_file_is_tried() {
    with_token("a_pin_that_is_corrected_in_its_file_is_tried", 1, |fixture, _| {
        let path = fixture.dir.join("pin");
        fs::write(&path, "161803\n").unwrap();
        let config = || fixture.config(PinSource::File(path.clone()));
        for _ in 0..3 {
            assert!(matches!(pkcs11_error(fixture.create(config())), Pkcs11Error::PinRejected));
        }
        fs::write(&path, format!("{PIN}\n")).unwrap();
        fixture.create(config()).unwrap();
    });
}

#[test]
fn a_pin_file_from_windows_works_whether_or_not_the_token_has_its_carriage_return() {
    let test = "a_pin_file_from_windows_works_whether_or_not_the_token_has_its_carriage_return";
    with_token(test, 2, |fixture, step| {
        if step == 2 {
            let initialized = Command::new("softhsm2-util")
                .args(["--init-token", "--token", "keyward", "--label", "keyward"])
                .args(["--so-pin", "31415926", "--pin", &format!("{PIN}\r")])
                .output()
                .unwrap();
            assert!(initialized.status.success(), "{}", text(&initialized));
        }
        let path = fixture.dir.join("pin");
        fs::write(&path, format!("{PIN}\r\n")).unwrap();
        fixture.create(fixture.config(PinSource::File(path))).unwrap();
    });
}

#[test]
fn a_token_that_is_disconnected_returns_errors_until_it_is_connected_again() {
    let test = "a_token_that_is_disconnected_returns_errors_until_it_is_connected_again";
    with_token(test, 1, |fixture, _| {
        let root = fixture.create(fixture.config(bytes(PIN))).unwrap();
        let hsm = hsm(root.clone());
        let sealed = block_on(hsm.generate_domain_key()).unwrap();
        let (here, away) = (fixture.token(), fixture.dir.join("away"));
        for _ in 0..2 {
            fs::rename(&here, &away).unwrap();
            for _ in 0..5 {
                assert!(block_on(root.health()).is_err());
                assert!(matches!(reopens(&hsm, &sealed), Err(HsmError::Root(_))));
            }
            // The root backs off, and the error states for how long.
            let resting = pkcs11_error(block_on(root.health()));
            assert!(
                matches!(&resting, Pkcs11Error::BackingOff { wait, .. }
                if *wait <= Duration::from_secs(10)),
                "{resting}"
            );
            fs::rename(&away, &here).unwrap();
            fixture.skip_backoff();
            block_on(root.health()).unwrap();
            reopens(&hsm, &sealed).unwrap();
        }
    });
}

/// When one root restarts the module, other roots in the same module lose their sessions.
#[test]
fn roots_that_share_a_module_do_not_disturb_each_other() {
    with_token("roots_that_share_a_module_do_not_disturb_each_other", 1, |fixture, _| {
        let roots = ["a", "b"].map(|label| {
            let key_label = label.to_owned();
            fixture.create(Pkcs11Config { key_label, ..fixture.config(bytes(PIN)) }).unwrap()
        });
        let nodes = roots.clone().map(|root| hsm(root));
        let keys = nodes.each_ref().map(|hsm| block_on(hsm.generate_domain_key()).unwrap());
        let (here, away) = (fixture.token(), fixture.dir.join("away"));
        for broken in [0, 1, 0] {
            fs::rename(&here, &away).unwrap();
            assert!(block_on(roots[broken].health()).is_err());
            fs::rename(&away, &here).unwrap();
            fixture.skip_backoff();
            std::thread::scope(|scope| {
                for _ in 0..2 {
                    for (hsm, sealed) in nodes.iter().zip(&keys) {
                        scope.spawn(|| {
                            (0..20).for_each(|_| {
                                block_on(hsm.open_domain_key(sealed)).unwrap();
                                hsm.forget_domain_key(sealed.id);
                            })
                        });
                    }
                }
            });
        }
    });
}

#[test]
fn a_deleted_or_replaced_key_is_detected() {
    with_token("a_deleted_or_replaced_key_is_detected", 1, |fixture, _| {
        let root = fixture.create(fixture.config(bytes(PIN))).unwrap();
        block_on(root.health()).unwrap();
        fixture.pkcs11_tool(&["--delete-object", "--type", "secrkey", "--label", KEY]);
        assert!(block_on(root.health()).is_err());
        fixture.skip_backoff();
        let replaced = fixture.create(fixture.config(bytes(PIN))).unwrap();
        assert_ne!(replaced.identity(), root.identity());
        fixture.skip_backoff();
        let other = pkcs11_error(block_on(root.health()));
        assert!(matches!(other, Pkcs11Error::KeyChanged { expected, found, .. }
            if expected == *root.identity() && found == *replaced.identity()));
    });
}

#[test]
fn keys_with_unsuitable_attributes_are_rejected() {
    with_token("keys_with_unsuitable_attributes_are_rejected", 1, |fixture, _| {
        let generate = |label: &str, kind: &str, more: &[&str]| {
            let base = ["--keygen", "--key-type", kind, "--label", label];
            fixture.pkcs11_tool(&[&base, more].concat());
        };
        let id = "000102030405060708090a0b0c0d0e0f";
        generate("short", "AES:16", &["--id", id, "--sensitive"]);
        generate("bare", "AES:32", &["--sensitive"]);
        generate("open", "AES:32", &["--id", id, "--extractable", "--sensitive"]);
        generate("twice", "AES:32", &["--id", id, "--sensitive"]);
        generate("twice", "AES:32", &["--id", id, "--sensitive"]);
        generate("good", "AES:32", &["--id", id, "--sensitive", "--usage-decrypt"]);
        let open = |label: &str| {
            let key_label = label.to_owned();
            fixture.open(Pkcs11Config { key_label, ..fixture.config(bytes(PIN)) })
        };
        for label in ["short", "bare", "open"] {
            let result = pkcs11_error(open(label));
            assert!(matches!(result, Pkcs11Error::KeyUnsuitable { .. }), "{label}: {result}");
        }
        assert!(matches!(pkcs11_error(open("twice")), Pkcs11Error::KeyAmbiguous(_)));
        assert_eq!(open("good").unwrap().identity().as_str(), format!("pkcs11:{id}"));
    });
}

#[test]
fn errors_name_a_missing_token_or_module() {
    with_token("errors_name_a_missing_token_or_module", 1, |fixture, _| {
        let token = TokenName::Serial("0000".to_owned());
        let missing = fixture.open(Pkcs11Config { token, ..fixture.config(bytes(PIN)) });
        assert!(matches!(pkcs11_error(missing), Pkcs11Error::TokenMissing(text)
            if text.contains("0000")));
        for path in ["/nonexistent.so", "/etc/hostname", "/lib/x86_64-linux-gnu/libm.so.6"] {
            let module = PathBuf::from(path);
            let result = fixture.open(Pkcs11Config { module, ..fixture.config(bytes(PIN)) });
            let error = pkcs11_error(result);
            assert!(
                matches!(&error, Pkcs11Error::Module { module, .. }
                if module == Path::new(path)),
                "{error}"
            );
        }
    });
}

/// Another process locks the token's files, so that SoftHSM's calls hang.
#[test]
fn calls_to_a_hanging_token_time_out_and_start_no_more_threads() {
    let test = "calls_to_a_hanging_token_time_out_and_start_no_more_threads";
    with_token(test, 1, |fixture, _| {
        let timeout = Duration::from_secs(2);
        let root = fixture.create(fixture.config(bytes(PIN))).unwrap();
        drop(root);
        let root = fixture.open(Pkcs11Config { timeout, ..fixture.config(bytes(PIN)) }).unwrap();
        block_on(root.health()).unwrap();
        let (mut holder, _lines) = hold_locks(&fixture.token());
        let threads = || {
            let tasks = fs::read_dir("/proc/self/task").unwrap().map(|task| task.unwrap().path());
            let names = tasks.filter_map(|task| fs::read_to_string(task.join("comm")).ok());
            names.filter(|name| name.starts_with("keyward-pkcs11")).count()
        };
        // The threads of the dropped root end by themselves.
        let mut tries = 0;
        while threads() != 2 {
            tries += 1;
            assert!(tries < 1000, "{} threads", threads());
            std::thread::park_timeout(Duration::from_millis(10));
        }
        let mut timed_out = 0;
        let calls: Vec<_> = (0..40).map(|_| Box::pin(root.health())).collect();
        let results = block_on(all(calls));
        for result in results {
            match result {
                Err(RootError::Timeout { limit }) if limit == timeout => timed_out += 1,
                other => assert!(matches!(pkcs11_error(other), Pkcs11Error::Busy { queued: 16 })),
            }
        }
        assert!((16..=18).contains(&timed_out), "{timed_out} calls waited");
        assert_eq!(threads(), 2, "threads were started");
        holder.kill().unwrap();
        holder.wait().unwrap();
        // Calls whose callers no longer wait are skipped, and the next call is served.
        let mut tries = 0;
        while let Err(error) = block_on(root.health()) {
            tries += 1;
            assert!(tries < 1000, "the root does not recover: {error}");
            std::thread::park_timeout(Duration::from_millis(10));
        }
    });
}

async fn all<T>(mut futures: Vec<Pin<Box<impl Future<Output = T>>>>) -> Vec<T> {
    let mut results: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    std::future::poll_fn(|context| {
        for (future, result) in futures.iter_mut().zip(&mut results) {
            if result.is_none()
                && let Poll::Ready(value) = future.as_mut().poll(context)
            {
                *result = Some(value);
            }
        }
        if results.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().flatten().collect()
}

const HOLD: &str = "KEYWARD_TEST_HOLD_LOCKS";

fn hold_locks(dir: &Path) -> (Child, impl Sized + use<>) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "hold_locks_in_a_child_process", "--nocapture"])
        .env(HOLD, dir)
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("LOCKED")), "no locks");
    (child, lines)
}

/// Not a test: this is the other process of the test above.
#[test]
fn hold_locks_in_a_child_process() {
    let Some(dir) = std::env::var_os(HOLD) else { return };
    let files: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| {
            let path = entry.unwrap().path();
            let file = fs::File::options().read(true).write(true).open(path).unwrap();
            let operation = rustix::fs::FlockOperation::LockExclusive;
            rustix::fs::fcntl_lock(&file, operation).unwrap();
            file
        })
        .collect();
    println!("\nLOCKED {}", files.len());
    // Waits until it is killed, for half a minute at most.
    let (_keep, never) = channel::<()>();
    let _ = never.recv_timeout(Duration::from_secs(30));
}
