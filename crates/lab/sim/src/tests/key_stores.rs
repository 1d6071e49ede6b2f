//! The scenes with custom key stores. `seeded.rs` plays them with more seeds.

use crate::{Options, Scene, run};

/// The imitated stores encrypt and sign, so they could bring in randomness from outside.
#[test]
fn a_scene_with_key_stores_repeats() {
    let options = Options { scene: Some(Scene::OrphanedKeys), ..Options::default() };
    let outcome = run(0, &options);
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    assert_eq!(outcome, run(0, &options));
}
