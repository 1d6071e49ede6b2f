//! The groups and layers of ARCHITECTURE.md: a crate depends on crates of lower layers only, and
//! no client reaches the server.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Every crate of the workspace and its layer, as in ARCHITECTURE.md.
const LAYERS: &[(&str, u32)] = &[
    ("keyward-features", 0),
    ("keyward-model", 1),
    ("keyward-env", 1),
    ("keyward-report", 1),
    ("keyward-input", 1),
    ("keyward-api", 2),
    ("keyward-authority", 2),
    ("keyward-founding", 2),
    ("keyward-sealed", 2),
    ("keyward-crypto", 2),
    ("keyward-policy", 2),
    ("keyward-oidc", 2),
    ("keyward-sigv4", 2),
    ("keyward-listener", 2),
    ("keyward-outgoing", 2),
    ("keyward-key-store", 2),
    ("keyward-credentials", 3),
    ("keyward-xks", 3),
    ("keyward-usage", 3),
    ("keyward-hsm", 3),
    ("keyward-proto", 3),
    ("keyward-quota", 3),
    ("keyward-backup-file", 3),
    ("keyward-kmip", 3),
    ("keyward-check", 4),
    ("keyward-pkcs11", 4),
    ("keyward-state", 4),
    ("keyward-audit", 4),
    ("keyward-splits", 4),
    ("keyward-trail", 5),
    ("keyward-raft", 5),
    ("keyward-snapshot", 5),
    ("keyward-regions", 6),
    ("keyward-connection", 6),
    ("keyward-service", 7),
    ("keyward-client", 8),
    ("keyward-server-aws", 9),
    ("keyward-server-grpc", 9),
    ("keyward-server-kmip", 9),
    ("keyward-terminal", 9),
    ("keyward-load", 9),
    ("keyward-relay", 9),
    ("keyward-s3", 9),
    ("vault-of-files", 9),
    ("keyward-fit", 10),
    ("keyward-roots", 10),
    ("keyward-node", 11),
    ("keyward-kubernetes", 10),
    ("keyward-tang", 10),
    ("keyward-commands", 11),
    ("keyward-backup", 12),
    ("keyward-ui", 12),
    ("keyward-host", 13),
    ("keyward-dev", 13),
    ("keyward-drill", 14),
    ("keyward", 15),
    // Can depend on everything, and nothing depends on it.
    ("keyward-sim", 16),
];

/// Dependencies on lower layers that are forbidden all the same.
const FORBIDDEN: &[(&str, &str, &str)] = &[
    ("keyward-model", "tokio", "the model does no I/O"),
    ("keyward-founding", "tokio", "the simulator delivers its messages"),
    ("keyward-splits", "tokio", "the simulator delivers its messages"),
    ("keyward-state", "tokio", "apply is a pure function"),
    ("keyward-state", "keyward-env", "the state reads no clock"),
    ("keyward-state", "keyward-hsm", "the state holds only sealed keys"),
    ("keyward-check", "keyward-env", "a history is checked without a clock"),
    ("keyward-check", "keyward-state", "checkers do not depend on the implementation"),
    ("keyward-audit", "keyward-hsm", "audit records contain no secrets"),
    ("keyward-trail", "keyward-hsm", "audit records contain no secrets"),
    ("keyward-hsm", "cryptoki", "vendors' modules run in child processes"),
    ("keyward-hsm", "tokio", "the cryptographic boundary does no networking"),
    ("keyward-snapshot", "tokio", "a format reads no clock and no network"),
    ("keyward-backup-file", "tokio", "a format reads no clock and no network"),
    ("keyward-kmip", "tokio", "a format reads no clock and no network"),
    ("keyward-regions", "keyward-hsm", "the service calls the HSM"),
    ("keyward-service", "tonic", "the operations know no protocol"),
    ("keyward-service", "keyward-proto", "the operations know no protocol"),
    ("keyward-connection", "tonic", "every protocol uses it"),
    ("keyward-xks", "keyward-credentials", "a key store never uses the node's own credentials"),
    ("keyward-oidc", "tokio", "a token is verified without a clock or a network"),
    ("keyward-node", "clap", "the daemon reads no command line"),
    ("keyward", "keyward-s3", "the S3 server is a binary of its own"),
];

fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo metadata");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    list(&metadata["packages"]).to_vec()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

#[test]
fn crates_depend_on_lower_layers_only() {
    let packages = packages();
    assert_eq!(packages.len(), LAYERS.len(), "a crate is missing in LAYERS");
    let layer = |name: &str| LAYERS.iter().find(|(n, _)| *n == name).map(|(_, layer)| *layer);
    let mut checked = 0;
    for package in &packages {
        let name = package["name"].as_str().expect("a name");
        let own = layer(name).unwrap_or_else(|| panic!("{name} has no layer"));
        for dependency in list(&package["dependencies"]) {
            let target = dependency["name"].as_str().expect("a name");
            let built = dependency["kind"].as_str() != Some("dev");
            for (from, to, why) in FORBIDDEN {
                let crossed = built && name == *from && target == *to;
                assert!(!crossed, "{name} must not depend on {target}: {why}");
            }
            // Tests can depend on higher layers.
            if let Some(below) = layer(target).filter(|_| built) {
                checked += 1;
                assert!(below < own, "{name} (layer {own}) depends on {target} (layer {below})");
            }
        }
    }
    assert!(checked > 10, "the dependencies were not read");
}

#[test]
fn no_client_reaches_the_server_through_any_crate() {
    let packages = packages();
    let is_in = |package: &Value, group: &str| {
        package["manifest_path"].as_str().expect("a path").contains(&format!("/crates/{group}/"))
    };
    let may_reach = ["server", "lab", "keyward", "support/features"];
    let mut checked = 0;
    for client in packages.iter().filter(|it| !may_reach.iter().any(|group| is_in(it, group))) {
        let mut reached = vec![client];
        while let Some(package) = reached.pop() {
            assert!(!is_in(package, "server"), "{} reaches {}", client["name"], package["name"]);
            for used in list(&package["dependencies"]).iter().filter(|it| it["kind"] != "dev") {
                let name = &used["name"];
                assert!(
                    !name.as_str().expect("a name").starts_with("openraft") && name != "rocksdb",
                    "{} reaches {name}",
                    client["name"]
                );
                reached.extend(packages.iter().find(|it| it["name"] == *name));
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "the dependencies were not read");
}

#[test]
fn support_and_contract_lie_below_the_client() {
    let layer = |name: &Value| LAYERS.iter().find(|it| *name == it.0).expect("a layer").1;
    let is_shared = |package: &&Value| {
        let path = package["manifest_path"].as_str().expect("a path");
        path.contains("/crates/support/") || path.contains("/crates/contract/")
    };
    let packages = packages();
    let highest = packages.iter().filter(is_shared).max_by_key(|it| layer(&it["name"]));
    let name = &highest.expect("a crate")["name"];
    assert!(layer(name) < layer(&"keyward-client".into()), "{name} belongs in crates/tools");
}

#[test]
fn the_tests_of_every_crate_give_libraries_the_same_features() {
    let packages = packages();
    let (features, others): (Vec<_>, Vec<_>) =
        packages.iter().partition(|package| package["name"] == "keyward-features");
    let listed = list(&features[0]["dependencies"]);
    for package in others {
        let (name, dependencies) = (&package["name"], list(&package["dependencies"]));
        let own = dependencies.iter().find(|it| it["name"] == "keyward-features");
        let own = own.unwrap_or_else(|| panic!("{name} needs the dev-dependency keyward-features"));
        // The simulator is not shipped, and `cargo run` should reuse the build of its tests.
        assert!(own["kind"] == "dev" || name == "keyward-sim", "{name} would ship every library");
        for library in dependencies.iter().filter(|it| it["path"].is_null()) {
            let covers = |entry: &Value| {
                entry["name"] == library["name"]
                    && (entry["kind"] == "build") == (library["kind"] == "build")
                    && list(&library["features"])
                        .iter()
                        .all(|it| list(&entry["features"]).contains(it))
            };
            assert!(
                listed.iter().any(covers),
                "add {} with the features that {name} uses to crates/support/features/Cargo.toml",
                library["name"]
            );
        }
    }
}

/// The modules of `keyward-service`, from the bottom. Those in one line do not use each other.
const SERVICE_MODULES: &[&[&str]] = &[
    &["errors", "digest", "emulation", "compute", "buckets", "fuzz"],
    &["resolve"],
    &["audit", "messages"],
    &["host", "access"],
    &["searches", "quota", "certificates", "faults", "issuers", "key_stores"],
    &["usage", "trails", "identities"],
    &["links"],
    &["keys", "cluster", "secrets"],
    &["analysis"],
    // These only compose the parts, and are one unit: `Kms` holds the pipeline's counters.
    &[
        "kms",
        "pipeline",
        "peer",
        "housekeeping",
        "history",
        "multiplex",
        "readiness",
        "formats",
        "lib",
    ],
];

/// The same for `keyward-node`.
const NODE_MODULES: &[&[&str]] = &[
    &["files", "fuzz", "notify", "metric_help", "health", "targets", "retired", "data_version"],
    &["config", "usage_metrics"],
    &["splits_file"],
    &["aws_certificate", "credentials", "development", "outbound", "rehearsal", "reserve", "roots"],
    &["issuer_client", "store_connector", "node_key", "observe"],
    &["unlock"],
    &["setup", "unwritable", "watch"],
    &["recovery_key"],
    &["founder"],
    &["bootstrap"],
    &["server"],
    &["lib"],
];

#[test]
fn the_parts_of_the_service_form_no_cycle() {
    check_modules("service", SERVICE_MODULES);
}

#[test]
fn the_modules_of_the_node_form_no_cycle() {
    check_modules("node", NODE_MODULES);
}

/// Checks that the modules of a crate in `crates/server` use only those of earlier lines.
fn check_modules(name: &str, lines: &[&[&str]]) {
    let layer = |module: &str| {
        let found = lines.iter().position(|line| line.contains(&module));
        found.unwrap_or_else(|| panic!("add {module} to the modules of {name}"))
    };
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../server/{name}/src"));
    let (mut paths, mut checked) = (vec![source.clone()], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths
                .extend(path.read_dir().expect("a directory").map(|it| it.expect("a file").path()));
            continue;
        }
        let name = path.strip_prefix(&source).expect("a source file").to_string_lossy();
        let own = name.split(['/', '.']).next().expect("a module");
        let text = std::fs::read_to_string(&path).expect("a source file");
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            assert!(name.contains('/') || !line.starts_with("use super::"), "{name}: use crate::");
            for rest in line.split("crate::").skip(1) {
                let list = rest.strip_prefix('{').and_then(|it| it.split_once('}'));
                for path in list.map_or(vec![rest], |(list, _)| list.split(", ").collect()) {
                    let used = path.split(|c: char| !c.is_alphanumeric() && c != '_').next();
                    let used = used.expect("a module");
                    let is_top = layer(own) == lines.len() - 1;
                    assert!(
                        is_top || used == own || layer(used) < layer(own),
                        "{name} uses {used}"
                    );
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 100, "the sources were not read");
}
