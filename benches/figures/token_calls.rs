//! Encrypts with a key in SoftHSM without a node: with plain PKCS#11 calls, or through the driver of
//! key stores. This needs a process of its own, since SoftHSM takes its configuration from the
//! environment.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::Attribute;
use cryptoki::session::UserType;
use cryptoki::types::AuthPin;
use keyward_env::{Entropy, Env, OsEntropy, RealEnv};
use keyward_key_store::TokenTarget;
use keyward_model::KeyId;
use keyward_pkcs11::{STORE_TOKEN_THREADS, finalize_pkcs11_modules, open_store_token};

use crate::loads::IN_FLIGHT;

pub const LABEL: &str = "store";
pub const PIN: &str = "pin-27182818";
const FLAG: &str = "--token-calls";
/// What a node sends to the token to encrypt 32 bytes.
const PLAINTEXT: [u8; 64] = [7; 64];
const AAD: [u8; 66] = [8; 66];

/// Returns the calls per second of `way`, which is `direct` or `driver`.
pub fn measure(way: &str, module: &Path, configuration: &Path, key: &str, window: Duration) -> f64 {
    let output = Command::new(std::env::current_exe().expect("this program"))
        .args([FLAG, way, &module.to_string_lossy(), key, &window.as_millis().to_string()])
        .env("SOFTHSM2_CONF", configuration)
        .output()
        .expect("this program runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().parse().expect("a rate")
}

/// Prints the rate and returns true if [`measure`] has started this process.
pub async fn call_if_requested() -> bool {
    keyward_pkcs11::serve_if_child();
    let arguments: Vec<String> = std::env::args().skip_while(|word| word != FLAG).collect();
    let [_, way, module, key, window] = &arguments[..] else { return false };
    let key = key.parse().expect("a key id");
    let window = Duration::from_millis(window.parse().expect("milliseconds"));
    let calls = match way.as_str() {
        "direct" => call_directly(module, key, window),
        _ => call_driver(module, key, window).await,
    };
    println!("{}", calls as f64 / window.as_secs_f64());
    true
}

/// Only encrypts. Unlike the driver, this never checks that the handle still names the key.
fn call_directly(module: &str, key: KeyId, window: Duration) -> u64 {
    let context = Pkcs11::new(module).expect("a module");
    context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).expect("initialized");
    let slot = context.get_slots_with_initialized_token().expect("slots")[0];
    let first = context.open_rw_session(slot).expect("a session");
    first.login(UserType::User, Some(&AuthPin::from(PIN))).expect("a login");
    let handle = first.find_objects(&[Attribute::Id(key.bytes().to_vec())]).expect("a search")[0];
    let end = RealEnv.boot_now() + window;
    let call = || {
        let session = context.open_rw_session(slot).expect("a session");
        let mut calls = 0;
        while RealEnv.boot_now() < end {
            let mut iv = [0; 12];
            OsEntropy.fill(&mut iv);
            let parameters = GcmParams::new(&mut iv, &AAD, 128.into()).expect("parameters");
            session.encrypt(&Mechanism::AesGcm(parameters), handle, &PLAINTEXT).expect("encrypted");
            calls += 1;
        }
        calls
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..STORE_TOKEN_THREADS).map(|_| scope.spawn(call)).collect();
        threads.into_iter().map(|thread| thread.join().expect("the thread ends")).sum()
    })
}

async fn call_driver(module: &str, key: KeyId, window: Duration) -> u64 {
    let target = TokenTarget { module: module.to_owned(), label: LABEL.to_owned(), serial: None };
    let token = open_store_token(target, Arc::new(OsEntropy)).await.expect("a token");
    token.login(PIN.as_bytes().to_vec().into()).await.expect("a login");
    let end = RealEnv.boot_now() + window;
    let start_caller = |_| {
        let token = Arc::clone(&token);
        RealEnv.start(async move {
            let mut calls = 0;
            while RealEnv.boot_now() < end {
                token.encrypt(key, PLAINTEXT.to_vec(), AAD.to_vec()).await.expect("encrypted");
                calls += 1;
            }
            calls
        })
    };
    let mut calls = 0;
    for caller in (0..IN_FLIGHT).map(start_caller).collect::<Vec<_>>() {
        calls += caller.await.expect("the task completes");
    }
    finalize_pkcs11_modules();
    calls
}
