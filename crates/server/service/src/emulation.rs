//! What only the nodes of `keyward dev` do: they take chosen key material, and can report every call.
//! No setting switches this on.

use std::sync::OnceLock;

use keyward_api::Request;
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
    /// The same for equal requests. It is too short to confirm a guess at a request.
    pub fingerprint: u16,
    /// The same for the attempts of one call of an SDK.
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
