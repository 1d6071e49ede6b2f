//! Tests the formats of the messages between Regions against `tests/formats`.

#[path = "../../../../tests/support/formats/mod.rs"]
mod golden;

use keyward_state::codec;

use crate::messages::{RegionRequest, RegionResponse};

#[test]
fn messages_between_regions_keep_their_bytes() {
    let mut formats = golden::Formats::new("regions", &["KmsError", "KeyView", "Entity"]);
    formats.record::<RegionRequest>("request");
    formats.record::<RegionResponse>("response");
    formats.check();
}
