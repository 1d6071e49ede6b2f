//! Gives each operation, action and RPC its largest input on a large account, and counts the work on the async thread,
//! which also applies the changes. Other accounts' calls and the lease wait for that work.
//!
//! A call must succeed, since an early error would hide its work. So a new call fails here until it has a valid input.

mod account;
mod actions;
mod grpc;
mod operations;
mod other_regions;
mod rpcs;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::RPCS;
use keyward_api::actions::ACTIONS;
use keyward_state::Timers;
use rustix::time::{ClockId, clock_gettime};

use crate::allocations::ALLOCATIONS;
use crate::authorization::Service;
use crate::fake_token::FakeToken;

/// A full page takes up to a hundred allocations for each item.
const ALLOCATIONS_MAX: u64 = 100 * account::PAGE as u64;
/// On a busy machine, a large call outlasts the default lease, and the pipeline then repeats it. This lease lasts.
const TIMERS: Timers = Timers { election_ms_max: 30_000, lease_ttl_ms: 60_000, ..Timers::DEFAULT };
/// The calls that cannot succeed here, and why.
const REJECTED: &[(&[&str], &str)] = &[
    (
        &["iam:DeleteLoginProfile", "iam:GetLoginProfile", "iam:GetInstanceProfile"],
        "nobody has one",
    ),
    (&["InitializeRegion"], "a Region with an account is initialized"),
    (&["AddNode", "Enter", "RemoveNode", "RetireNode", "UnlockNode"], "they need a second node"),
    (&["AddRoot", "RemoveRoot", "SubmitShare", "TakeShare"], "they need a host's root files"),
    (
        &["ConfirmDeletions", "Reconcile", "TestKeyMaterials"],
        "they follow a disaster, or its rehearsal",
    ),
];

#[derive(Clone, Debug)]
struct Work {
    name: String,
    allocations: u64,
    time: Duration,
    error: Option<String>,
}

/// A Region, and the work of its calls so far.
struct Meter {
    kms: Service,
    all: RefCell<Vec<Work>>,
}

impl Meter {
    /// Goes on after an error, so that one run shows them all.
    async fn measure<T: Default>(
        &self,
        name: &str,
        call: impl Future<Output = Result<T, impl ToString>>,
    ) -> T {
        let now = || {
            (ALLOCATIONS.get(), Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap())
        };
        let (before, result, after) = (now(), call.await, now());
        let error = result.as_ref().err().map(|it| format!("{:.300}", it.to_string()));
        let work = Work {
            name: name.to_owned(),
            allocations: after.0 - before.0,
            time: after.1 - before.1,
            error,
        };
        println!("{work:?}");
        self.all.borrow_mut().push(work);
        result.unwrap_or_default()
    }

    fn has(&self, name: &str) -> bool {
        self.all.borrow().iter().any(|it| it.name == name)
    }
}

/// Calls that make something come first, and those that take it away last.
fn turn(name: &str) -> (usize, isize) {
    let first = ["CreatePolicy", "CreateUser", "Create", "Put", "Tag", "Attach", "Add"];
    let last = [
        "Untag",
        "Detach",
        "Remove",
        "Delete",
        "DisableKeyRotation",
        "Disable",
        "Schedule",
        "Cancel",
    ];
    let place = |verbs: &[&str]| verbs.iter().position(|verb| name.starts_with(verb));
    // DeleteUserPolicy comes before DeleteUser.
    let late = place(&last).map(|at| (20 + at, -name.len().cast_signed()));
    place(&first).map(|at| (at, 0)).or(late).unwrap_or((10, 0))
}

async fn work_of_all_calls() -> Vec<Work> {
    let directory = tempfile::tempdir().unwrap();
    let (kms, authority, wire) = other_regions::wired_region("eu-west-1", directory.path()).await;
    kms.key_stores.set_connector(Arc::new(FakeToken::default()));
    let meter = Meter { kms, all: RefCell::default() };
    let operator = grpc::Grpc::start(&meter, &authority, directory.path()).await;
    let body = account::fill_account(&meter.kms).await;
    let bundles = other_regions::start(&meter.kms, wire, directory.path()).await;
    Box::pin(rpcs::set_up(&operator, bundles)).await;
    Box::pin(actions::call_all(&meter, body["KeyId"].as_str().unwrap())).await;
    other_regions::catch_up(&meter.kms).await;
    Box::pin(operations::call_all(&meter, body)).await;
    Box::pin(rpcs::call_the_rest(&operator)).await;

    let rpcs = RPCS.iter().filter(|it| grpc::is_for_callers(it)).map(|it| it.name);
    let missing = Vec::from_iter(
        ACTIONS.iter().map(|it| it.permission).chain(rpcs).filter(|it| !meter.has(it)),
    );
    assert!(missing.is_empty(), "never called: {missing:?}");
    let mut all = meter.all.take();
    let is_rejected = |name: &str| REJECTED.iter().any(|(names, _)| names.contains(&name));
    let unexpected =
        Vec::from_iter(all.iter().filter(|it| it.error.is_some() != is_rejected(&it.name)));
    assert!(unexpected.is_empty(), "{unexpected:#?}");
    // The calls that fill the Region meet all of its periodic work, so their median counts.
    all.sort_by(|a, b| (&a.name, a.time).cmp(&(&b.name, b.time)));
    let counted = all.chunk_by(|a, b| a.name == b.name).flat_map(|same| match same.len() {
        account::PAGE.. => &same[same.len() / 2..][..1],
        _ => same,
    });
    counted.cloned().collect()
}

#[tokio::test]
async fn no_call_allocates_more_than_a_full_page() {
    let mut all = work_of_all_calls().await;
    all.retain(|it| it.allocations > ALLOCATIONS_MAX);
    assert!(all.is_empty(), "{all:#?}");
}

mod timing {
    /// A search that allocates nothing shows only here.
    #[tokio::test]
    async fn no_call_computes_much_longer_than_a_full_page() {
        let mut all = super::work_of_all_calls().await;
        let page = all.iter().find(|it| it.name == "ListKeys").unwrap().time;
        all.retain(|it| it.time > 25 * page);
        assert!(all.is_empty(), "a page takes {page:?}: {all:#?}");
    }
}
