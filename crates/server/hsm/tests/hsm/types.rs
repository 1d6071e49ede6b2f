//! Compile-time tests that secret types do not implement traits that could leak them.

use keyward_hsm::testing::FaultyRoot;
use keyward_hsm::{
    AccessKeySecret, AuthorityKey, BackingKey, FileRoot, Hsm, MemoryRoot, PassphraseRoot,
    ResealSecret, Secret, SecretVec, ShamirRoot, ShareText, Shares, StoreCredential,
};

secret_types!(
    Secret,
    AccessKeySecret,
    AuthorityKey,
    StoreCredential,
    SecretVec,
    BackingKey,
    ResealSecret,
    FileRoot,
    PassphraseRoot,
    MemoryRoot,
    ShamirRoot,
    ShareText,
    FaultyRoot,
    Shares,
    Hsm
);

fn send<T: Send>(_: &T) {}
fn send_and_sync<T: Send + Sync>(_: &T) {}

#[test]
fn an_hsm_and_its_futures_cross_threads() {
    let (hsm, domain) = crate::common::hsm_with_domain(1);
    send_and_sync(&hsm);
    let (secret, _) = hsm.reseal_request();
    send(&hsm.generate_domain_key());
    send(&hsm.import_domain_key(domain, &secret, b""));
    send(&hsm.root().health());
}
