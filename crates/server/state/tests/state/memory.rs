//! Compares the estimates that budgets count with the memory that the rows really take.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{AccountId, EntityKind, KeyId, KeyMaterialId, KeyType, Timestamp};
use keyward_policy::{GrantConstraint, GrantOperations, GrantTerms, PolicyKind};
use keyward_state::{
    Batch, BoundPolicy, BudgetScope, Command, Document, Entity, Envelope, Grant, PrincipalKinds,
    State, Store, Table, apply,
};
use serde_json::json;

use crate::restore::{region, token};
use crate::web_sessions::World;

/// The system allocator, with the bytes that each thread holds.
struct Counting;

thread_local! {
    static HELD: Cell<usize> = const { Cell::new(0) };
}

/// Returns the size of glibc's chunk for an allocation.
fn chunk(layout: Layout) -> usize {
    (layout.size() + 8).next_multiple_of(16).max(32)
}

#[expect(unsafe_code, reason = "an allocator is an unsafe trait")]
// SAFETY: every call is forwarded to the system allocator unchanged. Counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // The thread-local counter is gone while a thread ends.
        let _ = HELD.try_with(|held| held.set(held.get().wrapping_add(chunk(layout))));
        // SAFETY: the caller guarantees what `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        let _ = HELD.try_with(|held| held.set(held.get().wrapping_sub(chunk(layout))));
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const ROWS: u32 = 40;
const USER: &str = "arn:aws:iam::111122223333:user/u";

fn account() -> AccountId {
    "111122223333".parse().expect("an account")
}

fn bytes<const N: usize>(number: u32) -> [u8; N] {
    let mut bytes = [0; N];
    bytes[..4].copy_from_slice(&(number + 1).to_le_bytes());
    bytes
}

/// Returns the memory and the estimate of a state that was loaded from the store, and has compiled
/// all its policies.
fn measure(store: &dyn Store) -> (usize, u64) {
    let before = HELD.get();
    let state = State::load(store).expect("loads");
    let of_keys = state.keys().map(|key| &state.key_policy(key).document);
    let of_entities = state.entities_in(account()).flat_map(|entity| entity.inline.values());
    of_keys.chain(of_entities).for_each(|document| _ = document.policy());
    (HELD.get().wrapping_sub(before), state.budget(BudgetScope::Region).used)
}

/// Checks that the estimate of the rows is above their memory, but at most `margin` times as large.
fn check(what: &str, margin: f64, commands: impl Fn(u32) -> Vec<Command>) {
    let (mut state, store) = region();
    let empty = measure(&store);
    for (at, command) in (0..ROWS).flat_map(commands).enumerate() {
        let envelope = Envelope::new(bytes(at as u32), Timestamp(10_000), command);
        let mut batch = Batch::default();
        apply(&mut state, &mut batch, &envelope).unwrap_or_else(|why| panic!("{what}: {why}"));
        batch.delete(Table::Outcomes, envelope.id);
        store.write(batch, true).expect("written");
    }
    let full = measure(&store);
    let (memory, estimate) = ((full.0 - empty.0) as f64, (full.1 - empty.1) as f64);
    let rows = f64::from(ROWS);
    println!("{what}: {:.0} bytes, estimated as {:.0}", memory / rows, estimate / rows);
    assert!(memory <= estimate && estimate <= margin * memory, "{what}");
}

fn create_key(number: u32, tags: usize, policy: Option<String>) -> Command {
    let parse =
        |text: String| Document::parse(PolicyKind::Key, "key policy", &text).expect("valid");
    Command::CreateKey {
        key: KeyId::from_random(bytes(number)),
        account: account(),
        description: String::new(),
        tags: pairs(tags, 1),
        material: KeyMaterialId::new(bytes(number)),
        token: token(),
        key_type: KeyType::default(),
        policy: policy
            .map(|text| Arc::new(BoundPolicy { document: parse(text), principals: pairs(1, 40) })),
    }
}

fn pairs(count: usize, length: usize) -> BTreeMap<String, String> {
    (0..count).map(|at| (format!("{at:02}"), "v".repeat(length))).collect()
}

#[test]
fn rows_take_less_memory_than_their_estimates() {
    check("key", 3.0, |number| vec![create_key(number, 0, None)]);
    check("key with tags", 2.0, |number| vec![create_key(number, 50, None)]);
    check("key with an alias", 3.0, |number| {
        let name = format!("alias/{number}").parse().expect("an alias");
        let target = KeyId::from_random(bytes(number));
        vec![create_key(number, 0, None), Command::CreateAlias { account: account(), name, target }]
    });
    for (count, length) in [(0, 0), (1, 8), (8, 384)] {
        check(&format!("key with a grant of {count} pairs"), 3.0, |number| {
            let terms = GrantTerms {
                label: format!("grant {number:064}").into(),
                grantee: USER.to_owned(),
                grantee_ids: vec!["A".repeat(21)],
                operations: GrantOperations::default(),
                constraint: Some(GrantConstraint::Subset(pairs(count, length))),
                source_arn: None,
            };
            let grant = Grant {
                key: KeyId::from_random(bytes(number)),
                id: bytes(number),
                name: String::new(),
                created: Timestamp(0),
                issuing_account: account(),
                retiring: Some(USER.to_owned()),
                retiring_ids: vec!["A".repeat(21)],
                terms: Arc::new(terms),
            };
            vec![create_key(number, 0, None), Command::CreateGrant(Box::new(grant))]
        });
    }
    check("principal with a certificate and an access key", 3.0, |number| {
        let arn: keyward_model::PrincipalArn = format!("{USER}{number}").parse().expect("an ARN");
        let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
        let certificate = Some((vec![1; 20], Timestamp(i64::MAX)));
        let (id, principal) = (format!("AKIA{number:016}"), arn.clone());
        vec![
            Command::CreatePrincipal { arn, kinds, certificate },
            Command::CreateAccessKey {
                ends_with: None,
                obtained_by: Default::default(),
                id,
                principal,
                secret: token(),
                replicated: true,
            },
        ]
    });
    check("role with small policies", 3.0, |number| {
        let arn = EntityKind::Role.arn(account(), &format!("/{number}"));
        let mut role = Entity::new(EntityKind::Role, account(), arn.clone());
        let text = r#"{"Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#;
        for at in 0..20 {
            let document = Document::parse(PolicyKind::Identity, &arn, text).expect("valid");
            role.inline.insert(at.to_string(), document);
        }
        vec![Command::CreateEntity(Box::new(role))]
    });
}

#[test]
fn sessions_of_web_identities_take_less_memory_than_their_estimates() {
    for methods in [0, 16] {
        let mut world = World::new();
        let measure_world = |world: &World| measure(world.store.as_ref().expect("a store"));
        let empty = measure_world(&world);
        for subject in 0..ROWS {
            let mut session = world.session('1', "a", subject as usize, 60);
            let identity = Arc::make_mut(session.web_identity.as_mut().expect("an identity"));
            identity.methods = vec!["m".to_owned(); methods];
            identity.original_audiences.extend(identity.methods.clone());
            world.issue(session).expect("a session");
        }
        let full = measure_world(&world);
        let (memory, estimate) = ((full.0 - empty.0) as u64, full.1 - empty.1);
        println!("a session: {} bytes, estimated as {}", memory / 40, estimate / 40);
        assert!(memory <= estimate && estimate <= 2 * memory, "{memory} and {estimate}");
    }
}

#[test]
fn compiled_policies_take_less_memory_than_their_estimates() {
    let many = |value: &str| json!(vec![value; 100]);
    let condition = |operator: &str, values| json!({"Condition": {operator: {"a:b": values}}});
    let keys: BTreeMap<_, _> = (0..100).map(|at| (format!("a:{at}"), 1)).collect();
    let shapes = [
        ("nothing", json!({})),
        ("actions", json!({"Action": many("kms:Decrypt")})),
        ("actions with wildcards", json!({"Action": many("a:b*")})),
        ("resources", json!({"Resource": many("arn:")})),
        ("long resource", json!({"Resource": format!("arn:{}", "a".repeat(2050))})),
        ("stars", json!({"Resource": format!("arn:{}", "a*".repeat(33))})),
        ("question marks", json!({"Resource": format!("arn:{}", "a?".repeat(33))})),
        ("variables", json!({"Resource": format!("arn:{}", "a${a:b,'c'}".repeat(33))})),
        ("accounts", json!({"Principal": {"AWS": vec!["111122223333"; 65]}})),
        (
            "sessions",
            json!({"Principal": {"AWS": vec!["arn:aws:sts::111122223333:assumed-role/r/ss"; 65]}}),
        ),
        ("numbers as strings", condition("StringEquals", json!(vec![1; 100]))),
        ("ARNs", condition("ArnLike", many("a:a:a:a:a:a"))),
        ("condition keys", json!({"Condition": {"StringEquals": keys}})),
        ("one condition", condition("StringEquals", json!("a"))),
    ];
    for (what, members) in shapes {
        let mut statement = json!({"Effect": "Deny", "Principal": "*"});
        statement.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
        check(what, 6.0, |number| {
            let statements = vec![&statement; 3];
            let id = number.to_string();
            let policy = json!({"Version": "2012-10-17", "Id": id, "Statement": statements});
            vec![create_key(number, 0, Some(policy.to_string()))]
        });
    }
}
