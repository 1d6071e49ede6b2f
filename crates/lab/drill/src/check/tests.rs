use crate::definition::Drill;

const VALID: &str = r#"
name = "leader-kill"
duration = "10s"
topology = { regions = ["us-east-1"], nodes = 3 }
[[key]]
name = "orders"
regions = ["us-east-1"]
[[load]]
name = "app"
region = "us-east-1"
key = "orders"
rate = 50
[[step]]
at = "3s"
run = "dev fault kill us-east-1/{leader}"
[[step]]
name = "named"
at = "1s"
run = "key set-description {orders} 'two words'"
[[promise]]
name = "nobody notices"
load = "app"
outage_max = "1s"
[[principal]]
name = "clerk"
[[file]]
name = "a.tar"
bytes = 10
"#;

const ATTACHED: &str = r#"
name = "ours"
duration = "10s"
[attach]
allow = ["key disable", "pull-plug"]
[[attach.command]]
name = "pull-plug"
run = "ssh kms-2 poweroff -f"
[[attach.region]]
name = "us-east-1"
endpoints = ["kms-1:7100", "kms-2:7100"]
ca = "ca.pem"
certificate = "app.pem"
private_key = "app.key"
operator_certificate = "op.pem"
operator_key = "op.key"
[[key]]
name = "orders"
id = "alias/rehearsal"
regions = ["us-east-1"]
[[load]]
name = "app"
region = "us-east-1"
key = "orders"
rate = 5
[[step]]
at = "1s"
run = "key disable {orders}"
[[step]]
at = "2s"
command = "pull-plug"
"#;

/// Returns the errors of an invalid file.
fn errors(text: &str) -> String {
    Drill::parse("x.toml", text).map(|_| ()).expect_err("an invalid file").to_string()
}

/// Replaces a part of a valid file, and checks that the errors contain the expected text.
fn check_errors(valid: &str, cases: &[(&str, &str, &str)]) {
    let mut unexpected = String::new();
    for (from, to, expected) in cases {
        assert!(valid.contains(from), "{from}");
        let errors = errors(&valid.replacen(from, to, 1));
        if !errors.contains(expected) {
            unexpected += &format!("\n{from} -> {to}: {errors}");
        }
    }
    assert!(unexpected.is_empty(), "{unexpected}");
}

#[test]
fn orders_the_steps_of_a_valid_drill_by_time() {
    let drill = Drill::parse("x.toml", VALID).unwrap_or_else(|errors| panic!("{errors}"));
    let steps = drill.steps();
    assert_eq!(steps.len(), 2);
    assert_eq!(steps[0].name.as_deref(), Some("named"));
    let drill = Drill::parse("x.toml", ATTACHED).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(drill.regions(), ["us-east-1"]);
}

#[test]
fn errors_in_key_stores() {
    let valid = crate::shipped::text("key-store").expect("a shipped drill");
    let (store, gone) = ("key_store = \"vault\"", "key_store = \"vault\"\nbecomes = \"gone\"");
    let regions = "regions = [\"us-east-1\"]\nkey_store";
    let changes =
        "[[changes]]\nname = \"c\"\nregion = \"us-east-1\"\nkey = \"secrets\"\nrate = 1\n[[step]]";
    check_errors(
        valid,
        &[
            (store, "key_store = \"valt\"", "did you mean vault?"),
            (gone, "key_store = \"safe\"\nbecomes = \"gone\"", "unknown key store 'safe'"),
            (gone, store, "key_store needs becomes"),
            (gone, "run = \"key list\"\nbecomes = \"gone\"", "becomes needs key_store"),
            (gone, "finalize = true", "key stores and upgrades exclude each other"),
            (gone, "run = \"key show {valt}\"", "did you mean {vault}?"),
            ("\"gone\"", "\"gone\"\nrun = \"key list\"", "a step needs exactly one action"),
            ("\"gone\"", "\"lost\"", "expected one of `healthy`, `slow`, `gone`, `wrong`"),
            ("\"gone\"", "\"gone\"\ndelay = \"1s\"", "delay has no effect"),
            ("delay = \"1s\"", "delay = \"late\"", "for example 500ms"),
            ("name = \"vault\"", "name = \"orders\"", "duplicate name 'orders'"),
            ("name = \"vault\"", "name = \"\"", "has 1 to 256 characters"),
            (regions, "regions = []\nkey_store", "can only be in the Region of its key store"),
            ("[[step]]", changes, "has no rotation period"),
        ],
    );
    let added = "[[key_store]]\nname = \"vault\"\nregion = \"us-east-1\"\n[[key]]";
    check_errors(ATTACHED, &[("[[key]]", added, "cannot add a key store")]);
}

#[test]
fn errors_in_the_steps_of_an_upgrade() {
    let run = "run = \"dev fault kill us-east-1/{leader}\"";
    check_errors(
        VALID,
        &[
            (run, "upgrade = 4", "15:11: us-east-1 has no node 4"),
            (run, "upgrade = 1\ndowngrade = 2", "a step needs exactly one action"),
            (run, "run = \"key list\"\nfinalize = true", "a step needs exactly one action"),
            (run, "finalize = true\nkill = true", "kill needs upgrade or downgrade"),
            ("duration =", "after_last_step = \"soon\"\nduration =", "3:19:"),
        ],
    );
    check_errors(ATTACHED, &[("command = \"pull-plug\"", "upgrade = 1", "cannot upgrade")]);
}

#[test]
fn errors_have_a_position_and_a_fix() {
    check_errors(
        VALID,
        &[
            ("rate = 50", "rates = 50", "12:1: unknown field `rates`"),
            ("rate = 50", "rate = -1", "rate -1 is out of range"),
            (
                "rate = 50",
                "rate = 50\n[[changes]]\nname = \"c\"\nregion = \"us-east-1\"\nkey = \"orders\"\nrate = 1\nuntil = \"1h\"",
                "18:9: 1h is after the end of the drill",
            ),
            ("rate = 50", "", "9:8: load app has no rate and no program"),
            ("rate = 50", "rate = 50\nprogram = [\"x\"]", "rate and program exclude each other"),
            ("rate = 50", "rate = 50\nnodes = [4]", "us-east-1 has no node 4"),
            ("rate = 50", "rate = 50\nprincipal = \"clerc\"", "did you mean clerk?"),
            ("\"3s\"", "\"30s\"", "14:6: 30s is after the end of the drill"),
            ("\"3s\"", "\"soon\"", "14:6:"),
            ("us-east-1/{leader}", "us-east-1/4", "15:7: us-east-1 has no node 4"),
            ("us-east-1/{leader}", "us-east-2/1", "Region us-east-2"),
            ("fault kill", "fault kil", "15:7: unrecognized subcommand 'kil'"),
            ("fault kill us-east-1/{leader}", "up", "15:7: drills do not support this command"),
            ("{orders}", "{order}", "did you mean {orders}?"),
            (
                "run = \"dev fault kill us-east-1/{leader}\"",
                "command = \"pull-plug\"",
                "custom commands need [attach]",
            ),
            ("run = \"dev fault kill us-east-1/{leader}\"", "", "a step needs exactly one action"),
            ("at = \"3s\"", "at = \"3s\"\nsave_stdout = \"/etc/x\"", "not a plain file name"),
            (
                "at = \"3s\"",
                "at = \"3s\"\nexpect_error = \"X\"\nexpect_stderr = \"y\"",
                "expect_error and expect_stderr exclude each other",
            ),
            ("load = \"app\"", "load = \"ap\"", "did you mean app?"),
            ("load = \"app\"", "region = \"us-east-1\"", "outage_max needs load, and no region"),
            ("key = \"orders\"", "key = \"order\"", "11:7: unknown key 'order'"),
            ("nodes = 3", "nodes = 9", "9 nodes are not supported: use 1 to 5"),
            ("nodes = 3", "nodes = 3, root_grace = \"0s\"", "at least 1s"),
            ("outage_max = \"1s\"", "until = \"1s\"", "a promise needs exactly one limit"),
            (
                "outage_max = \"1s\"",
                "outage_max = \"1s\"\np99_max = \"1s\"",
                "a promise needs exactly one limit",
            ),
            (
                "outage_max = \"1s\"",
                "from = \"3s\"\nuntil = \"2s\"\noutage_max = \"1s\"",
                "until is not after from",
            ),
            ("outage_max = \"1s\"", "last_success_max = \"1s\"", "last_success_max needs after"),
            (
                "outage_max = \"1s\"",
                "after = \"name\"\nlast_success_max = \"1s\"",
                "did you mean named?",
            ),
            (
                "load = \"app\"\noutage_max = \"1s\"",
                "region = \"us-east-1\"\nrpo_max = 0",
                "rpo_max needs changes in us-east-1",
            ),
            ("duration = \"10s\"", "duration = \"2h\"", "3:12:"),
            ("\"a.tar\"", "\"../a.tar\"", "not a plain file name"),
            ("name = \"clerk\"", "name = \"orders\"", "duplicate name 'orders'"),
            (
                "regions = [\"us-east-1\"]\n[[load]]",
                "regions = []\n[[load]]",
                "add at least one Region",
            ),
            ("topology = { regions = [\"us-east-1\"], nodes = 3 }", "", "the drill has no Regions"),
        ],
    );
}

#[test]
fn an_existing_deployment_allows_only_listed_commands() {
    check_errors(
        ATTACHED,
        &[
            (
                "run = \"key disable",
                "run = \"key enable",
                "this deployment does not allow 'key enable'",
            ),
            ("run = \"key disable", "run = \"key enable", "28:7:"),
            (
                "run = \"key disable",
                "run = \"key enable",
                "add \"key enable\" to allow in [attach]",
            ),
            ("\"key disable\", \"pull-plug\"", "\"key disable\"", "does not allow 'pull-plug'"),
            (
                "\"key disable\", \"pull-plug\"",
                "\"key disabel\", \"pull-plug\"",
                "5:10: 'key disabel' is neither a keyward command",
            ),
            (
                "\"key disable\", \"pull-plug\"",
                "\"key disabel\", \"pull-plug\"",
                "did you mean key disable?",
            ),
            ("\"key disable\", \"pull-plug\"", "\"\", \"pull-plug\"", "would allow every command"),
            ("command = \"pull-plug\"", "command = \"pull-plugs\"", "did you mean pull-plug?"),
            ("command = \"pull-plug\"", "run = \"dev fault heal\"", "dev fault is not available"),
            ("id = \"alias/rehearsal\"\n", "", "a drill creates no keys in an existing deployment"),
            ("ca = \"ca.pem\"\n", "", "us-east-1 has no endpoints or no credentials"),
            (
                "ca = \"ca.pem\"\n",
                "ca = \"ca.pem\"\nenv_prefix = \"X_\"\n",
                "env_prefix excludes endpoints and certificate files",
            ),
            ("operator_key = \"op.key\"\n", "", "the report cannot be signed"),
            ("rate = 5", "rate = 5\nnodes = [3]", "us-east-1 has no node 3"),
            (
                "rate = 5",
                "rate = 5\n[[changes]]\nname = \"c\"\nregion = \"us-east-1\"\nkey = \"orders\"\nrate = 1",
                "does not allow 'key enable-rotation'",
            ),
            ("[[step]]", "[[principal]]\nname = \"clerk\"\n[[step]]", "creates no principals"),
            (
                "duration = \"10s\"",
                "duration = \"10s\"\ntopology = { regions = [\"eu-west-1\"], nodes = 1 }",
                "topology and [attach] exclude each other",
            ),
            (
                "[[step]]\nat = \"1s\"\nrun = \"key disable {orders}\"",
                "[[step]]\nat = \"1s\"\nmetric = \"x\"",
                "metric is not available in an existing deployment",
            ),
        ],
    );
}

#[test]
fn errors_in_protocols() {
    check_errors(
        VALID,
        &[
            ("rate = 50", "rate = 50\nprotocol = \"rest\"", "expected `grpc` or `aws`"),
            ("rate = 50", "rate = 50\nhttp = \"2\"", "add protocol = \"aws\""),
            ("rate = 50", "rate = 50\nprotocol = \"aws\"\nhttp = \"3\"", "expected `1.1` or `2`"),
            ("rate = 50", "program = [\"a\"]\nprotocol = \"aws\"", "exclude each other"),
            ("[[file]]", "aws_credentials = \"a\"\n[[file]]", "needs [attach]"),
        ],
    );
    let (urls, file) = ("aws_endpoints = [\"https://kms\"]\n", "aws_credentials = \"a\"\n");
    let valid = ATTACHED
        .replace("[[key]]", &format!("{urls}{file}aws_ca = \"b\"\n[[key]]"))
        .replace("rate = 5", "rate = 5\nprotocol = \"aws\"");
    Drill::parse("x.toml", &valid).unwrap_or_else(|errors| panic!("{errors}"));
    check_errors(
        &valid,
        &[
            (urls, "", "us-east-1 has no aws_endpoints"),
            (file, "", "us-east-1 has no aws_credentials"),
            ("https://", "", "has no known scheme"),
            ("https://", "http://", "aws_ca needs https://"),
            ("rate = 5", "rate = 5\nnodes = [2]", "has no node 2"),
            ("\"aws\"", "\"grpc\"", "no load uses these aws_endpoints"),
            ("\"aws\"", "\"grpc\"", "no load uses these aws_credentials"),
        ],
    );
}
