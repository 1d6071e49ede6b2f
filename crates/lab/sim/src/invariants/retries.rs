//! **A retry is safe** (invariant 12). All attempts of a call with one invocation id make its change
//! at most once, and all that succeed get the same response. None is rejected because of another.
//! Once an attempt has succeeded, every node that serves has the change.

use keyward_model::{ErrorCode, KmsError};
use keyward_state::State;

use crate::cluster::{Cluster, client};
use crate::reference_model::ReferenceModel;

/// Checks the result of an attempt. `first` is the first response of any attempt of the call.
pub fn check_attempt(
    model: &mut ReferenceModel,
    call: &str,
    first: &mut Option<String>,
    result: Result<String, KmsError>,
) {
    use ErrorCode::{DependencyTimeoutException, KeyUnavailableException, ThrottlingException};
    match result {
        Ok(response) if *first.get_or_insert_with(|| response.clone()) != response => {
            model.add_violation(format!("A RETRY GETS ANOTHER RESULT: {call}"));
        }
        Ok(_) => {}
        Err(error) if error.outcome_unknown => {}
        Err(KmsError {
            code: DependencyTimeoutException | KeyUnavailableException | ThrottlingException,
            ..
        }) => {}
        Err(error) => model.add_violation(format!("A RETRY IS REJECTED: {call}: {error:?}")),
    }
}

/// Checks that every node that serves has the key of an acknowledged CreateKey.
pub fn check_visible(cluster: &Cluster, model: &mut ReferenceModel, key: &str) {
    for running in cluster.machines().filter_map(|machine| cluster.running(machine)) {
        let (node, key) = (running.kms.node(), key.parse().expect("a key id"));
        if node.admit_now().is_ok_and(|state| state.key(&key).is_none()) {
            model.add_violation(format!("A RETRY IS NOT FENCED: node {} lacks {key}", node.id()));
        }
    }
}

/// Checks that each call has made its change at most once. `name` is the description of a key, and
/// the name of a user.
pub fn check_made_once(state: &State, model: &mut ReferenceModel, name: &str) {
    let account = client().principal.account();
    let ids = state.list_keys(account, None, state.key_count()).items;
    let all = ids.iter().filter_map(|id| state.key(id));
    let keys: Vec<_> = all.filter(|key| key.description == name).collect();
    let user = format!("arn:aws:iam::{account}:user/{name}");
    for (what, count) in [
        ("keys", keys.len()),
        ("grants", keys.iter().flat_map(|key| state.grants_of(key.id, None)).count()),
        ("rotations", keys.iter().map(|key| key.materials.len() - 1).sum()),
        ("access keys", state.access_keys_of(state.region_id(), &user).count()),
    ] {
        if count > 1 {
            model.add_violation(format!("A RETRY CHANGES MORE: {name} has {count} {what}"));
        }
    }
}
