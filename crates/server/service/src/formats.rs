//! Tests the formats of the messages between service layers against `tests/formats`.

#[path = "../../../../tests/support/formats/mod.rs"]
mod golden;

use keyward_state::codec;

use crate::messages::{AppRequest, AppResponse};

#[test]
fn messages_between_service_layers_keep_their_bytes() {
    let mut formats = golden::Formats::new("service", &["KmsError", "BucketId", "Operation"]);
    formats.record::<AppRequest>("request");
    formats.record::<AppResponse>("response");
    formats.check();
}
