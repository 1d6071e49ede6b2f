//! Files and logs contain no plaintext and no unwrapped key.

use std::fs;

use keyward_client::Retry;
use keyward_proto::v1;

use crate::patient::create_key;
use crate::support::{Region, find_file_containing};

/// No file of any node contains a certain plaintext, a generated data key, or a root key, except
/// the root's own file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_plaintext_and_no_key_is_in_any_file_or_log() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key_id = create_key(&client).await.expect("a key");
    let canary = b"canary-plaintext-7f3a9c".to_vec();
    let mut data_keys = Vec::new();
    for node in 1..=3 {
        let client = region.client(&[node]);
        let request = v1::EncryptRequest {
            key_id: key_id.clone(),
            plaintext: canary.clone(),
            ..v1::EncryptRequest::default()
        };
        client
            .key(Retry::Safe, request, |mut c, r| async move { c.encrypt(r).await })
            .await
            .expect("a ciphertext");
        let request = v1::GenerateDataKeyRequest {
            key_id: key_id.clone(),
            key_spec: Some("AES_256".to_owned()),
            ..v1::GenerateDataKeyRequest::default()
        };
        let response = client
            .key(Retry::Safe, request, |mut c, r| async move { c.generate_data_key(r).await })
            .await
            .expect("a data key");
        data_keys.push(response.plaintext);
    }
    for node in 1..=3 {
        region.stop(node);
    }
    let dir = region.dir.path();
    // The search finds the key id, which is in the rows of the log as bytes.
    let id: Vec<u8> = hex::decode(key_id.replace('-', "")).expect("hexadecimal");
    assert!(find_file_containing(dir, &id).is_some(), "the search does not find a key id");
    assert_eq!(find_file_containing(dir, &canary), None);
    for key in data_keys {
        assert_eq!(key.len(), 32);
        assert_eq!(find_file_containing(dir, &key), None);
    }
    for node in 1..=3 {
        let path = region.node_dir(node).join("root.key");
        let root = fs::read(&path).expect("the root");
        fs::remove_file(&path).expect("removed");
        assert_eq!(
            find_file_containing(dir, &root),
            None,
            "the root of node {node} is in another file"
        );
    }
    let private_key = find_file_containing(dir, b"BEGIN PRIVATE KEY");
    let private_key = private_key.expect("leaf keys are PEM files");
    assert!(private_key.extension().is_some_and(|e| e == "key"), "{}", private_key.display());
    assert!(!region.pki("ca.key").exists(), "the authority's key is in a file");
}
