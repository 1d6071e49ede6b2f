//! Asymmetric keys, HMAC keys and imported key material on disks, in backups and on the command
//! line. `tests/clients/parity` tests their operations.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use crate::bounds::{limit, scenarios};
use crate::deletion::find_token;
use crate::patient::{decrypt, encrypt};
use crate::snapshot::{prepare_node, text};
use crate::support::{Region, code, find_file_containing, sealed_token, wait_until};

/// Runs a command, whose words are separated by spaces. Generating an RSA key on a busy machine
/// needs the long timeout.
fn run(region: &Region, line: &str) -> String {
    region.run_ok(&line.split(' ').chain(["--timeout", "60"]).collect::<Vec<_>>())
}

/// Runs a command, and returns a field of its output.
fn field(region: &Region, line: &str, name: &str) -> String {
    let output: Value =
        serde_json::from_str(&run(region, &format!("{line} --output json"))).expect("JSON");
    output[name].as_str().unwrap_or_else(|| panic!("{name} is missing in {output}")).to_owned()
}

/// Writes a file, and returns its path.
fn file(region: &Region, name: &str, content: &str) -> String {
    let path = region.dir.path().join(name);
    fs::write(&path, content).expect("written");
    text(&path).to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_uses_keys_of_every_usage() {
    let region = &Region::start(1);
    region.wait_serving(1).await;
    let create = |spec: &str| field(region, &format!("key create --spec {spec}"), "KeyId");
    let (message, other) = (file(region, "message", "hello"), file(region, "other", "hallo"));
    for (spec, make, check, option) in
        [("ML_DSA_87", "sign", "verify", "--signature"), ("HMAC_256", "mac", "verify-mac", "--mac")]
    {
        let key = create(spec);
        let proof = file(region, "proof", &run(region, &format!("key {make} {key} {message}")));
        let status = |input| region.run(&["key", check, &key, input, option, &proof]).status.code();
        assert_eq!((status(&message), status(&other)), (Some(0), Some(3)), "{spec}");
        assert!(run(region, &format!("key {make} {key} {message} --dry-run")).contains("dry run"));
    }
    assert_eq!(region.run(&["key", "create", "--spec", "RSA_2048"]).status.code(), Some(2));

    let (rsa, oaep) =
        (create("RSA_2048 --usage ENCRYPT_DECRYPT"), "--algorithm RSAES_OAEP_SHA_256");
    let blob = file(region, "blob", &run(region, &format!("key encrypt {rsa} {message} {oaep}")));
    assert_eq!(run(region, &format!("key decrypt {blob} --key-id {rsa} {oaep}")), "hello");

    let [ours, theirs] = [(); 2].map(|()| create("ECC_NIST_P384 --usage KEY_AGREEMENT"));
    let derive = |own: &str, peer: &str| {
        let pem = file(region, "pem", &run(region, &format!("key public-key {peer}")));
        run(region, &format!("key derive-shared-secret {own} {pem}"))
    };
    assert_eq!(derive(&ours, &theirs), derive(&theirs, &ours));

    let kem = create("ML_KEM_768");
    let sent: Value =
        serde_json::from_str(&run(region, &format!("key encapsulate {kem} --output json")))
            .unwrap();
    let blob = file(region, "blob", sent["SharedSecretCiphertextBlob"].as_str().unwrap());
    assert_eq!(run(region, &format!("key decapsulate {kem} {blob}")).trim(), sent["SharedSecret"]);
}

async fn deleted_imported_material_leaves_every_disk_and_stays_out_of_a_restore() {
    const MATERIAL: &str = "32 bytes that must not be stored";
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let input = file(&region, "material", MATERIAL);
    let key = field(&region, "key create --external", "KeyId");
    let material = field(&region, &format!("key import {key} {input}"), "KeyMaterialId");
    let blob = encrypt(&region.client(&[]), &key).await.expect("a ciphertext").ciphertext_blob;
    let signing_key = field(&region, "key create --spec ECC_SECG_P256K1", "KeyId");
    let signature =
        file(&region, "signature", &run(&region, &format!("key sign {signing_key} {input}")));
    run(&region, "key create --external");
    let backup = region.dir.path().join("backup");
    region.run_ok(&["snapshot", "save", text(&backup)]);

    // Node 3 is down during the deletion. The others have the material unsealed.
    region.stop(3);
    let token = sealed_token(&region, 3, &material);
    for node in 1..=2 {
        assert_eq!(code(decrypt(&region.client(&[node]), &blob).await), "ok");
        assert!(find_token(&region, node, &token).is_some());
        assert_eq!(find_file_containing(&region.node_dir(node), MATERIAL.as_bytes()), None);
    }
    run(&region, &format!("key delete-material {key}"));
    for node in 1..=2 {
        assert_eq!(code(decrypt(&region.client(&[node]), &blob).await), "KMSInvalidStateException");
    }
    region.start_node(3);
    wait_until("no file has the material", limit(Duration::from_secs(60)), async || {
        (1..=3).all(|node| find_token(&region, node, &token).is_none())
    })
    .await;

    (1..=3).for_each(|node| region.kill(node));
    let (node, config) = prepare_node(&mut region);
    let (roots, lost) = (region.config(1), region.node_dir(1));
    let [backup, config, roots, lost] = [&backup, &config, &roots, &lost].map(|path| text(path));
    let restore = format!(
        "snapshot restore {backup} --config {config} --roots-of {roots} --tombstones {lost}"
    );
    assert!(run(&region, &restore).contains(&key));
    region.start_node(node);
    region.wait_serving(1).await;
    run(&region, &format!("key verify {signing_key} {input} --signature {signature}"));
    let client = region.client(&[node]);
    assert_eq!(code(decrypt(&client, &blob).await), "KMSInvalidStateException");
    run(&region, &format!("key import {key} {input}"));
    assert_eq!(code(decrypt(&client, &blob).await), "ok");
}

scenarios! {
    both: [
        deleted_imported_material_leaves_every_disk_and_stays_out_of_a_restore,
    ],
}
