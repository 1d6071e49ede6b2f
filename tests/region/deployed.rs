//! A Region on three machines that are set up with the files in `deploy/`.

use std::fs;

use serde_json::Value;

use crate::support::machines::Machines;
use crate::support::{PATIENCE, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_set_up_with_the_shipped_files_survives_a_network_failure() {
    let Some(mut machines) = Machines::new() else { return };
    for node in 1..=3 {
        machines.configure(node);
    }
    machines.initialize_region();
    // A second `cluster init` on the same machine fails, and changes nothing.
    let first = machines.config(1).display().to_string();
    let again = machines.run(1, &["cluster", "init", "--keys-may-be-lost", "--config", &first]);
    assert!(String::from_utf8_lossy(&again.stderr).contains("this machine has a node"));
    let created =
        machines.run_ok(1, &["--output", "json", "key", "create", "--alias", "alias/app"]);
    let created: Value = serde_json::from_str(&created).expect("JSON");
    let key = created["KeyId"].as_str().expect("a key").to_owned();
    let pki = machines.etc(1);
    let plain = pki.join("plain");
    fs::write(&plain, b"to be kept").expect("written");
    let blob = machines.run_ok(2, &["key", "encrypt", "alias/app", &plain.display().to_string()]);
    let sealed = pki.join("sealed");
    fs::write(&sealed, blob).expect("written");
    let decrypts = |node: usize| {
        let endpoint = machines.advertised_address(node);
        let arguments = [
            "--endpoint",
            &endpoint,
            "--timeout",
            "5",
            "key",
            "decrypt",
            &sealed.display().to_string(),
        ];
        machines.run(node, &arguments).stdout == b"to be kept"
    };
    assert!((1..=3).all(decrypts), "not every machine decrypts the ciphertext");
    // The link of machine 3 is down. Its node rejects calls once its lease has expired, and the
    // other nodes continue. When the link is up again, the node recovers.
    machines.set_link(3, "down");
    wait_until("the isolated node rejects calls", PATIENCE, async || !decrypts(3)).await;
    machines.run_ok(1, &["key", "disable", &key]);
    assert!(!decrypts(1) && !decrypts(2), "disabled");
    machines.set_link(3, "up");
    wait_until("the node serves again", PATIENCE, async || {
        let endpoint = machines.advertised_address(3);
        let output = machines
            .run(3, &["--endpoint", &endpoint, "key", "decrypt", &sealed.display().to_string()]);
        String::from_utf8_lossy(&output.stderr).contains("DisabledException")
    })
    .await;
}
