//! Roots are added, removed and replaced while the Region serves: file roots, HSM roots, and roots
//! that are split into shares.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::bounds::{bound, limit, scenarios, stop_load};
use crate::patient::{create_key, decrypt, encrypt};
use crate::support::skip::skip;
use crate::support::{
    KEYWARD, Load, PATIENCE, Region, code, measure_root_grace, roots_of, wait_until,
};

/// Path of SoftHSM 2, from Debian.
const SOFTHSM_MODULE: &str = "/usr/lib/softhsm/libsofthsm2.so";
const PIN: &str = "8714-2260";

/// Creates a token for this test. Returns the path of its PIN file. Returns None, and skips the
/// test, if SoftHSM is not installed.
pub fn create_token(region: &mut Region) -> Option<PathBuf> {
    if !Path::new(SOFTHSM_MODULE).exists() {
        skip(&format!("{SOFTHSM_MODULE} is not installed (Debian: softhsm2)"));
        return None;
    }
    let dir = region.dir.path().join("tokens");
    std::fs::create_dir_all(&dir).expect("a directory");
    let conf = region.dir.path().join("softhsm2.conf");
    std::fs::write(&conf, format!("directories.tokendir = {}\n", dir.display())).expect("written");
    let created = Command::new("softhsm2-util")
        .args([
            "--init-token",
            "--free",
            "--label",
            "keyward",
            "--so-pin",
            "00000000",
            "--pin",
            PIN,
        ])
        .env("SOFTHSM2_CONF", &conf)
        .output()
        .expect("softhsm2-util");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let pin = region.dir.path().join("pin");
    std::fs::write(&pin, PIN).expect("written");
    std::fs::set_permissions(&pin, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("mode");
    region.environment.push(("SOFTHSM2_CONF".to_owned(), conf.display().to_string()));
    Some(pin)
}

/// Runs a command and expects it to fail. Returns its error output.
fn run_err(region: &Region, arguments: &[&str]) -> String {
    let output = region.run(arguments);
    assert!(!output.status.success(), "{arguments:?} succeeded");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn a_node_switches_from_a_file_root_to_an_hsm_and_back_while_it_serves() {
    let mut region = Region::start(3);
    let Some(pin) = create_token(&mut region) else { return };
    // The nodes need the environment variable that locates the token.
    for node in 1..=3 {
        region.stop(node);
        region.start_node(node);
    }
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[1]), &key).await.expect("a ciphertext").ciphertext_blob;
    let load = Load::start(vec![region.client(&[2])], &key, Duration::from_millis(1));
    let pin = pin.display().to_string();
    let hsm = |label: &'static str| {
        let text = [
            "pkcs11",
            "--module",
            SOFTHSM_MODULE,
            "--token-label",
            "keyward",
            "--key-label",
            label,
        ];
        text.iter().map(|s| (*s).to_owned()).chain(["--pin-file".to_owned(), pin.clone()]).collect()
    };
    let with = |head: &[&str], tail: Vec<String>| -> Vec<String> {
        head.iter().map(|s| (*s).to_owned()).chain(tail).collect()
    };
    let run = |region: &Region, arguments: Vec<String>| {
        region.run_ok(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let file = roots_of(&region, 2).await.remove(0);
    let last = run_err(&region, &["root", "remove", "2", &file]);
    assert!(last.contains("last root") && last.contains("root add"), "{last}");
    let relative = run_err(&region, &["root", "add", "2", "file", "--path", "relative.key"]);
    assert!(relative.contains("absolute"), "{relative}");

    run(&region, with(&["--timeout", "60", "root", "add", "2"], hsm("root-2")));
    let both = roots_of(&region, 2).await;
    assert_eq!(both.len(), 2, "{both:?}");
    let token_root = both.iter().find(|id| id.starts_with("pkcs11:")).expect("an HSM root").clone();
    region.run_ok(&["root", "remove", "2", &file]);
    assert_eq!(roots_of(&region, 2).await, vec![token_root.clone()]);
    let listed = region.run_ok(&["root", "list"]);
    assert!(listed.contains("token keyward, key root-2"), "{listed}");
    stop_load(load).await;

    // The node starts with the token alone, and does not need the file any more.
    std::fs::rename(region.node_dir(2).join("root.key"), region.dir.path().join("moved.key"))
        .expect("moved");
    region.stop(2);
    region.start_node(2);
    region.wait_serving(3).await;
    let client = region.client(&[2]);
    assert_eq!(decrypt(&client, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    assert_eq!(code(encrypt(&client, &key).await), "ok");

    // The node switches back in one step, under load. The new root also has a copy of the domain
    // key that was created meanwhile.
    let load = Load::start(vec![region.client(&[2])], &key, Duration::from_millis(1));
    region.run_ok(&["cluster", "rotate-domain-key"]);
    let path = region.node_dir(2).join("second.key").display().to_string();
    region.run_ok(&[
        "--timeout",
        "60",
        "root",
        "rotate",
        "2",
        &token_root,
        "file",
        "--path",
        &path,
    ]);
    let now = roots_of(&region, 2).await;
    assert!(now.len() == 1 && now[0].starts_with("file:") && now[0] != file, "{now:?}");
    stop_load(load).await;
    region.stop(2);
    region.start_node(2);
    region.wait_serving(3).await;
    assert_eq!(decrypt(&client, &blob).await.expect("a plaintext").plaintext, b"plaintext");
    region.run_ok(&["root", "status"]);

    // A wrong PIN is reported. Keyward does not try it again by itself, and leaves nothing behind.
    let wrong = region.dir.path().join("wrong-pin");
    std::fs::write(&wrong, "1234").expect("written");
    std::fs::set_permissions(&wrong, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("mode");
    let arguments = with(&["root", "add", "2"], hsm("root-2"));
    let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let wrong = wrong.display().to_string();
    *arguments.last_mut().expect("the PIN file") = &wrong;
    for _ in 0..2 {
        let error = run_err(&region, &arguments);
        assert!(error.contains("PIN"), "{error}");
    }
    assert_eq!(roots_of(&region, 2).await, now);
}

/// The node is killed at different times while its roots change. Each time it restarts with at
/// least one registered root, and with all copies of the domain keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_killed_while_its_roots_change_restarts_with_complete_roots() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[1]), &key).await.expect("a ciphertext").ciphertext_blob;
    for round in 0..8u64 {
        let old = roots_of(&region, 2).await.remove(0);
        let path = region.node_dir(2).join(format!("root-{round}.key")).display().to_string();
        let mut rotate = Command::new(KEYWARD)
            .args(["root", "rotate", "2", &old, "file", "--path", &path])
            .env("KEYWARD_ENDPOINTS", region.endpoint(1))
            .env("KEYWARD_CA", region.pki("ca.pem"))
            .env("KEYWARD_OPERATOR_CERT", region.pki("operator.pem"))
            .env("KEYWARD_OPERATOR_KEY", region.pki("operator.key"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("keyward");
        // The delays cover the time from before the first step to after the last one.
        RealEnv.sleep(Duration::from_millis(20 + round * 45)).await;
        region.kill(2);
        rotate.wait().expect("keyward exits");
        region.start_node(2);
        region.wait_serving(3).await;
        wait_until("the node's roots are complete", PATIENCE, async || {
            region.run(&["root", "status"]).status.success()
        })
        .await;
        let client = region.client(&[2]);
        assert_eq!(decrypt(&client, &blob).await.expect("a plaintext").plaintext, b"plaintext");
        // The test removes additional roots, except the last one.
        let roots = roots_of(&region, 2).await;
        for root in roots.iter().skip(1) {
            region.run_ok(&["root", "remove", "2", root]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_in_shares_opens_once_enough_keepers_submit_theirs() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let blob = encrypt(&region.client(&[1]), &key).await.expect("a ciphertext").ciphertext_blob;
    let file = roots_of(&region, 3).await.remove(0);
    let path = region.node_dir(3).join("shares.root").display().to_string();
    let keepers = region.create_keepers(&["kim", "lee", "sam"]);
    let add_root = |path: &str, needed: &str, keepers: &[&String]| -> Vec<String> {
        let start = ["root", "add", "3", "shamir", "--path", path, "--needed", needed];
        let named = keepers.iter().flat_map(|keeper| ["--keeper", keeper]);
        start.into_iter().chain(named).map(str::to_owned).collect()
    };
    let run = |region: &Region, arguments: Vec<String>| {
        region.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let expect_error = |arguments: Vec<String>, words: &str| {
        let output = run(&region, arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(words), "{error}");
    };
    let [kim, lee, sam] = &keepers[..] else { panic!("three keepers") };
    expect_error(add_root(&path, "4", &[kim, lee, sam]), "share");
    expect_error(add_root(&path, "2", &[]), "a keeper of its own");
    expect_error(add_root(&path, "2", &[kim, lee, kim]), "is named twice");
    let nobody = "arn:aws:iam::111122223333:user/dev".to_owned();
    expect_error(add_root(&path, "2", &[kim, lee, &nobody]), "is not an operator");
    assert!(run(&region, add_root(&path, "2", &[kim, lee, sam])).status.success());
    let roots = roots_of(&region, 3).await;
    let root = roots.iter().find(|id| id.starts_with("shamir:")).expect("a root in shares").clone();

    // The operator who created the root gets no share of it. Each keeper can take one share, once.
    let not_a_keeper = run_err(&region, &["root", "take-share", "3", &root]);
    assert!(not_a_keeper.contains("is not a keeper of"), "{not_a_keeper}");
    let kims_share = region.share_of("kim", 3, &root);
    let again = region.take_share("kim", 3, &root);
    let again = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(again.contains("has taken the share") && !again.contains(&kims_share), "{again}");
    let listed = region.run_ok(&["root", "list"]);
    for (keeper, state) in [("kim", "taken"), ("lee", "not taken"), ("sam", "not taken")] {
        assert!(listed.contains(&format!("user/{keeper} ({state})")), "{listed}");
    }
    // The other root cannot be removed before every keeper has taken a share.
    let early = run_err(&region, &["root", "remove", "3", &file]);
    assert!(early.contains("not every keeper has taken"), "{early}");
    let shares = [kims_share, region.share_of("lee", 3, &root), region.share_of("sam", 3, &root)];
    let record = |node: u16| {
        let config = region.config(node).display().to_string();
        region.run_ok(&["audit", "query", "--config", &config, "--event", "TakeShare"])
    };
    let records: String = (1..=3).map(record).collect();
    let taken = records.lines().filter(|line| line.trim_end().ends_with("ok"));
    let by = |keeper: &str| taken.clone().filter(|line| line.contains(keeper)).count();
    assert_eq!((by(kim), by(lee), by(sam), taken.clone().count()), (1, 1, 1, 3), "{records}");

    // A share of a removed root.
    let path = region.node_dir(3).join("other.root").display().to_string();
    assert!(run(&region, add_root(&path, "2", &[kim, lee])).status.success());
    let other =
        roots_of(&region, 3).await.into_iter().find(|id| id.starts_with("shamir:") && *id != root);
    let other = other.expect("the other root");
    let foreign = region.share_of("lee", 3, &other);
    region.run_ok(&["root", "remove", "3", &other]);
    region.run_ok(&["root", "remove", "3", &file]);
    region.stop(3);
    region.start_node(3);

    // The node's root is closed after the restart: the node rejects calls with that reason, and the
    // others serve.
    let client = region.client(&[3]);
    wait_until("the node rejects calls", PATIENCE, async || {
        code(decrypt(&client, &blob).await) == "KeyUnavailableException"
    })
    .await;
    assert_eq!(code(decrypt(&region.client(&[1]), &blob).await), "ok");
    let submit = |share: &str| {
        let mut child = Command::new(KEYWARD)
            .args(["root", "submit-share", "3", &root])
            .env("KEYWARD_ENDPOINTS", region.endpoint(3))
            .env("KEYWARD_CA", region.pki("ca.pem"))
            .env("KEYWARD_OPERATOR_CERT", region.pki("operator.pem"))
            .env("KEYWARD_OPERATOR_KEY", region.pki("operator.key"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("keyward");
        std::io::Write::write_all(&mut child.stdin.take().expect("stdin"), share.as_bytes())
            .expect("written");
        let output = child.wait_with_output().expect("keyward exits");
        format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )
    };
    let mut damaged = shares[0].clone();
    damaged.replace_range(5..6, if &damaged[5..6] == "7" { "8" } else { "7" });
    let wrong = submit(&damaged);
    assert!(wrong.contains("error"), "{wrong}");
    let wrong = submit(&foreign);
    assert!(wrong.contains("belongs to root"), "{wrong}");
    let first = submit(&shares[2]);
    assert!(first.contains("1 of 2"), "{first}");
    assert!(submit(&shares[2]).contains("error"), "the same share was accepted twice");
    let second = submit(&shares[0]);
    assert!(second.contains("the root is open"), "{second}");
    wait_until("the node serves", PATIENCE, async || {
        decrypt(&client, &blob).await.is_ok_and(|opened| opened.plaintext == b"plaintext")
    })
    .await;
    for share in &shares {
        assert_eq!(crate::support::find_file_containing(region.dir.path(), share.as_bytes()), None);
    }

    // Shares that were not taken before a restart are lost, and listed as lost.
    let path = region.node_dir(3).join("third.root").display().to_string();
    assert!(run(&region, add_root(&path, "2", &[kim, lee])).status.success());
    let third = roots_of(&region, 3).await.into_iter().find(|id| !roots.contains(id));
    let third = third.expect("the third root");
    region.share_of("lee", 3, &third);
    region.stop(3);
    region.start_node(3);
    wait_until("the lost share is listed", PATIENCE, async || {
        let listed = region.run_ok(&["root", "list"]);
        listed.contains("user/kim (lost)") && listed.contains("user/lee (taken)")
    })
    .await;
    let late = region.take_share("kim", 3, &third);
    let late = String::from_utf8_lossy(&late.stderr).into_owned();
    assert!(late.contains("is lost"), "{late}");
}

/// The node's root is missing. The node continues to use unsealed keys for the configured time, and
/// then rejects calls with a typed error. When the root returns, the node recovers by itself.
async fn a_node_without_its_root_serves_unsealed_keys_until_the_grace_period_ends() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let text = std::fs::read_to_string(region.config(2)).expect("read");
    let changed = text
        .replace("root_grace_seconds = 3600", "root_grace_seconds = 3")
        .replace("root_probe_interval_ms = 5000", "root_probe_interval_ms = 100");
    assert_ne!(text, changed);
    std::fs::write(region.config(2), changed).expect("written");
    region.stop(2);
    region.start_node(2);
    region.wait_serving(3).await;
    let client = region.client(&[2]);
    assert_eq!(code(encrypt(&client, &key).await), "ok");
    let (root, moved) = (region.node_dir(2).join("root.key"), region.dir.path().join("moved.key"));
    std::fs::rename(&root, &moved).expect("moved");
    let served = measure_root_grace(&client, &key, RealEnv.boot_now()).await;
    bound!(served > Duration::from_secs(2), "unsealed keys were served for only {served:?}");
    let error = encrypt(&client, &key).await.expect_err("an error");
    assert!(error.retryable, "{error}");
    assert_eq!(code(encrypt(&region.client(&[1]), &key).await), "ok", "the others serve");
    let status = region.run(&["root", "status"]);
    assert!(!status.status.success());
    assert!(String::from_utf8_lossy(&status.stdout).contains("failing"));
    std::fs::rename(&moved, &root).expect("moved back");
    wait_until("the node serves again", limit(Duration::from_secs(10)), async || {
        encrypt(&client, &key).await.is_ok()
    })
    .await;
    region.run_ok(&["root", "status"]);
    // If one of two roots fails, the other one cannot be removed.
    let second = region.node_dir(2).join("second.key").display().to_string();
    let added = region.run_ok(&["root", "add", "2", "file", "--path", &second, "--timeout", "30"]);
    let added = added.split_whitespace().last().expect("a root id").to_owned();
    std::fs::rename(&root, &moved).expect("moved");
    wait_until("the root is listed as failing", limit(Duration::from_secs(10)), async || {
        region.run_ok(&["root", "list"]).contains("failing")
    })
    .await;
    let last = run_err(&region, &["root", "remove", "2", &added]);
    assert!(last.contains("last root") && last.contains("that works"), "{last}");
    std::fs::rename(&moved, &root).expect("moved back");
}

scenarios! {
    both: [
        a_node_switches_from_a_file_root_to_an_hsm_and_back_while_it_serves,
        a_node_without_its_root_serves_unsealed_keys_until_the_grace_period_ends,
    ],
}
