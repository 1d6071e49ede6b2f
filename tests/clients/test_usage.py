"""docs/govern/usage.md, and the service events of the audit trail."""
import csv
import io
import os
import re
import urllib.request

import pytest

from support import ACCOUNT, REGION, ROOT, Regions, run, wait_until
from test_access_commands import IAM, USAGE, Person, find


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        # No test may see the end of a month by accident.
        regions.advance_clock(days=33 - regions.time_in().day)
        yield regions


@pytest.fixture
def dev(regions):
    return Person(regions, regions.env[REGION])


def rows(person, options):
    return {row["Name"]: row for row in person(f"usage report {options}")["Rows"]}


def test_the_page_works(dev_env, binary, tmp_path):
    script = find(r"```sh\neval[^\n]*(.*?)```", (ROOT / "docs/govern/usage.md").read_text())
    path = f"{os.path.dirname(binary)}:{os.environ['PATH']}"
    output = run("bash", "-ec", script, cwd=tmp_path, env={**os.environ, "PATH": path})
    assert f"{IAM}:user/dev" in output and "(alias/invoices)" in output


def test_calls_on_every_node_count_once_by_outcome(dev, key):
    user = dev.new_user()
    for endpoint in dev.env["KEYWARD_ENDPOINTS"].split(","):
        Person(dev.regions, {**dev.env, "KEYWARD_ENDPOINTS": endpoint}).run(f"key encrypt {key}")
    user.fails(f"key encrypt {key}")
    dev(f"key disable {key}")
    dev.fails(f"key encrypt {key}")
    for _ in range(2):
        row = rows(dev, f"--key-id {key} --by operation")["Encrypt"]
        assert [row[name] for name in ["Calls", "Denied", "Failed", "RequestCost"]] == [5, 1, 1, 0.000015]
    assert list(rows(dev, f"--principal {user.arn}")) == [key]

    dev(f"quota set --principal {user.arn} --limit 1/d")
    wait_until(lambda: "Throttling" in user.fails(f"key encrypt {key}", status=None))
    row = rows(dev, f"--key-id {key} --by principal")[user.arn]
    assert row["Throttled"] > 0 and row["RequestCost"] == pytest.approx(row["Denied"] * 0.000003)


def test_each_kind_of_request_has_its_price(dev, boto_kms, key):
    for _ in range(40):
        blob = boto_kms.generate_data_key(KeyId=key, KeySpec="AES_256")["CiphertextBlob"]
        for arn in ["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/object", "arn:aws:s3:::bucket/other"]:
            boto_kms.generate_data_key(KeyId=key, KeySpec="AES_256", EncryptionContext={"aws:s3:arn": arn})
    boto_kms.generate_data_key_pair(KeyId=key, KeyPairSpec="RSA_2048")
    boto_kms.generate_data_key_pair_without_plaintext(KeyId=key, KeyPairSpec="ECC_NIST_P256")
    boto_kms.re_encrypt(CiphertextBlob=blob, DestinationKeyId=boto_kms.create_key()["KeyMetadata"]["Arn"])
    kinds = rows(dev, f"--key-id {key} --by kind")
    assert {name: row["RequestCost"] for name, row in kinds.items()} == {
        "(key cost)": 0, "standard": 0.000483, "RSA data key pair": 0.0012, "ECC data key pair": 0.00001,
        "ReEncrypt source": 0}
    # 12 calls remain in each hour, and the test may span two hours.
    assert 16 <= kinds["standard"]["CachingSavedCalls"] <= 28 and 56 <= kinds["standard"]["BucketKeySavedCalls"] <= 68

    signing = boto_kms.create_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")["KeyMetadata"]["Arn"]
    boto_kms.sign(KeyId=signing, Message=b"text", SigningAlgorithm="ECDSA_SHA_256")
    assert rows(dev, f"--key-id {signing} --by kind")["other asymmetric"]["RequestCost"] == 0.000015


def test_a_failed_re_encrypt_counts_for_its_source_key(dev, boto_kms, key):
    blob = boto_kms.encrypt(KeyId=key, Plaintext=b"text")["CiphertextBlob"]
    boto_kms.disable_key(KeyId=key)
    with pytest.raises(boto_kms.exceptions.DisabledException):
        boto_kms.re_encrypt(CiphertextBlob=blob, DestinationKeyId=boto_kms.create_key()["KeyMetadata"]["Arn"])
    assert rows(dev, f"--key-id {key} --by operation")["ReEncrypt"]["Failed"] == 1
    assert "ReEncrypt" in dev.run(f"audit query --key-id {key} --outcome failure").stdout


def test_an_empty_csv_report_has_its_header(dev):
    [header] = dev.run(f"usage report --principal arn:aws:iam::{ACCOUNT}:user/nobody --csv").stdout.splitlines()
    assert header.startswith("Name,Calls,")


def test_csv_and_metrics_have_the_figures_of_the_report(dev, key):
    expected = rows(dev, "--by account")[ACCOUNT]
    [row] = csv.DictReader(io.StringIO(dev.run("usage report --by account --csv").stdout))
    assert row.keys() == expected.keys() and float(row["RequestCost"]) == expected["RequestCost"] > 0
    address = find(r'\[observe].*?listen = "(.*?)"', (dev.regions.data / REGION / "node-2/keyward.toml").read_text())
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    page = wait_until(lambda: re.search(
        rf'(?s).*^keyward_usage_calls{{by="account",name="{ACCOUNT}"}} {expected["Calls"]}$.*',
        opener.open(f"http://{address}/metrics/usage").read().decode(), re.MULTILINE))
    assert "arn:" not in page[0]


def test_an_account_sees_only_its_own_usage(dev, key):
    dev("user create auditor --account 444455556666")
    dev("principal renew arn:aws:iam::444455556666:user/auditor --out auditor")
    auditor = dev.person("auditor")
    assert "keyward:GetUsage" in auditor.fails("usage report")
    dev("policy attach KeywardAccessAuditor user/auditor --account 444455556666")
    auditor.fails(f"key encrypt {key}")
    assert list(rows(auditor, "")) == ["(no key)"]
    for option in [f"--account {ACCOUNT}", f"--key-id {key}"]:
        assert "AccessDenied" in auditor.fails(f"usage report {option}")


def test_bad_input_is_not_reported_as_no_usage(dev):
    assert "does not exist" in dev.fails("usage report --key-id 1234abcd-12ab-34cd-56ef-1234567890ab")
    for period in ["--month 2001-01", "--since 9999-12-31", "--until 0001-01-01"]:
        assert "choose a period between" in dev.fails(f"usage report {period}")
    dev.fails("usage report --month 2026-13", status=USAGE)


def test_keys_cost_by_the_month_and_changes_leave_service_events(dev, boto_kms, regions):
    rotated, deleted, rescued = (boto_kms.create_key()["KeyMetadata"]["Arn"] for _ in range(3))
    boto_kms.enable_key_rotation(KeyId=rotated, RotationPeriodInDays=90)
    boto_kms.rotate_key_on_demand(KeyId=rotated)
    boto_kms.schedule_key_deletion(KeyId=rescued)
    boto_kms.cancel_key_deletion(KeyId=rescued)
    first, full, late = (f"--month {regions.time_in(days=days):%Y-%m}" for days in [0, 35, 100])
    regions.advance_clock(days=70)
    boto_kms.schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
    regions.advance_clock(days=70)
    dev(f"quota set --account {ACCOUNT} --limit 9999/s")
    wait_until(lambda: len(dev.records("DeleteKey", deleted)) == 3)
    for event, text in [("RotateKey", rotated), ("ChangeQuota", "9999"), ("ChangeMembership", '"3='),
                        ("RegisterRoot", "rootId"), ("ActivateDomainKey", "domainKeyId")]:
        dev.records(event, text, "AwsServiceEvent")

    before = rows(dev, first)
    regions.restart()
    assert rows(dev, first) == before and before[deleted]["Calls"] == 1
    assert [rows(dev, f"{full} --key-id {key}")[key]["Cost"] for key in [rotated, deleted, rescued]] == [2, 1, 1]
    assert deleted not in rows(dev, late)

    regions.fault("down", f"{REGION}/3")
    wait_until(lambda: "node 3 did not respond" in dev.run("usage report", status=None).stderr)
