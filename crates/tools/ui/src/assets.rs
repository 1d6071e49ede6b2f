//! The styles, the script and the icon. They are in the binary, and need no session.

use bytes::Bytes;
use http::Response;
use std::sync::LazyLock;

use crate::reply;

const STYLES: &str = concat!(
    include_str!("../assets/theme.css"),
    include_str!("../assets/layout.css"),
    include_str!("../assets/parts.css"),
    include_str!("../assets/overview.css"),
    include_str!("../assets/keys.css"),
    include_str!("../assets/policy.css"),
    include_str!("../assets/audit.css"),
    include_str!("../assets/explanation.css")
);
static ALL_STYLES: LazyLock<String> =
    LazyLock::new(|| [keyward_report::PALETTE, STYLES, keyward_report::figure::STYLE].concat());

pub(crate) fn find(path: &str) -> Option<Response<Bytes>> {
    let (kind, text) = match path {
        "/assets/console.css" => ("text/css; charset=utf-8", ALL_STYLES.as_str()),
        "/assets/console.js" => {
            let script =
                concat!(include_str!("../assets/console.js"), include_str!("../assets/editor.js"),);
            ("text/javascript; charset=utf-8", script)
        }
        "/assets/icon.svg" => ("image/svg+xml", include_str!("../assets/icon.svg")),
        _ => return None,
    };
    Some(reply::with_type(kind, Bytes::from_static(text.as_bytes())))
}
