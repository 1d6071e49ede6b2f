//! The `keyward` command line: files, configuration, output, exit status, and errors that name the
//! next step.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

use crate::bounds::{either, scenarios};
use crate::patient::create_key;
use crate::rejections::http_get;
use crate::support::skip::skip;
use crate::support::{KEYWARD, PATIENCE, Region, roots_of, signal, wait_until};

/// Runs a command, and expects an error that contains `words`.
fn expect_error(command: &mut Command, words: &[&str]) {
    let output = command.output().expect("keyward runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{command:?} succeeded");
    for word in words {
        assert!(error.contains(word), "{command:?} does not say {word:?}: {error}");
    }
    assert!(!error.contains("panicked"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_of_any_size_decrypt_and_damaged_files_are_rejected() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let path = |name: &str| region.dir.path().join(name).display().to_string();
    let (input, sealed, opened) = (path("in"), path("in.kwd"), path("out"));
    for (bytes, signed) in
        [(0, false), (1, true), (65536, false), (65537, true), (9_000_000, false)]
    {
        let content: Vec<u8> = (0..bytes).map(|i: u32| (i.wrapping_mul(31) >> 3) as u8).collect();
        fs::write(&input, &content).expect("written");
        let mut arguments =
            vec!["file", "encrypt", "--key-id", &key, &input, "--context", "a=b", "--force"];
        if !signed {
            arguments.push("--unsigned");
        }
        region.run_ok(&arguments);
        region.run_ok(&["file", "decrypt", &sealed, "-o", &opened, "--force", "--context", "a=b"]);
        assert!(fs::read(&opened).expect("read") == content, "{bytes} bytes");
        let shown = region.run_ok(&["file", "show", &sealed]);
        assert!(shown.contains(if signed { "0x0578" } else { "0x0478" }), "{shown}");
    }
    let run_err = |arguments: &[&str], word: &str| {
        let output = region.run(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(word), "{arguments:?}: {error}");
    };
    run_err(&["file", "decrypt", &sealed, "-o", &opened], "--force");
    run_err(&["file", "decrypt", &sealed, "-o", &path("o2"), "--context", "a=c"], "context");
    let mut damaged = fs::read(&sealed).expect("read");
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let broken = path("broken.kwd");
    fs::write(&broken, &damaged).expect("written");
    run_err(&["file", "decrypt", &broken], "frame");
    assert!(!region.dir.path().join("broken").exists(), "nothing is left behind");
    damaged.truncate(middle);
    damaged[middle - 1] ^= 1;
    fs::write(&broken, &damaged).expect("written");
    run_err(&["file", "decrypt", &broken], "frame");
    run_err(&["file", "decrypt", &input], ".kwd");
    region.run_ok(&["key", "disable", &key]);
    run_err(&["file", "decrypt", &sealed, "-o", &path("o3")], "DisabledException");

    let ready = http_get(region.port_base + 101, "/readyz");
    assert!(ready.starts_with("HTTP/1.1 200") && ready.ends_with("ready\n"), "{ready}");
    assert!(http_get(region.port_base + 101, "/livez").starts_with("HTTP/1.1 200"));
    region.run_ok(&["cluster", "status"]);
    region.run_ok(&["user", "list"]);
    let metrics = http_get(region.port_base + 101, "/metrics");
    for name in [
        "keyward_calls_total",
        "keyward_calls_total{operation=\"operator:ClusterStatus\"",
        "keyward_calls_total{operation=\"iam:ListUsers\"",
        "keyward_call_seconds_bucket",
        "keyward_raft_term",
        "keyward_raft_is_leader 1",
        "keyward_raft_applied_index",
        "keyward_lease_serving 1",
        "keyward_unsealed_keys",
        "keyward_build_info{version=",
        "keyward_disk_free_bytes{directory=\"audit\"}",
        "keyward_log_lines_lost_total 0",
        "process_resident_memory_bytes",
    ] {
        assert!(metrics.contains(name), "{name} is not in the metrics");
    }
    for line in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').expect("a type");
        assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
        assert!(metrics.contains(&format!("# HELP {name} ")), "{name} has no help");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_start_reports_why_and_exits() {
    let mut region = Region::start(2);
    region.wait_serving(2).await;
    let config = region.config(2);
    let server = |config: &std::path::Path| {
        let mut command = Command::new(KEYWARD);
        command.args(["server", "--config"]).arg(config);
        command
    };
    // The port is in use, because the node is running.
    expect_error(&mut server(&config), &["cannot listen", "another process"]);
    region.stop(2);
    let good = fs::read_to_string(&config).expect("read");
    let with = |from: &str, to: &str| {
        assert!(good.contains(from), "{from}");
        fs::write(&config, good.replace(from, to)).expect("written");
    };
    with("[tls]", "[tls]\ncolour = \"red\"");
    expect_error(&mut server(&config), &["unknown field `colour`", "line", "next:"]);
    with("[regions]", "[regions]\nchange_delay_seconds = 5");
    expect_error(&mut server(&config), &["only for `keyward dev up`", "next:"]);
    // The data directory of another node.
    region.stop(1);
    with("data = \"data\"", "data = \"../node-1/data\"");
    expect_error(&mut server(&config), &["belongs to node 1", "this is node 2"]);
    region.start_node(1);
    // Nodes with different timers could serve stale state.
    with("timers = \"default\"", "timers = \"quick\"");
    expect_error(&mut server(&config), &["timers"]);
    with("region = \"eu-west-1\"", "region = \"us-east-1\"");
    expect_error(&mut server(&config), &["belongs to Region eu-west-1"]);
    fs::write(&config, &good).expect("written");
    // A root key that other users can read, and a missing one.
    let root = region.node_dir(2).join("root.key");
    let set_mode = |mode| {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(&root, fs::Permissions::from_mode(mode)).expect("set");
    };
    set_mode(0o644);
    expect_error(&mut server(&config), &["0644", "chmod 600"]);
    set_mode(0o600);
    let kept = fs::read(&root).expect("read");
    fs::remove_file(&root).expect("removed");
    expect_error(&mut server(&config), &["root.key", "does not exist"]);
    fs::write(&root, kept).expect("written");
    set_mode(0o600);
    // The node starts again with its original files.
    region.start_node(2);
    region.wait_serving(2).await;
    let check = region.run_ok(&["config", "check", "--config", &config.display().to_string()]);
    assert!(check.contains("eu-west-1"), "{check}");
    for shell in ["bash", "zsh", "fish"] {
        assert!(region.run_ok(&["completions", shell]).contains("keyward"));
    }
    let dead = region.run(&["key", "list", "--endpoint", "127.0.0.1:1"]);
    let error = String::from_utf8_lossy(&dead.stderr).into_owned();
    assert!(error.contains("nothing listens there") && error.contains("next:"), "{error}");
}

/// A node with a full disk rejects calls or exits, and reports why. No acknowledged change is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_reported_and_loses_no_acknowledged_key() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    region.stop(1);
    let data = region.node_dir(1).join("data");
    let moved = region.dir.path().join("moved");
    fs::rename(&data, &moved).expect("moved");
    fs::create_dir(&data).expect("created");
    let mounted = Command::new("mount")
        .args(["-t", "tmpfs", "-o", "size=64m", "tmpfs"])
        .arg(&data)
        .status()
        .is_ok_and(|status| status.success());
    if !mounted {
        skip("a small file system cannot be mounted here: that needs root");
        return;
    }
    let copied = Command::new("cp").arg("-a").arg(moved.join(".")).arg(&data).status();
    assert!(copied.is_ok_and(|status| status.success()));
    // The audit trail stays on the large disk. `audit.rs` fills the trail's disk.
    let audit = format!("[audit]\ndirectory = \"{}\"", moved.join("audit").display());
    let config = fs::read_to_string(region.config(1)).expect("read");
    fs::write(region.config(1), config.replace("[audit]", &audit)).expect("written");
    region.start_node(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let mut kept = vec![create_key(&client).await.expect("a key")];
    let ballast = data.join("ballast");
    drop(
        Command::new("dd")
            .args(["if=/dev/zero", "bs=64k"])
            .arg(format!("of={}", ballast.display()))
            .output(),
    );
    let mut rejected = false;
    // RocksDB allocates space in advance. These keys of 32 KiB each need more than the whole disk.
    for _ in 0..2100 {
        let description = Some("\u{1F511}".repeat(8192));
        let request = keyward_proto::v1::CreateKeyRequest { description, ..Default::default() };
        match client.key_once(request, |mut c, r| async move { c.create_key(r).await }).await {
            Ok(created) => kept.push(created.key_metadata.expect("a key").key_id),
            Err(_) => {
                rejected = true;
                break;
            }
        }
    }
    assert!(rejected, "no call was rejected although the disk is full");
    fs::remove_file(&ballast).expect("removed");
    region.kill(1);
    let log = region.log(1);
    assert!(log.contains("No space left on device"), "{log}");
    region.start_node(1);
    region.wait_serving(1).await;
    let listed = region.run_ok(&["key", "list", "--output", "json"]);
    for key in kept {
        assert!(listed.contains(&key), "{key} was acknowledged and is lost");
    }
    region.stop(1);
    let unmounted = Command::new("umount").arg(&data).status();
    assert!(unmounted.is_ok_and(|status| status.success()));
}

/// A root that is protected by a passphrase, which the node reads from a credential file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_passphrase_root_opens_only_with_its_passphrase() {
    use std::os::unix::process::ExitStatusExt;

    let region = Region::start(1);
    let dir = region.dir.path().join("passphrase-node");
    fs::create_dir(&dir).expect("created");
    let good = fs::read_to_string(region.config(1)).expect("read");
    let text = good
        .replace("data = \"data\"", &format!("data = \"{}\"", dir.join("data").display()))
        .replace(
            &region.port_base.saturating_add(1).to_string(),
            &(region.port_base + 5).to_string(),
        )
        .replace(&(region.port_base + 101).to_string(), &(region.port_base + 105).to_string())
        .replace(&(region.port_base + 111).to_string(), &(region.port_base + 115).to_string());
    let start = text.find("[root]").expect("a root");
    let end = text[start + 1..].find('[').map_or(text.len(), |at| start + 1 + at);
    let section = "[root]\nprovider = \"passphrase\"\nparams = \"passphrase-node.params\"\n\
                   credential = \"passphrase-node.secret\"\n\n";
    let config = region.node_dir(1).join("passphrase-node.toml");
    fs::write(&config, format!("{}{section}{}", &text[..start], &text[end..])).expect("written");
    let secret = region.node_dir(1).join("passphrase-node.secret");
    fs::write(&secret, "a long enough passphrase\n").expect("written");
    let server = || {
        let mut command = Command::new(KEYWARD);
        command.args(["server", "--config"]).arg(&config).stderr(std::process::Stdio::piped());
        command
    };
    for _ in 0..2 {
        // The first start creates the root, the second one opens it.
        let mut child = server().spawn().expect("a node");
        crate::support::wait_until("the node is up", PATIENCE, async || {
            std::net::TcpStream::connect(("127.0.0.1", region.port_base + 5)).is_ok()
                && region.node_dir(1).join("passphrase-node.params").exists()
                && dir.join("data/state").exists()
        })
        .await;
        let pid = rustix::process::Pid::from_raw(child.id().cast_signed()).expect("a process id");
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("a signal");
        let status = child.wait().expect("the node exits");
        assert!(status.success() && status.signal().is_none(), "{status}");
    }
    fs::write(&secret, "another long passphrase\n").expect("written");
    expect_error(&mut server(), &["wrong passphrase"]);
    fs::remove_file(&secret).expect("removed");
    expect_error(&mut server(), &["passphrase-node.secret", "does not exist"]);
    let shown =
        fs::read_to_string(region.node_dir(1).join("passphrase-node.params")).expect("read");
    assert!(shown.contains("argon2id") && !shown.contains("passphrase\n"), "{shown}");
}

/// Exit status and errors are as described in docs/operate/README.md, "Scripts".
async fn commands_return_the_documented_exit_status_and_errors() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let dir = region.dir.path().display().to_string();
    let run_err = |arguments: &[&str]| {
        let output = region.run(&[arguments, &["--output", "json"]].concat());
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        let error: Value = serde_json::from_str(&text).unwrap_or_else(|e| panic!("{e}: {text}"));
        (output.status.code().expect("a status"), error["Error"].clone())
    };
    let (status, error) = run_err(&["key", "show", "alias/nobody"]);
    assert_eq!((status, &error["Code"]), (3, &Value::from("NotFoundException")), "{error}");
    assert!(error["Next"].as_str().is_some_and(|next| next.contains("key list")), "{error}");
    for (arguments, words) in [
        (&["key", "show"][..], "required"),
        (&["key", "encrypt", &key, "--context", "a=1", "--context", "a=2"], "'a' twice"),
        (&["key", "list", "--endpoint", "https://localhost:1"], "host:port"),
        (&["key", "list", "--endpoint", "localhost"], "host:port"),
        (&["key", "create", "--alias", "no-alias"], "alias/"),
        (&["cluster", "join", "keyward-invite-1.secret"], "secret"),
        (&["dev", "up", "--data", &dir, "--port-base", "1024"], "--port-base"),
    ] {
        let (status, error) = run_err(arguments);
        let message = error["Message"].as_str().expect("a message");
        assert!(status == 2 && message.contains(words), "{arguments:?} returns {status}: {error}");
    }
    for variable in ["KEYWARD_ENDPOINTS", "KEYWARD_CA", "KEYWARD_CERT", "KEYWARD_KEY"] {
        let mut command = region.command(&["key", "list"]);
        let output = command.env_remove(variable).output().expect("keyward runs");
        assert_eq!(output.status.code(), Some(2), "without {variable}");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(variable) && !error.contains("dev env"), "{error}");
    }
    // Only somebody who has named no Region is pointed to a development Region.
    let mut command = region.command(&["key", "list"]);
    expect_error(command.env_remove("KEYWARD_ENDPOINTS").env_remove("KEYWARD_CA"), &["dev env"]);
    let other_key = region.pki("operator.key").display().to_string();
    let (status, error) = run_err(&["key", "list", "--key", &other_key]);
    assert!(status == 2 && error["Message"].to_string().contains("does not match"), "{error}");
    // The error names the command that lists what exists.
    for (arguments, command) in [
        (&["principal", "disable", "arn:aws:iam::111122223333:user/nobody"][..], "principal list"),
        (&["cluster", "remove", "9"], "cluster status"),
        (&["region", "forget", "mars-north-1"], "region status"),
        (&["quota", "delete", "--account", "111122223333"], "quota list"),
    ] {
        let (status, error) = run_err(arguments);
        assert!(status == 3 && error.to_string().contains(command), "{arguments:?}: {error}");
    }
    // No key is created if its alias is taken.
    region.run_ok(&["alias", "create", "alias/taken", &key]);
    let keys = region.run_ok(&["key", "list"]);
    assert_eq!(run_err(&["key", "create", "--alias", "alias/taken"]).0, 3);
    assert_eq!(region.run_ok(&["key", "list"]), keys);
    // No node responds any more.
    region.pause(1);
    let (status, error) = run_err(&["--timeout", "1", "key", "create"]);
    assert_eq!((status, &error["OutcomeUnknown"]), (4, &Value::from(true)), "{error}");
    let (status, error) = run_err(&["--timeout", "1", "key", "list"]);
    assert_eq!((status, &error["Retryable"]), (1, &Value::from(true)), "{error}");
    region.resume(1);

    // A development Region starts although its operator's certificate has expired. If it cannot
    // start, it reports that at once.
    region.run_ok(&["dev", "clock", "advance", "100d"]);
    region.stop(1);
    let root = region.node_dir(1).join("root.key");
    let up = |mode| {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(&root, fs::Permissions::from_mode(mode)).expect("set");
        let began = RealEnv.boot_now();
        let mut up = region.command(&["dev", "up", "--data", &dir]);
        let mut up = up.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("keyward runs");
        let mut lines = BufReader::new(up.stdout.take().expect("a standard output")).lines();
        let is_up = lines.any(|line| line.is_ok_and(|line| line.contains("is up")));
        signal(&up, rustix::process::Signal::TERM);
        assert_eq!(up.wait().expect("keyward dev up exits").success(), is_up);
        // Either is less than the two minutes for which the command waits for a node.
        assert!(RealEnv.boot_now() - began < Duration::from_secs(either(20, 100)));
        is_up
    };
    assert!(!up(0o644) && up(0o600));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_output_is_an_error_and_control_characters_are_escaped() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let path = |name: &str| region.dir.path().join(name).display().to_string();
    let (plain, blob, data) = (path("plain"), path("blob"), region.dir.path().display());
    fs::write(&plain, "plaintext").expect("written");
    fs::write(&blob, region.run_ok(&["key", "encrypt", &key, &plain])).expect("written");
    let (data, config) = (data.to_string(), region.config(1).display().to_string());
    let commands: [&[&str]; 12] = [
        &["key", "encrypt", &key, &plain],
        &["key", "decrypt", &blob],
        &["key", "re-encrypt", &key, &blob],
        &["key", "data-key", &key],
        &["key", "random"],
        &["key", "list"],
        &["file", "encrypt", "--key-id", &key, &plain, "-o", "-"],
        &["snapshot", "save", "-"],
        &["config", "check", "--config", &config],
        &["dev", "env", "--data", &data],
        &["completions", "bash"],
        &["--help"],
    ];
    let run = |arguments: &[&str], out: Stdio| {
        let mut command = region.command(arguments);
        command.stdout(out).stderr(Stdio::piped()).output().expect("keyward runs")
    };
    for arguments in commands {
        let full = fs::File::options().write(true).open("/dev/full").expect("/dev/full");
        let output = run(arguments, full.into());
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {error}");
        assert!(error.contains("cannot write to standard output"), "{arguments:?}: {error}");
        // A pipe whose reader was closed.
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let output = run(arguments, writer.into());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(141) && error.is_empty(), "{arguments:?}: {error}");
    }
    // `config check` prints the node's roots, and fails if a file is missing.
    let shown = region.run_ok(&["config", "check", "--config", &config]);
    assert!(shown.contains("[[root]]\nid = \"file:"), "{shown}");
    let (certificate, moved) = (region.node_dir(1).join("node.pem"), path("node.pem"));
    fs::rename(&certificate, &moved).expect("moved");
    assert!(!region.run(&["config", "check", "--config", &config]).status.success());
    fs::rename(&moved, &certificate).expect("moved back");
    // One principal's text is shown in the terminals of others, so control characters are escaped.
    region.run_ok(&["key", "set-description", &key, "a\u{1b}]0;title\u{7}\u{9b}2Jb"]);
    for format in ["table", "json"] {
        let shown = region.run_ok(&["key", "show", &key, "--output", format]);
        assert!(shown.contains("a\\u001b]0;title\\u0007\\u009b2Jb"), "{shown:?}");
    }
    // Output to a device or a pipe does not replace it by a file. A command that is killed while it
    // writes leaves no plaintext.
    let sealed = path("plain.kwd");
    region.run_ok(&["file", "encrypt", "--key-id", &key, &plain]);
    let fifo = path("fifo");
    assert!(Command::new("mkfifo").arg(&fifo).status().is_ok_and(|status| status.success()));
    let mut reader = Command::new("cat").arg(&fifo).stdout(Stdio::piped()).spawn().expect("cat");
    region.run_ok(&["file", "decrypt", &sealed, "-o", &fifo, "--force"]);
    let mut read = String::new();
    let stdout = reader.stdout.as_mut().expect("a standard output");
    std::io::Read::read_to_string(stdout, &mut read).expect("read");
    reader.wait().expect("cat exits");
    assert_eq!(read, "plaintext");
    let whole = fs::read(&sealed).expect("read");
    let dir = region.dir.path().join("half");
    fs::create_dir(&dir).expect("created");
    let mut command = region.command(&["file", "decrypt", "-", "-o"]);
    let mut child =
        command.arg(dir.join("out")).stdin(Stdio::piped()).spawn().expect("keyward runs");
    let input = child.stdin.as_mut().expect("a standard input");
    std::io::Write::write_all(input, &whole[..whole.len() - 1]).expect("written");
    // Only root sees the open files of a process that forbids core dumps.
    if rustix::process::geteuid().is_root() {
        let opened = format!("/proc/{}/fd", child.id());
        wait_until("the output is open", PATIENCE, async || {
            let files = fs::read_dir(&opened).expect("/proc").flatten();
            let mut paths = files.filter_map(|file| fs::read_link(file.path()).ok());
            paths.any(|path| path.starts_with(&dir))
        })
        .await;
    }
    child.kill().expect("killed");
    child.wait().expect("keyward exits");
    assert_eq!(fs::read_dir(&dir).expect("read").count(), 0, "nothing is left behind");
}

/// An invitation, a share of a root and the secret of an access key are shown only once. If they
/// cannot be printed, the command fails and says so, even if the reader has closed the pipe.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_that_cannot_be_printed_is_an_error() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let path = region.node_dir(1).join("shares.root").display().to_string();
    let keepers = region.create_keepers(&["kim", "lee", "sam"]);
    let mut add = vec!["root", "add", "1", "shamir", "--path", &path, "--needed", "2"];
    add.extend(keepers.iter().flat_map(|keeper| ["--keeper", keeper]));
    region.run_ok(&add);
    let roots = roots_of(&region, 1).await;
    let root = roots.into_iter().find(|id| id.starts_with("shamir:")).expect("a root in shares");

    let run = |keeper: &str, arguments: &[&str], out: Stdio| {
        let mut command = region.command(arguments);
        command
            .env("KEYWARD_OPERATOR_CERT", region.pki(&format!("{keeper}.pem")))
            .env("KEYWARD_OPERATOR_KEY", region.pki(&format!("{keeper}.key")));
        let output = command.stdout(out).stderr(Stdio::piped()).output().expect("keyward runs");
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {error}");
        error
    };
    let orders = "arn:aws:iam::111122223333:user/orders";
    region.run_ok(&["principal", "create", orders, "--kind", "user", "--outside"]);
    let create_access_key = ["access-key", "create", orders];
    for arguments in
        [&["cluster", "invite"][..], &["root", "take-share", "1", &root], &create_access_key]
    {
        let full = fs::File::options().write(true).open("/dev/full").expect("/dev/full");
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        for (keeper, out) in [("kim", Stdio::from(full)), ("lee", writer.into())] {
            let error = run(keeper, arguments, out);
            assert!(error.contains("cannot write to standard output"), "{arguments:?}: {error}");
            assert!(error.contains("is lost"), "{arguments:?}: {error}");
        }
        // The Region does not hand out a secret that would certainly be lost.
        let error = run("sam", arguments, Stdio::null());
        assert!(error.contains("/dev/null"), "{arguments:?}: {error}");
    }
    region.share_of("sam", 1, &root);
}

/// Returns the length of the certificate chain that a node presents.
async fn chain_length(region: &Region) -> usize {
    let read = |name: &str| fs::read(region.pki(name)).expect("a PEM file");
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(&read("ca.pem")).expect("a certificate"))
        .expect("added");
    let certificate = CertificateDer::from_pem_slice(&read("dev.pem")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_slice(&read("dev.key")).expect("a key");
    let config =
        rustls::ClientConfig::builder_with_provider(keyward_outgoing::tls_provider().into())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .expect("a configuration");
    let socket = tokio::net::TcpStream::connect(region.endpoint(1)).await.expect("connected");
    let name = "localhost".try_into().expect("a name");
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector.connect(name, socket).await.expect("a handshake");
    stream.get_ref().1.peer_certificates().expect("certificates").len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_reloads_certificates_and_the_log_filter() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let _ = keyward_outgoing::tls_provider().install_default();
    assert_eq!(chain_length(&region).await, 1);
    let (config, certificate) = (region.config(1), region.node_dir(1).join("node.pem"));
    let text = fs::read_to_string(&config).expect("read");
    assert!(text.contains("log = \"info,openraft=error\""), "{text}");
    fs::write(&config, text.replace("log = \"info", "log = \"debug")).expect("written");
    // The same certificate, followed by the certificate of its issuer.
    let good = fs::read_to_string(&certificate).expect("read");
    let authority = fs::read_to_string(region.pki("ca.pem")).expect("read");
    fs::write(&certificate, format!("{good}{authority}")).expect("written");
    region.reload(1);
    let wait_for_log = async |words: &str| {
        wait_until(words, PATIENCE, async || region.log(1).contains(words)).await;
    };
    wait_for_log("certificates and log filter were reloaded").await;
    assert_eq!(chain_length(&region).await, 2);
    wait_for_log("DEBUG").await;
    // An invalid file is reported, and changes nothing.
    fs::write(&certificate, authority).expect("written");
    region.reload(1);
    wait_for_log("the reload failed").await;
    wait_for_log("not the certificate of a node").await;
    assert_eq!(chain_length(&region).await, 2);
    create_key(&region.client(&[])).await.expect("a key");
}

/// Commands check that they can write their files before they call the Region. If they cannot, the
/// Region is not changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_change_nothing_if_their_output_cannot_be_written() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let arn = "arn:aws:iam::111122223333:user/kim";
    let path = |name: &str| region.pki(name).display().to_string();
    let missing = path("missing/kim");
    let create = |out: &str| {
        let mut command =
            region.command(&["principal", "create", arn, "--kind", "user", "--out", out]);
        command.env("LC_ALL", "C");
        command
    };
    expect_error(&mut create(&missing), &["cannot write", "missing/kim.pem", "next:"]);
    let listed = region.run_ok(&["principal", "list"]);
    assert!(!listed.contains(arn), "{listed}");

    // A private key is never overwritten, and no incomplete set of files is left.
    fs::write(region.pki("kim.key"), "a key").expect("written");
    expect_error(&mut create(&path("kim")), &["kim.key already exists"]);
    assert!(!region.pki("kim.pem").exists());
    fs::remove_file(region.pki("kim.key")).expect("removed");
    region.run_ok(&["principal", "create", arn, "--kind", "user", "--out", &path("kim")]);

    let certificates = || {
        let listed = region.run_ok(&["--output", "json", "principal", "list"]);
        let listed: Value = serde_json::from_str(&listed).expect("JSON");
        let all = listed["Principals"].as_array().expect("a list").clone();
        let kim = all.into_iter().find(|one| one["Arn"] == arn).expect("the principal");
        kim["Certificates"].as_array().expect("a list").len()
    };
    assert_eq!(certificates(), 1);
    let mut renew = region.command(&["principal", "renew", arn, "--out", &missing]);
    expect_error(&mut renew, &["cannot write", "next:"]);
    // The file name has the maximum length, so no temporary file can be created beside it.
    let long = region.pki(&format!("{}.pem", "k".repeat(250)));
    fs::copy(region.pki("kim.pem"), &long).expect("copied");
    let mut renew = region.command(&["certificate", "renew", "--force"]);
    renew
        .env("KEYWARD_CERT", &long)
        .env("KEYWARD_KEY", region.pki("kim.key"))
        .env_remove("KEYWARD_OPERATOR_CERT");
    expect_error(&mut renew, &["cannot write", "next:"]);
    assert_eq!(certificates(), 1, "a certificate was issued and not saved");

    // The Region does not start to send a snapshot, either.
    let mut save = region.command(&["snapshot", "save", &path("missing/eu-west-1.snapshot")]);
    expect_error(&mut save, &["cannot write", "nothing was saved"]);
    let config = region.config(1).display().to_string();
    let records =
        region.run_ok(&["audit", "query", "--config", &config, "--event", "SaveSnapshot"]);
    assert_eq!(records, "");
}

scenarios! {
    both: [
        commands_return_the_documented_exit_status_and_errors,
    ],
}
