//! The CPU time of a call in `keyward bench`, compared with that in the node. A load generator that
//! costs more than the server would need the larger machine.

use serde_json::Value;

use crate::sdk::AccessKey;
use crate::servers::{ratio, report_ratio};
use crate::support::Region;

const RUNS: usize = 6;

/// Takes both times from the reports of the command.
pub async fn compare_client_with_node() {
    let mut region = Region::start(1);
    let url = format!("https://{}", crate::aws::restart_with_tls(&mut region).await);
    let access_key = AccessKey::read(&region.pki("dev.access-key.json"));
    let load = ["bench", "--output=json", "--mix=encrypt", "--duration=2s", "--warm-up=0s"];
    let aws = ["--protocol=aws", "--observe", "--region=eu-west-1", "--endpoint-url", &url];
    for version in ["1.1", "2"] {
        let run = |_| {
            let output = region
                .command(&[&load[..], &aws, &["--http", version]].concat())
                .env("AWS_ACCESS_KEY_ID", &access_key.id)
                .env("AWS_SECRET_ACCESS_KEY", &access_key.secret)
                .env_remove("AWS_SESSION_TOKEN")
                .output()
                .expect("keyward runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
            let cost = |side: &str| report[side]["CpuUsPerCall"].as_f64().expect("a CPU time");
            (cost("Client"), cost("Server"))
        };
        let (client, node): (Vec<_>, Vec<_>) = (0..RUNS).map(run).unzip();
        println!("the client takes {client:.1?} µs, the node {node:.1?} µs");
        report_ratio(
            &format!("AWS's protocol over HTTP/{version}"),
            ratio(&client, &node),
            Some(1.0),
        );
    }
}
