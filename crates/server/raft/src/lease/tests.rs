//! Unit tests of leases, with times passed in.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};

use openraft::impls::BasicNode;

use super::*;

const TIMERS: Timers = Timers::DEFAULT;
const BOOT: u64 = 42;

fn at(ms: u64) -> Duration {
    Duration::from_secs(1000) + Duration::from_millis(ms)
}

fn leader(term: u64, node_id: NodeId) -> LeaderId {
    LeaderId { term, node_id }
}

fn members(nodes: &[NodeId]) -> Membership {
    let nodes: BTreeMap<NodeId, BasicNode> =
        nodes.iter().map(|node| (*node, BasicNode::default())).collect();
    let voters: BTreeSet<NodeId> = nodes.keys().copied().collect();
    Membership::new(vec![voters], nodes).expect("a configuration")
}

/// Returns the lease manager of node 1 in a Region of three nodes. Node 1 won term 5 at 0 ms, after
/// an entry of `last_author`, and has applied its own first entry.
fn new_leader(last_author: Option<NodeId>) -> LeaseManager {
    let leases = LeaseManager::new(1, BOOT, TIMERS, at(0));
    leases.on_membership(members(&[1, 2, 3]));
    leases.on_elected(leader(5, 1), 10, last_author, at(0));
    leases.on_applied(10, &members(&[1, 2, 3]), at(0));
    leases
}

fn granted(leases: &LeaseManager, peer: NodeId, now: Duration) -> Grant {
    leases.on_ack(leader(5, 1), 2, now, now);
    let request = LeaseRequest { boot: 7, clock_ns: nanos(now), wall_ms: 0, counter: 0 };
    leases.grant(peer, &request, None, now).expect("a grant")
}

/// When the leases of earlier terms have ended on every clock.
fn earlier_terms_over() -> Duration {
    at(0) + grantor_duration(Duration::from_millis(TIMERS.lease_ttl_ms))
}

const NS: Duration = Duration::from_nanos(1);

#[test]
fn epoch_rises_exactly_when_a_lease_begins_after_a_gap() {
    let holder = LeaseManager::new(2, BOOT, TIMERS, at(0));
    let grant = |fence| Grant {
        leader: leader(5, 1),
        boot: BOOT,
        fence,
        duration_ns: nanos(Duration::from_millis(TIMERS.lease_ttl_ms)),
        region_ms: None,
        time_lead_ms: 0,
        counters: Vec::new(),
    };
    let epoch = || holder.cell().epoch();
    assert_eq!(epoch(), 0, "no lease yet");
    assert!(holder.accept_grant(&grant(0), at(0), at(5)));
    assert_eq!(epoch(), 1);
    let first_end = holder.cell().remaining(Duration::ZERO);
    // Renewed at the last moment: no gap.
    assert!(holder.accept_grant(&grant(0), at(900), first_end - NS));
    assert_eq!(epoch(), 1);
    // A grant that arrives after its lease has ended begins no lease.
    let second_end = holder.cell().remaining(Duration::ZERO);
    assert!(second_end > first_end);
    assert!(holder.accept_grant(&grant(0), at(0), second_end));
    assert_eq!(epoch(), 1);
    assert!(!holder.cell().is_valid(second_end));
    // The first moment without a lease is a gap.
    assert!(holder.accept_grant(&grant(0), at(3000), second_end));
    assert_eq!(epoch(), 2);
    // A lease that ends early and begins again starts a new epoch, at any time.
    holder.on_elected(leader(6, 2), 20, None, at(3100));
    assert_eq!(epoch(), 2, "no lease has begun");
    holder.on_membership(members(&[2]));
    holder.on_applied(20, &members(&[2]), at(3100));
    assert_eq!(epoch(), 3);
    holder.tick(at(3200));
    assert_eq!(epoch(), 3);
}

#[test]
fn nodes_may_hold_leases_until_their_grants_and_earlier_terms_have_ended() {
    let leases = new_leader(None);
    let both = BTreeSet::from([2, 3]);
    assert_eq!(leases.possible_lease_holders(at(0)), Some(both.clone()));
    assert_eq!(leases.possible_lease_holders(earlier_terms_over() - NS), Some(both));
    assert_eq!(leases.possible_lease_holders(earlier_terms_over()), Some(BTreeSet::new()));
    let requested_at = earlier_terms_over();
    let grant = granted(&leases, 3, requested_at);
    let over = requested_at + Duration::from_nanos(grant.duration_ns);
    assert_eq!(leases.possible_lease_holders(over - NS), Some(BTreeSet::from([3])));
    assert_eq!(leases.possible_lease_holders(over), Some(BTreeSet::new()));
    leases.on_vote(leader(6, 3), over);
    assert_eq!(leases.possible_lease_holders(over), None, "it no longer leads");
}

#[test]
fn last_leader_is_exempt_until_it_gets_a_lease() {
    let leases = new_leader(Some(3));
    assert_eq!(leases.possible_lease_holders(at(1)), Some(BTreeSet::from([2])));
    let grant = granted(&leases, 3, at(10));
    let over = at(10) + Duration::from_nanos(grant.duration_ns);
    assert_eq!(leases.possible_lease_holders(at(11)), Some(BTreeSet::from([2, 3])));
    assert_eq!(
        leases.possible_lease_holders(over.min(earlier_terms_over() - NS)),
        Some(BTreeSet::from([2]))
    );
}

#[test]
fn waiting_calls_are_notified_when_a_lease_begins() {
    let mut context = Context::from_waker(Waker::noop());
    let holder = LeaseManager::new(2, BOOT, TIMERS, at(0));
    let mut woken = pin!(holder.changed().notified());
    let mut is_woken = || woken.as_mut().poll(&mut context).is_ready();
    let grant = Grant {
        leader: leader(5, 1),
        boot: BOOT,
        fence: 0,
        duration_ns: nanos(Duration::from_millis(TIMERS.lease_ttl_ms)),
        region_ms: None,
        time_lead_ms: 0,
        counters: Vec::new(),
    };
    assert!(holder.accept_grant(&grant, at(0), at(5000)));
    assert!(!is_woken(), "the lease had ended before the grant arrived");
    assert!(holder.accept_grant(&grant, at(5000), at(5005)));
    assert!(is_woken());

    let leases = LeaseManager::new(1, BOOT, TIMERS, at(0));
    leases.on_membership(members(&[1, 2, 3]));
    leases.on_elected(leader(5, 1), 10, None, at(0));
    let mut woken = pin!(leases.changed().notified());
    let mut is_woken = || woken.as_mut().poll(&mut context).is_ready();
    leases.on_ack(leader(5, 1), 2, at(1), at(1));
    assert!(!is_woken(), "the leader has not applied its own first entry yet");
    leases.on_applied(10, &members(&[1, 2, 3]), at(2));
    assert!(is_woken());
}

#[test]
fn leader_that_transferred_leadership_is_not_exempt() {
    let leases = LeaseManager::new(1, BOOT, TIMERS, at(0));
    leases.on_membership(members(&[1, 2, 3]));
    leases.on_transfer_request(leader(4, 3));
    // Saving its vote for the old leader, and for itself, changes nothing.
    leases.on_vote(leader(4, 3), at(0));
    leases.on_vote(leader(5, 1), at(0));
    leases.on_elected(leader(5, 1), 10, Some(3), at(0));
    assert_eq!(leases.possible_lease_holders(at(1)), Some(BTreeSet::from([2, 3])));
}

#[test]
fn calls_wait_briefly_for_a_late_acknowledgement() {
    let leases = new_leader(None);
    leases.on_ack(leader(5, 1), 2, at(0), at(1));
    assert!(!leases.cell().wait_left(at(2_000)).is_zero(), "the wait after an election remains");
    leases.on_ack(leader(5, 1), 2, at(10_000), at(10_001));
    assert!(!leases.cell().is_valid(at(10_600)));
    assert!(!leases.cell().wait_left(at(10_600)).is_zero());
    leases.tick(at(11_200));
    assert!(leases.cell().wait_left(at(11_200)).is_zero());
}

/// Shows why the known bug `self-lease-during-transfer` is harmless by itself: two rules protect
/// this case.
#[test]
fn next_leader_waits_out_a_self_lease_kept_during_a_transfer() {
    for timers in [Timers::DEFAULT, Timers::QUICK] {
        let old = LeaseManager::new(3, BOOT, timers, at(0));
        old.on_membership(members(&[1, 2, 3]));
        old.on_elected(leader(4, 3), 5, None, at(0));
        // The last acknowledgement arrives just before the election. The bug omits
        // `old.begin_transfer`.
        old.on_applied(5, &members(&[1, 2, 3]), at(9_999));
        old.on_ack(leader(4, 3), 1, at(10_000), at(10_000));

        let new = LeaseManager::new(1, BOOT, timers, at(0));
        new.on_membership(members(&[1, 2, 3]));
        new.on_transfer_request(leader(4, 3));
        new.on_elected(leader(5, 1), 10, Some(3), at(10_000));
        new.on_applied(10, &members(&[1, 2, 3]), at(10_000));
        new.on_fence_ack(&PendingFence { node: 2, leader: leader(5, 1), index: 11 });

        let acknowledged = (0..10_000)
            .map(|ms| at(10_000 + ms))
            .find(|now| new.fence_status(leader(5, 1), 11, *now) == FenceStatus::Complete)
            .expect("the change is acknowledged in the end");
        assert!(old.cell().is_valid(at(10_001)), "the old leader still serves at first");
        assert!(!old.cell().is_valid(acknowledged), "both leaders serve");
    }
}

#[test]
fn transfer_request_is_void_after_a_vote_for_a_later_leader() {
    let leases = LeaseManager::new(1, BOOT, TIMERS, at(0));
    leases.on_membership(members(&[1, 2, 3]));
    leases.on_transfer_request(leader(4, 3));
    leases.on_vote(leader(5, 2), at(0));
    leases.on_vote(leader(6, 1), at(0));
    leases.on_elected(leader(6, 1), 10, Some(2), at(0));
    assert_eq!(leases.possible_lease_holders(at(1)), Some(BTreeSet::from([3])));
}

#[test]
fn node_being_removed_counts_until_its_lease_ends() {
    let leases = new_leader(None);
    let requested_at = earlier_terms_over();
    let grant = granted(&leases, 3, requested_at);
    let over = requested_at + Duration::from_nanos(grant.duration_ns);
    let term = leases.stop_granting(3).expect("it leads");
    leases.on_membership(members(&[1, 2]));
    leases.on_applied(11, &members(&[1, 2]), requested_at);
    assert_eq!(leases.possible_lease_holders(over - NS), Some(BTreeSet::from([3])));
    assert!(!leases.lease_has_ended(3, term, over - NS));
    assert_eq!(leases.possible_lease_holders(over), Some(BTreeSet::new()));
}

#[test]
fn failed_removal_does_not_undo_concurrent_ones() {
    let leases = new_leader(None);
    let now = earlier_terms_over();
    leases.on_ack(leader(5, 1), 2, now, now);
    let request = leases.lease_request(0, 0, now);
    let is_rejected = || leases.grant(3, &request, None, now).is_err();
    let term = leases.stop_granting(3).expect("it leads");
    assert_eq!(leases.stop_granting(3), Some(term));
    leases.resume_granting(3, term);
    assert!(is_rejected() && leases.lease_has_ended(3, term, now));
    // A removal of an earlier term changes nothing in this one.
    leases.resume_granting(3, leader(1, 1));
    assert!(is_rejected() && !leases.lease_has_ended(3, leader(1, 1), now));
    leases.resume_granting(3, term);
    assert!(!is_rejected() && !leases.lease_has_ended(3, term, now));
}

#[test]
fn removal_in_the_log_is_recognized_and_learners_are_not_affected() {
    let membership = |sets: &[&[NodeId]], nodes: &[NodeId]| {
        let sets = sets.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<NodeId, _> =
            nodes.iter().map(|node| (*node, openraft::impls::BasicNode::default())).collect();
        Membership::new(sets, nodes).expect("a configuration")
    };
    let joint = membership(&[&[1, 2, 3], &[1, 3]], &[1, 2, 3, 4]);
    assert!(
        removal_is_logged(&joint, 2)
            && !removal_is_logged(&joint, 3)
            && !removal_is_logged(&joint, 4)
    );
    let removed = membership(&[&[1, 3]], &[1, 3, 4]);
    assert!(
        removal_is_logged(&removed, 2)
            && !removal_is_logged(&removed, 1)
            && !removal_is_logged(&removed, 4)
    );
    let promoted = membership(&[&[1, 3], &[1, 3, 4]], &[1, 3, 4]);
    assert!(!removal_is_logged(&promoted, 4));
}

#[test]
fn changes_do_not_wait_for_a_node_that_shuts_down_until_it_restarts() {
    let leases = new_leader(None);
    granted(&leases, 2, at(10));
    leases.request_fence(11, at(20));
    assert!(!leases.on_stopping(2, leader(4, 3), 7), "the message is for an earlier leader");
    assert!(leases.on_stopping(2, leader(5, 1), 7));
    assert_eq!(leases.possible_lease_holders(at(20)), Some(BTreeSet::from([3])));
    leases.on_fence_ack(&PendingFence { node: 3, leader: leader(5, 1), index: 11 });
    assert_eq!(leases.fence_status(leader(5, 1), 11, at(20)), FenceStatus::Complete);
    // A request from before the shutdown is rejected, and one from after the restart is not.
    let request = |boot| LeaseRequest { boot, clock_ns: nanos(at(30)), wall_ms: 0, counter: 0 };
    assert!(leases.grant(2, &request(7), None, at(30)).is_err());
    leases.grant(2, &request(8), None, at(30)).expect("it has restarted");
    assert!(leases.possible_lease_holders(at(30)).is_some_and(|nodes| nodes.contains(&2)));
    // The shutdown message arrives a second time, late.
    assert!(!leases.on_stopping(2, leader(5, 1), 7));
    assert!(leases.possible_lease_holders(at(30)).is_some_and(|nodes| nodes.contains(&2)));
}

/// The machine reboots between two comparisons of the clocks. Its clock is then later than in the
/// first comparison, but earlier than in its last request.
#[test]
fn a_machine_that_has_rebooted_gets_a_lease() {
    let leases = new_leader(None);
    for (leader_ms, follower_seconds) in [(10, 20), (30_010, 50), (61_010, 21)] {
        let now = at(leader_ms);
        leases.on_ack(leader(5, 1), 2, now, now);
        let clock_ns = nanos(Duration::from_secs(follower_seconds));
        let request = LeaseRequest { boot: 7, clock_ns, wall_ms: 0, counter: 0 };
        let grant = leases.grant(2, &request, None, now);
        assert!(grant.is_ok(), "{follower_seconds} s after the start of the machine");
    }
}

/// Returns the lease manager of node 1, which leads five voters. `nodes` acknowledged a message of
/// node 1 at `now`.
fn acknowledged_by(nodes: &[NodeId], now: Duration) -> LeaseManager {
    let leases = LeaseManager::new(1, BOOT, TIMERS, at(0));
    leases.on_membership(members(&[1, 2, 3, 4, 5]));
    leases.on_elected(leader(5, 1), 10, None, at(0));
    leases.on_applied(10, &members(&[1, 2, 3, 4, 5]), at(0));
    nodes.iter().for_each(|node| leases.on_ack(leader(5, 1), *node, now, now));
    leases
}

#[test]
fn leader_steps_down_when_others_could_serve_but_cannot_reach_it() {
    let (soon, late) = (at(1000), at(10_000));
    assert!(
        !acknowledged_by(&[2, 3, 4], soon).should_step_down(soon),
        "the others have not had time to request leases"
    );
    assert!(acknowledged_by(&[2, 3, 4], late).should_step_down(late));
    // Two of the four others cannot elect a leader without this one, and this one can still serve.
    assert!(!acknowledged_by(&[2, 3], late).should_step_down(late));
    assert!(acknowledged_by(&[2], late).should_step_down(late), "it cannot serve either");
    let leases = acknowledged_by(&[2, 3, 4], late);
    let request = leases.lease_request(0, 0, late);
    drop(leases.grant(2, &request, None, late));
    assert!(leases.should_step_down(late));
    drop(leases.grant(3, &request, None, late));
    assert!(!leases.should_step_down(late), "a majority requests leases, this node included");
    leases.begin_transfer(late);
    assert!(
        !leases.should_step_down(late + Duration::from_secs(60)),
        "it has transferred leadership"
    );
}

#[test]
fn voters_change_only_if_a_majority_of_the_new_voters_responds() {
    let now = at(10_000);
    let check = |responding: &[NodeId], removed: NodeId| {
        let without = |voters: &mut BTreeSet<NodeId>| {
            voters.remove(&removed);
        };
        acknowledged_by(responding, now).check_new_majority(without, now)
    };
    assert_eq!(check(&[2, 3], 4), Ok(()), "a voter that is down may be removed");
    let why = check(&[2, 3], 2).unwrap_err();
    assert!(why.contains("4, 5"), "{why}");
    assert_eq!(check(&[2, 3, 4], 2), Ok(()));
    let leases = acknowledged_by(&[2, 3], now);
    let one_more = |voters: &mut BTreeSet<NodeId>| {
        voters.insert(6);
    };
    assert!(leases.check_new_majority(one_more, now).is_err());
    leases.on_ack(leader(5, 1), 6, now, now);
    assert_eq!(leases.check_new_majority(one_more, now), Ok(()));
    assert!(
        leases.check_new_majority(one_more, now + Duration::from_secs(3)).is_err(),
        "the acknowledgements are too old"
    );
}

#[test]
fn voter_that_acknowledged_a_ping_votes_for_nobody_for_a_leader_lease() {
    let lease = Duration::from_millis(TIMERS.election_ms_max);
    let voter = LeaseManager::new(2, BOOT, TIMERS, at(0));
    voter.on_vote(leader(5, 1), at(0));
    assert!(voter.acknowledge_ping(leader(5, 1), at(100)));
    assert!(voter.has_recent_ping(at(100) + lease - NS));
    assert!(!voter.may_vote_for(leader(6, 3), false, at(100) + lease - NS));
    assert!(!voter.may_vote_for(leader(6, 2), false, at(101)), "not even for itself");
    assert!(voter.acknowledge_ping(leader(5, 1), at(200)), "it has not voted for another leader");
    assert!(voter.may_vote_for(leader(6, 3), false, at(200) + lease));
    assert!(!voter.acknowledge_ping(leader(5, 1), at(200) + lease), "it may have voted for node 3");
    // In a leadership transfer the leader has ended its own lease first.
    let voter = LeaseManager::new(2, BOOT, TIMERS, at(0));
    assert!(voter.acknowledge_ping(leader(5, 1), at(100)));
    assert!(voter.may_vote_for(leader(6, 3), true, at(101)));
    assert!(!voter.acknowledge_ping(leader(5, 1), at(102)));
}

#[test]
fn node_that_acknowledges_no_fence_delays_only_one_change() {
    let leases = new_leader(None);
    let now = earlier_terms_over();
    let over = now + Duration::from_nanos(granted(&leases, 3, now).duration_ns);
    leases.request_fence(11, now);
    leases.on_fence_ack(&PendingFence { node: 2, leader: leader(5, 1), index: 11 });
    assert_eq!(leases.fence_status(leader(5, 1), 11, over - NS), FenceStatus::Pending);
    assert_eq!(leases.fence_status(leader(5, 1), 11, over), FenceStatus::Complete);
    leases.on_ack(leader(5, 1), 2, over, over);
    let request_lease = || leases.grant(3, &leases.lease_request(0, 0, over), None, over);
    assert!(request_lease().unwrap_err().contains("has not acknowledged a fence"));
    // The leader sends it the fence again although no change waits for it.
    let skipped = PendingFence { node: 3, leader: leader(5, 1), index: 11 };
    assert_eq!(leases.pending_fences(), [skipped]);
    leases.on_fence_ack(&skipped);
    assert!(request_lease().is_ok() && leases.pending_fences().is_empty());
}
