//! What only the nodes of `keyward dev` do: they take chosen key material, and can report every call.
//! No setting switches this on.

use std::sync::OnceLock;

use keyward_api::Request;
use keyward_model::KeyId;
use keyward_state::{Purpose, State};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// LocalStack's tag for the id of a new key.
pub const CUSTOM_ID_TAG: &str = "_custom_id_";
/// LocalStack's tag for its material, in base64. Keyward also takes several, separated by commas.
pub const CUSTOM_MATERIAL_TAG: &str = "_custom_key_material_";

/// Receives each call when it begins, and again when it ends.
pub type CallWatcher = Box<dyn Fn(&WatchedCall) + Send + Sync>;

/// How a node imitates an emulator. Empty on any other node.
pub(crate) type EmulationSlot = OnceLock<Emulation>;

/// The options of a development node.
#[derive(Default)]
pub struct Emulation {
    /// Whether unknown access keys and Region names are accepted.
    pub accepts_any_credentials: bool,
    /// Who is told about calls.
    pub watcher: Option<CallWatcher>,
}

/// One attempt of a call, without anything that was in it. Times are those of the wall clock.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct WatchedCall {
    pub request_id: String,
    pub region: String,
    pub operation: String,
    /// The ids of its keys.
    pub keys: Vec<String>,
    pub user_agent: String,
    /// A fingerprint that equal requests share. It is too short to confirm a guess at a request.
    pub fingerprint: u16,
    /// The invocation id, which all attempts of one SDK call share.
    pub invocation: Option<String>,
    /// What AWS charges for it, in US dollars.
    pub price: f64,
    pub began_ms: i64,
    /// When it got its response, or its caller left.
    pub ended_ms: Option<i64>,
    pub succeeded: bool,
    /// Whether a fault rule has selected it.
    pub is_injected: bool,
}

pub(crate) fn is_development(state: &State) -> bool {
    state.region.as_ref().is_some_and(|facts| facts.purpose == Purpose::Dev)
}

/// Returns the id for which a name stands that is none, such as `test-key`. Emulators take any text,
/// but a ciphertext has 16 bytes for its key.
pub(crate) fn id_for_name(name: &str, is_multi_region: bool) -> KeyId {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest(&SHA256, name.as_bytes()).as_ref()[..16]);
    if is_multi_region { KeyId::from_parts(true, bytes) } else { KeyId::from_random(bytes) }
}

/// Moves the ARNs in a text from AWS's other partitions into the only one that Keyward has.
pub fn merge_partitions(text: &mut String) {
    for partition in ["us-gov", "cn", "eusc", "iso", "iso-b", "iso-e", "iso-f"] {
        *text = text.replace(&format!("arn:aws-{partition}:"), "arn:aws:");
    }
}

/// Applies `merge_partitions` to the policy and the principals of a request.
pub fn merge_partitions_of(request: &mut Request) {
    let texts = match request {
        Request::CreateKey(request) => [request.policy.as_mut(), None],
        Request::ReplicateKey(request) => [request.policy.as_mut(), None],
        Request::PutKeyPolicy(request) => [Some(&mut request.policy), None],
        Request::CreateGrant(request) => {
            [Some(&mut request.grantee_principal), request.retiring_principal.as_mut()]
        }
        _ => return,
    };
    texts.into_iter().flatten().for_each(merge_partitions);
}

/// The value of [`CUSTOM_MATERIAL_TAG`].
pub(crate) struct ChosenMaterial(pub(crate) Zeroizing<String>);

impl std::fmt::Debug for ChosenMaterial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[secret]")
    }
}

impl ChosenMaterial {
    /// Takes the tag out of a request, before a record or an error can show it.
    pub(crate) fn take(request: &mut Request) -> Option<Box<Self>> {
        let tags = match request {
            Request::CreateKey(request) => &mut request.tags,
            Request::ReplicateKey(request) => &mut request.tags,
            Request::TagResource(request) => &mut request.tags,
            _ => return None,
        };
        let taken = tags.extract_if(.., |tag| tag.tag_key == CUSTOM_MATERIAL_TAG);
        taken.map(|tag| Box::new(Self(tag.tag_value.into()))).last()
    }
}
