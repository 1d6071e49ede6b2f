//! The archive of `keyward diagnose`. It has only what this file names: no log, no audit record, and
//! no file of a node is copied.

use std::fmt::Debug;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use keyward_env::{Env, RealEnv};
use keyward_outgoing::get_page;
use keyward_terminal::Failure;
use serde_json::Value;

use super::facts::{Fact, Facts};
use crate::NodeSettings;

const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// The name and the content of a file in the archive.
pub type Entry = (&'static str, String);

/// Returns a node's effective configuration, which names secrets only by their paths, and its metrics.
pub async fn node_files(settings: NodeSettings) -> Vec<Entry> {
    let metrics = match settings.observe {
        Some(address) => (RealEnv.timeout(METRICS_TIMEOUT, metrics(address)).await)
            .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
            .unwrap_or_else(|error| format!("# no metrics from {address}: {error}\n")),
        None => "# no metrics: observe.listen is not set\n".to_owned(),
    };
    vec![("node/keyward.toml", settings.text), ("node/metrics.txt", metrics)]
}

async fn metrics(mut address: SocketAddr) -> io::Result<String> {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    match get_page(&address.to_string(), "/metrics").await? {
        page if page.status == 200 => Ok(page.text),
        _ => Err(io::Error::other("the response is not a page of metrics")),
    }
}

/// Returns the bytes of the archive.
pub fn pack(report: &Value, facts: &Facts, node_files: Vec<Entry>) -> Result<Vec<u8>, Failure> {
    fn text<T: Debug>(fact: &Fact<T>) -> String {
        match fact {
            Ok(response) => format!("{response:#?}\n"),
            Err(error) => format!("no response: {error}\n"),
        }
    }
    let entries = [
        ("findings.json", format!("{report:#}\n")),
        ("version.txt", format!("keyward {}\n", env!("CARGO_PKG_VERSION"))),
        ("nodes.txt", text(&facts.status)),
        ("roots.txt", text(&facts.roots)),
        ("principals.txt", text(&facts.principals)),
        ("authorities.txt", text(&facts.authorities)),
        ("links.txt", text(&facts.links)),
        ("budgets.txt", text(&facts.budgets)),
        ("backup.txt", text(&facts.backup)),
        ("recovery-key.txt", text(&facts.recovery_key)),
        ("key-stores.txt", text(&facts.key_stores)),
    ];
    let packed = (|| {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, content) in entries.into_iter().chain(node_files) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(u64::try_from(facts.now).unwrap_or(0));
            let path = Path::new("keyward-diagnose").join(name);
            archive.append_data(&mut header, path, content.as_bytes())?;
        }
        archive.into_inner()?.finish()
    })();
    packed.map_err(|error| Failure::new(format!("cannot pack the archive: {error}")))
}
