//! A node whose root is in an HSM token that is slow, returns wrong results, or is removed. The
//! node continues to serve unsealed keys, then rejects calls with a typed error. Readiness reports
//! the reason, and the node recovers by itself.

use std::fs;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::audit::ready;
use crate::bounds::{bound, limit, scenarios, stop_load};
use crate::patient::{create_key, decrypt, encrypt};
use crate::roots::create_token;
use crate::support::{Load, Region, code, measure_root_grace, roots_of, wait_until};

/// Maximum duration of a call with an unsealed key, while the root takes 500 ms for each response.
const CALL_TIME_MAX: Duration = Duration::from_millis(250);

async fn a_slow_faulty_or_removed_token_does_not_delay_calls_with_unsealed_keys() {
    let mut region = Region::start(3);
    let Some(pin) = create_token(&mut region) else { return };
    let source = include_str!("shims/faulty_token.c");
    let Some(module) = region.compile("faulty_token", source) else { return };
    let fault = region.dir.path().join("token-fault");
    let set_fault = |text: &str| fs::write(&fault, text).expect("written");
    set_fault("none");
    region.environment.push(("KEYWARD_TEST_TOKEN_FAULT".to_owned(), fault.display().to_string()));
    let text = fs::read_to_string(region.config(2)).expect("read");
    let changed = text
        .replace("root_grace_seconds = 3600", "root_grace_seconds = 3")
        .replace("root_probe_interval_ms = 5000", "root_probe_interval_ms = 200");
    assert_ne!(text, changed);
    fs::write(region.config(2), changed).expect("written");
    region.stop(2);
    region.start_node(2);
    region.wait_serving(3).await;
    let (module, pin) = (module.display().to_string(), pin.display().to_string());
    let file = roots_of(&region, 2).await.remove(0);
    region.run_ok(&[
        "--timeout",
        "60",
        "root",
        "rotate",
        "2",
        &file,
        "pkcs11",
        "--module",
        &module,
        "--token-label",
        "keyward",
        "--key-label",
        "root-2",
        "--pin-file",
        &pin,
    ]);
    let key = create_key(&region.client(&[])).await.expect("a key");
    let client = region.client(&[2]);
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;

    for fault in ["wrong", "removed"] {
        set_fault(fault);
        let began = RealEnv.boot_now();
        let served = measure_root_grace(&client, &key, began).await;
        bound!(
            served > Duration::from_secs(2),
            "{fault}: unsealed keys were served for only {served:?}"
        );
        let (is_ready, response) = ready(&region, 2);
        assert!(!is_ready && response.contains("no root responds"), "{fault}: {response}");
        let error = encrypt(&client, &key).await.expect_err("an error");
        assert!(error.retryable && error.message.contains("root"), "{fault}: {error}");
        assert_eq!(code(decrypt(&region.client(&[1]), &blob).await), "ok", "the others serve");
        set_fault("none");
        wait_until("the node serves again", limit(Duration::from_secs(15)), async || {
            decrypt(&client, &blob).await.is_ok_and(|opened| opened.plaintext == b"plaintext")
                && ready(&region, 2).0
        })
        .await;
    }

    // The token is slow. Three probes respond late, but correctly, and no call waits for them.
    // This comes last, because a slow probe would shorten the grace period of the next fault.
    let load = Load::start(vec![region.client(&[2])], &key, Duration::from_millis(1));
    set_fault("slow");
    RealEnv.sleep(Duration::from_secs(4)).await;
    let calls = stop_load(load).await;
    bound!(calls.slowest < CALL_TIME_MAX, "a call took {:?}", calls.slowest);
    assert!(ready(&region, 2).0, "a node with a slow root is ready: {}", ready(&region, 2).1);
    // A new domain key waits for the token, and is created.
    region.run_ok(&["--timeout", "60", "cluster", "rotate-domain-key"]);
}

scenarios! {
    both: [
        a_slow_faulty_or_removed_token_does_not_delay_calls_with_unsealed_keys,
    ],
}
