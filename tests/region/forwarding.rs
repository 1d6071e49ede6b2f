//! One access key and one URL for all Regions.

use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::support::aws::{RequestSigner, output, send};
use crate::support::regions::{NAMES, Regions};
use crate::support::{PATIENCE, find_file_containing, wait_until};

const UNRECOGNIZED: &str = "UnrecognizedClientException";

async fn call(url: &str, signer: RequestSigner<'_>, operation: &str, input: &Value) -> String {
    let mut connection =
        TcpStream::connect(url.trim_start_matches("http://")).await.expect("a connection");
    send(&mut connection, &signer.request(operation, input.to_string().as_bytes())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_access_key_and_one_url_work_for_all_regions() {
    let mut regions = Regions::start(1);
    let [home, second, third] = NAMES;
    let variable = |region: &str, name: &str| {
        let exports =
            regions.run_ok(home, &["dev", "env", "--data", &regions.path(""), "--region", region]);
        assert!(exports.contains("unset AWS_SESSION_TOKEN"));
        let prefix = format!("export {name}=");
        let value = exports.lines().find_map(|line| line.strip_prefix(&prefix));
        value.expect("a variable").trim_matches('\'').to_owned()
    };
    let [id, secret] =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| variable(home, name));
    let [url, second_url, third_url] = NAMES.map(|region| variable(region, "AWS_ENDPOINT_URL_KMS"));
    assert_eq!(variable(home, "AWS_ENDPOINT_URL_IAM"), url);
    let signer = |region| RequestSigner::new(&id, &secret, region);
    let empty = json!({});

    // The Region in the scope serves the request, and records it.
    for region in [second, third] {
        let response = call(&url, signer(region), "CreateKey", &empty).await;
        assert!(output(&response)["KeyMetadata"]["Arn"].to_string().contains(region));
        let request_id = response.lines().find_map(|line| line.strip_prefix("x-amzn-RequestId: "));
        let parts = [request_id.expect("an id"), &id, &format!("\"forwardedByRegion\":\"{home}\"")];
        let trail = regions.path(&format!("{region}/node-1/data/audit"));
        wait_until("the call is recorded", PATIENCE, async || {
            let record = regions.run_ok(
                region,
                &[
                    "audit",
                    "query",
                    "--directory",
                    &trail,
                    "--event",
                    "CreateKey",
                    "--output",
                    "json",
                ],
            );
            parts.iter().all(|part| record.contains(part))
        })
        .await;
    }
    let key = regions.create_replicated_key(home).await;
    let plaintext = json!({"KeyId": key, "Plaintext": "aGVsbG8="});
    let encrypted = output(&call(&url, signer(home), "Encrypt", &plaintext).await);
    let blob = json!({"CiphertextBlob": encrypted["CiphertextBlob"]});
    let decrypt = async |url: &str, region| call(url, signer(region), "Decrypt", &blob).await;
    assert_eq!(output(&decrypt(&url, second).await)["Plaintext"], plaintext["Plaintext"]);
    assert!(decrypt(&url, "sa-east-1").await.contains("InvalidSignatureException"));

    let local = regions
        .json(home, &["access-key", "create", "--local", "arn:aws:iam::111122223333:user/dev"]);
    let text = |name: &str| local[name].as_str().expect("a text");
    let local = |region| RequestSigner::new(text("AccessKeyId"), text("SecretAccessKey"), region);
    output(&call(&url, local(home), "ListKeys", &empty).await);
    assert!(call(&url, local(second), "ListKeys", &empty).await.contains(UNRECOGNIZED));

    // Without its home Region, the access key still works, and can be disabled.
    regions.fault(&["down", home]);
    wait_until("the home Region is unavailable", PATIENCE, async || {
        decrypt(&second_url, home).await.starts_with("HTTP/1.1 503")
    })
    .await;
    output(&decrypt(&second_url, third).await);
    regions.run_ok(second, &["access-key", "disable", &id, "--no-wait"]);
    assert!(decrypt(&second_url, second).await.contains(UNRECOGNIZED));
    wait_until("the third Region rejects the access key", PATIENCE, async || {
        decrypt(&third_url, third).await.contains(UNRECOGNIZED)
    })
    .await;

    regions.down();
    assert_eq!(find_file_containing(regions.path(second).as_ref(), secret.as_bytes()), None);
}
