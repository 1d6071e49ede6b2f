//! Checks that `evaluate` allocates no memory, whether it allows or denies.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;

use keyward_policy::{Principal, Request, WebIdentity, evaluate};

use crate::case::{Attachment, Call, Engine, KEY, Permissions, describe};
use crate::generator::Generator;
use crate::table;

/// The system allocator, with a count of the allocations of each thread.
struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

#[expect(unsafe_code, reason = "an allocator is an unsafe trait")]
// SAFETY: every call is forwarded to the system allocator unchanged. Counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    // The default `realloc` and `alloc_zeroed` also call this method.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // The thread-local counter is gone while a thread ends.
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        // SAFETY: the caller guarantees what `System` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count<T>(run: impl FnOnce() -> T) -> u64 {
    let before = ALLOCATIONS.get();
    black_box(run());
    ALLOCATIONS.get() - before
}

fn allocations(engine: &Engine, call: &Call) -> u64 {
    engine.with_request(call, |request| count(|| evaluate(request)))
}

#[test]
fn counter_detects_an_allocation() {
    assert_eq!(count(|| Box::new(1)), 1);
}

#[test]
fn decisions_of_the_table_allocate_nothing() {
    for row in table::rows() {
        assert_eq!(allocations(&Engine::compile(&row.permissions), &row.call), 0, "{}", row.label);
    }
}

#[test]
fn the_claims_of_a_token_allocate_nothing() {
    let condition = serde_json::json!({
        "StringLike": {"id.example:sub": "${id.example:aud}*", "id.example:amr": "mfa"},
        "ArnLike": {"aws:FederatedProvider": "arn:aws:iam::*:oidc-provider/id.example"},
    });
    let statement = serde_json::json!({
        "Effect": "Allow", "Principal": "*", "Action": "*", "Resource": KEY, "Condition": condition,
    });
    let document = serde_json::json!({"Version": "2012-10-17", "Statement": statement});
    let permissions = Permissions { documents: vec![(Attachment::Key, document)], grants: vec![] };
    let web_identity = Some(WebIdentity {
        further: None,
        provider: "arn:aws:iam::111111111111:oidc-provider/id.example",
        subject: "shop:orders",
        audience: "shop",
        original_audiences: &[],
        methods: &["mfa".to_owned()],
    });
    Engine::compile(&permissions).with_request(&table::rows()[0].call, |request| {
        let principal = Principal { web_identity, ..request.principal };
        let request = Request { principal, resource: KEY, ..*request };
        assert_eq!(count(|| assert!(evaluate(&request).is_ok())), 0);
    });
}

#[test]
fn random_decisions_allocate_nothing() {
    let mut generator = Generator::seeded();
    for _ in 0..2000 {
        let permissions = generator.permissions();
        let engine = Engine::compile(&permissions);
        for call in generator.calls(10) {
            assert_eq!(allocations(&engine, &call), 0, "{}", describe(&permissions, &call));
        }
    }
}
