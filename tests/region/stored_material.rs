//! A node finds damaged key material that no call has used.

use keyward_raft::RocksStore;
use keyward_state::{Batch, State, Store, Table};

use crate::patient::{create_key, decrypt, encrypt};
use crate::support::{PATIENCE, Region, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_names_a_damaged_copy_and_a_new_node_gets_a_good_one() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[3]), &key).await.expect("a ciphertext").ciphertext_blob;
    region.stop(3);
    let store =
        RocksStore::open(&region.node_dir(3).join("data/state"), &Table::STATE).expect("a store");
    let state = State::load(&store).expect("a state");
    let material = state.key(&key.parse().expect("an id")).expect("the key").current_material().id;
    let mut token = store.get(Table::Tokens, material.bytes()).expect("read").expect("a token");
    *token.last_mut().expect("a tag") ^= 1;
    let mut batch = Batch::default();
    batch.put(Table::Tokens, material.bytes(), token);
    store.write(batch, true).expect("written");
    drop(store);
    region.start_node(3);

    wait_until("the check names the node and the key", PATIENCE, async || {
        let check = region.run(&["cluster", "status", "--check"]);
        let said = String::from_utf8_lossy(&[check.stdout, check.stderr].concat()).into_owned();
        !check.status.success()
            && said.contains(&format!("node 3: its copy of key {key} is damaged"))
    })
    .await;
    region.make_leader(1).await;
    region.run_ok(&["cluster", "remove", "3"]);
    let new = region.join();
    wait_until("the new node has checked its material", PATIENCE, async || {
        String::from_utf8_lossy(&region.run(&["diagnose"]).stdout)
            .contains("node 4 opened all that it had")
    })
    .await;
    decrypt(&region.client(&[new]), &blob).await.expect("the plaintext");
}
