//! What the commands refuse, and that the manual lists each of them.

use std::collections::BTreeSet;

use keyward_hsm::{
    BatchEntry, BatchImport, CallerSecret, Export, HsmError, Import, Purpose, RegionKey, Sealed,
    SealedToken, StoredObject, Transferred,
};
use keyward_model::{KeyId, Region};
use keyward_sealed::{Admissions, AdmittedLink, SealedObject};

use crate::common::{hsm_with_domain, key_id};

/// A narrow link with us-east-1, which has a replica of key 1.
struct OneLink(SealedToken, Vec<u8>);

impl Admissions for OneLink {
    fn link(&self, region: &Region) -> Option<AdmittedLink<'_>> {
        (region.as_str() == "us-east-1").then_some(AdmittedLink {
            own_key: &self.0,
            public_key: &self.1,
            is_wide: false,
        })
    }

    fn has_replica(&self, _: &Region, key: KeyId) -> bool {
        key == key_id(1)
    }
}

#[test]
fn only_an_admitted_recipient_gets_an_export() {
    let ((here, domain), (there, other_domain)) = (hsm_with_domain(1), hsm_with_domain(2));
    let (sender, private) = here.generate_region_key(domain, RegionKey::Transfer).unwrap();
    let (public, own_key) = there.generate_region_key(other_domain, RegionKey::Transfer).unwrap();
    let state = OneLink(private, public);
    let export = |region: &str, what, token| {
        here.export(
            &state,
            Export::ToRegion { region: &region.parse().unwrap(), what, token, info: b"" },
        )
    };
    let [(replicated, first), (local, second)] = [1, 2].map(key_id).map(|key| {
        let (material, token) = here.generate_backing_key(domain, key).unwrap();
        (Transferred::Material(key, material), token)
    });
    let secret = here.seal_secret(domain, Purpose::Caller(CallerSecret::AccessKey), b"s").unwrap();

    let message = &export("us-east-1", replicated, &first).unwrap();
    there
        .import(
            other_domain,
            &Import { own_key: &own_key, sender: &sender, what: replicated, info: b"", message },
        )
        .unwrap();
    for refused in [
        export("eu-west-1", replicated, &first),
        export("us-east-1", local, &second),
        export("us-east-1", Transferred::AccessKey, &secret),
        here.export(&state, Export::Recovery(&[domain])),
        here.export(
            &state,
            Export::DomainKey { id: domain, node: 2, request: &there.reseal_request().1 },
        ),
    ] {
        assert!(matches!(refused, Err(HsmError::NotAdmitted)));
    }
}

#[test]
fn a_batch_has_only_replicated_keys_and_opens_only_as_their_materials() {
    let ((here, domain), (there, other_domain)) = (hsm_with_domain(1), hsm_with_domain(2));
    let (sender, private) = here.generate_region_key(domain, RegionKey::Transfer).unwrap();
    let (public, own_key) = there.generate_region_key(other_domain, RegionKey::Transfer).unwrap();
    let state = OneLink(private, public);
    let materials = [1, 1, 2].map(key_id).map(|key| {
        let (material, token) = here.generate_backing_key(domain, key).unwrap();
        (BatchEntry { key, material, info: Vec::new() }, token)
    });
    let export = |region: &str, materials| {
        here.export(&state, Export::Batch { region: &region.parse().unwrap(), materials })
    };
    assert!(matches!(export("us-east-1", &materials[..]), Err(HsmError::NotAdmitted)));
    assert!(matches!(export("eu-west-1", &materials[..2]), Err(HsmError::NotAdmitted)));

    let message = &export("us-east-1", &materials[..2]).unwrap();
    let import = |order: [usize; 2]| {
        let entries = &order.map(|at| materials[at].0.clone());
        let import = BatchImport { own_key: &own_key, sender: &sender, entries, message };
        there.import_batch(other_domain, &import)
    };
    for (token, (entry, _)) in import([0, 1]).unwrap().iter().zip(&materials) {
        there.check(Sealed::Material(entry.key, entry.material), token).unwrap();
    }
    assert!(matches!(import([1, 0]), Err(HsmError::WrongMaterial(_))));
}

#[test]
fn no_secret_of_the_region_opens_as_that_of_a_caller() {
    let (hsm, domain) = hsm_with_domain(1);
    let store = Purpose::Store("cks-1234567890abcdef0".parse().unwrap());
    for token in [
        hsm.generate_region_key(domain, RegionKey::Authority).unwrap().1,
        hsm.generate_region_key(domain, RegionKey::Transfer).unwrap().1,
        hsm.generate_backing_key(domain, key_id(1)).unwrap().1,
        hsm.generate_file_key(domain).unwrap().1,
        hsm.seal_secret(domain, store, b"a PIN").unwrap(),
    ] {
        for kind in [CallerSecret::AccessKey, CallerSecret::SigningKeys, CallerSecret::SessionToken]
        {
            assert!(hsm.open_caller_secret(kind, &token).is_err());
        }
    }
}

#[test]
fn the_manual_lists_exactly_the_commands() {
    let public = include_str!("../../src/hsm/commands.rs")
        .lines()
        .chain(include_str!("../../src/hsm/objects.rs").lines())
        .filter(|line| line.starts_with("    pub "));
    let commands: BTreeSet<_> =
        public.filter_map(|line| line.split_once("fn ")?.1.split('(').next()).collect();
    let rows = include_str!("../../../../../docs/reference/hsm.md")
        .lines()
        .filter(|line| line.starts_with("| `"));
    let listed = rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2));
    assert!(commands.contains("encrypt"));
    assert_eq!(commands, listed.collect());
}

#[test]
fn an_object_opens_only_under_its_own_key_and_id_and_unchanged() {
    let (hsm, domain) = hsm_with_domain(1);
    let [own, other] = [1, 2].map(key_id).map(|key| {
        let (material, token) = hsm.generate_backing_key(domain, key).unwrap();
        hsm.unseal(key, material, &token).unwrap()
    });
    let sealed = hsm.seal_object(&own, "1", b"a data key").unwrap();
    let open = |key, id, content: &SealedObject| {
        hsm.open_object(StoredObject { key, id, content }).map(|it| it.expose().to_vec()).ok()
    };
    assert_eq!(open(&own, "1", &sealed).as_deref(), Some(&b"a data key"[..]));
    assert_eq!([open(&own, "2", &sealed), open(&other, "1", &sealed)], [None, None]);
    for at in 0..sealed.as_bytes().len() {
        let mut bytes = sealed.as_bytes().to_vec();
        bytes[at] ^= 1;
        assert_eq!(open(&own, "1", &SealedObject::from_bytes(bytes)), None, "byte {at}");
    }
}
