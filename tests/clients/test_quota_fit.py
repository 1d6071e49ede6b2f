"""`keyward quota fit` (docs/test/quota-planning.md)."""

import csv
import gzip
import io
import json
import subprocess

import aws_encryption_sdk
import botocore.session
import pytest
from follow_support import protected
from support import ROOT
from trail_samples import ACCOUNT, calls, event, write

EACH = "[[quota]]\nscope = 'each-principal'\n"


@pytest.fixture
def fit(binary, tmp_path):
    def call(log, *options, quotas=None, status=0):
        if quotas:
            (tmp_path / "q.toml").write_text(quotas)
            options += ("--quotas=q.toml",)
        log = write(tmp_path / "log.json", log) if isinstance(log, list) else log
        command = [binary, "quota", "fit", log, "--output=json", *options]
        result = subprocess.run(command, cwd=tmp_path, env={}, capture_output=True, text=True, check=False)
        assert result.returncode == status, result.stderr
        return json.loads(result.stdout) if result.stdout else result.stderr

    return call


def test_every_form_has_the_same_calls_and_they_count_once(fit, tmp_path):
    events = [*calls([3, 7]), event(0, eventSource="s3.amazonaws.com", resources="odd")][::-1]
    lookup = json.dumps(
        {"Events": [{"CloudTrailEvent": json.dumps(one)} for one in events], "NextToken": None}, indent=4
    )
    table = "User name,Event time,Event source,Event name,AWS region,Request ID,Error code\r\n" + "".join(
        "pod,{eventTime},{eventSource},{eventName},{awsRegion},{requestID},\r\n".format(**one) for one in events
    )
    owner = {"userIdentity": {"type": "AWSAccount", "accountId": ACCOUNT}, "recipientAccountId": "444455556666"}
    forms = {
        "a.csv": table.encode(),
        "b.csv": table.replace(",", ";").encode("utf-8-sig"),
        "delivered.json.gz": gzip.compress(json.dumps({"Records": events}).encode()),
        "lookup.json": lookup.encode(),
        "powershell.json": lookup.encode("utf-16"),
        "lines.jsonl": "\n".join(map(json.dumps, events)).encode(),
        "of-the-owner.json": json.dumps([one | owner for one in events]).encode(),
    }
    (tree := tmp_path / "tree/2026").mkdir(parents=True)
    (tree / "loop").symlink_to(tree.parent)
    for name, content in forms.items():
        (tree / name).write_bytes(content)
        report = fit(tree / name)
        assert (report["Calls"], report["Quotas"][0]["Peak"], report["Quotas"][0]["PeakAt"]) == (
            10,
            7,
            "2026-11-02T12:00:01Z",
        )
    own = f"[[quota]]\nscope = 'principal'\nholder = 'arn:aws:iam::{ACCOUNT}:role/app'\nper_day = 1"
    assert fit(tree / "a.csv", "--quotas=aws", quotas=own, status=1)["Verdict"] == "Unknown"
    report = fit(tree.parent)
    assert [(one["Principal"], one["Calls"]) for one in report["Principals"]] == [
        (f"arn:aws:iam::{ACCOUNT}:role/app", 10)
    ]
    assert {one["Reason"]: one["Count"] for one in report["Skipped"]} == {
        "duplicates": 60,
        "events of other services": 7,
    }


def test_it_says_who_is_throttled_when_and_its_advice_holds(fit, tmp_path):
    log, quotas = calls([10] * 8) + calls([0, 0, 250, 250], role="<b>"), EACH + "per_second = 100"
    report = fit(log, "--save=fit.html", quotas=quotas, status=1)
    [who] = [who for quota in report["Quotas"] for who in quota["Throttled"]]
    # The burst, and 99 a second for almost two seconds.
    assert (who["Principal"][-3:], who["Calls"], who["First"][-3:], who["Last"][-3:]) == (
        "<b>",
        500 - 297,
        "02Z",
        "03Z",
    )
    page = (tmp_path / "fit.html").read_text()
    assert "role/<b>" not in page and "role/&lt;b&gt;" in page and page.count("<svg") == 2
    growth = report["Quotas"][0]["Growth"]
    # Only the burst saves these calls, and the log does not show when in their second they came.
    report = fit(log, f"--scale={growth * 0.99}", quotas=quotas, status=1)
    assert (report["Verdict"], report["Throttled"]) == ("Unknown", 0) and "at once" in report["Summary"]
    fit(log, f"--scale={growth * 1.02}", quotas=quotas, status=1)
    fit(log, "--throttled-max=36%", quotas=quotas)
    fit(log, quotas=f"{EACH}per_second = {report['Principals'][0]['SuggestedPerSecond']}")


def test_windows_pools_and_specific_quotas(fit):
    log, minute = calls([1] * 130), EACH + "per_minute = 50\n"
    assert fit(log, quotas=minute, status=1)["Throttled"] == 20
    own = f"[[quota]]\nscope = 'principal'\nholder = 'arn:aws:iam::{ACCOUNT}:role/app'\nper_day = 125"
    assert fit(log, quotas=minute + own, status=1)["Throttled"] == 5
    assert fit(log, quotas=minute + "covers = 'CreateKey'", status=1)["Verdict"] == "Unknown"
    log += [event(0, name="Sign", requestParameters={"signingAlgorithm": "ECDSA_SHA_256"}), event(0, name="CreateKey")]
    example = (ROOT / "docs/test/quota-planning.md").read_text().split("```toml")[1].split("```")[0]
    limits = {one["Covers"]: one["Limit"] for one in fit(log, "--quotas=aws", quotas=example)["Quotas"]}
    assert limits == {"CreateKey": 5, "all": 500, "ecc-crypto": 1000, "symmetric-crypto": 30000}


@pytest.mark.parametrize("quotas", ["aws", "aws-us-east-1"])
def test_the_quotas_of_aws_count_each_second_by_itself(fit, quotas):
    def signs(*rates, **members):
        return calls(rates, name="Sign", requestParameters={"signingAlgorithm": "ECDSA_SHA_256"}, **members)

    option = f"--quotas={quotas}"
    report = fit(signs(0, 1900, 1001, 1000), option, status=1)
    assert (report["Verdict"], report["Throttled"]) == ("Throttled", 901)
    assert fit(signs(1000, 1000, 500), option)["Quotas"][0]["Growth"] == 1
    assert fit(signs(1000) + signs(500, errorCode="ThrottlingException"), option, status=1)["Throttled"] == 500
    unexplained = signs(99) + signs(1, errorCode="ThrottlingException")
    assert fit(unexplained, option, status=1)["Verdict"] == "Unknown"
    assert fit(unexplained, option, "--throttled-max=1%", status=1)["Verdict"] == "Unknown"
    fit(unexplained, quotas=EACH + "per_second = 500")


def test_each_assumption_has_its_calls_and_its_cost(fit):
    contexts = [{"encryptionContext": {"aws:s3:arn": f"arn:aws:s3:::b{n % 2}/{n}"}} for n in range(30)]
    log = calls([10] * 10) + [event(0, awsRegion="us-west-1", requestParameters=one) for one in contexts]
    move = "--take-over=us-east-1=us-west-1"
    scenarios = fit(log, "--scale=2", move, "--cache-data-keys=5s", "--bucket-keys")["Scenarios"]
    assert [one["Calls"] for one in scenarios] == [130, 260, 130, 32, 102, 8]
    assert [one["Dollars"] / one["Calls"] for one in scenarios] == pytest.approx([0.03 / 10_000] * 6)
    assert [(one["Limit"], one["Peak"]) for one in fit(log, move)["Quotas"]] == [(10_000, 40)]
    assert "no call in eu-west-1" in fit(log, "--take-over=eu-west-1=us-west-1", status=1)


def test_a_bad_file_is_named_and_nothing_passes(fit, tmp_path):
    whole = json.dumps({"Records": calls([5])}).encode()
    for content, cause in [
        (whole[:-2], "cut off"),
        (gzip.compress(whole)[:-4], "end of file"),
        (gzip.compress(b"[" + b" " * 5_000_000), "500 times"),
        (b'{"a": "' + b"x" * 5_000_000, "4 MiB"),
        (b'{"password": "hunter2"}', "no CloudTrail event"),
        (b"hunter2", "neither JSON"),
        (b"", "empty"),
    ]:
        (tmp_path / "bad").write_bytes(content)
        report = fit(calls([1]), "bad", status=1)
        [problem] = report["Unreadable"]
        assert (
            report["Verdict"] == "Unknown"
            and problem.startswith("bad: ")
            and cause in problem
            and "hunter2" not in problem
        )
    assert "no call of KMS" in fit([], status=1)
    assert "q.toml: line 1" in fit(calls([1]), quotas=EACH + "per_second = 0", status=1)


def test_what_is_in_doubt_does_not_pass_in_silence(fit, tmp_path):
    page = {"Events": [{"CloudTrailEvent": json.dumps(event(0))}]}
    (tmp_path / "first").write_text(json.dumps(page | {"NextToken": "x"}))
    (tmp_path / "last").write_text(json.dumps(page))
    assert fit("first", status=1)["Verdict"] == "Unknown" and fit("first", "last")["Verdict"] == "Fits"
    log = [
        event(0, requestParameters={"encryptionAlgorithm": "RSAES_OAEP_SHA_256"}),
        event(0, requestParameters=None, errorCode="ThrottlingException"),
        {"eventType": "AwsCloudTrailInsight", "insightDetails": {}},
    ]
    typo = "[[quota]]\nscope = 'account'\nholder = '111122223334'\nper_second = 1"
    report = fit(log, "--quotas=aws-us-east-1", "--take-over=us-east-1=us-wset-1", quotas=typo, status=1)
    assert [(one["Covers"], one["Peak"]) for one in report["Quotas"]] == [("rsa-crypto", 2)]
    assert "us-wset-1" in report["Notes"][0] and "111122223334" in report["Notes"][1]
    assert "among the logs" in fit(log, "--save=log.json", status=2)


def hive(value):
    """Returns a value as Athena and CloudTrail Lake show a structure."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name.lower()}={hive(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(hive, value)) + "]"
    return "null" if value is None else str(value)


def as_csv(rows):
    text = io.StringIO()
    writer = csv.DictWriter(text, rows[0], quoting=csv.QUOTE_ALL)
    writer.writeheader()
    writer.writerows(rows)
    return text.getvalue()


def exports(events):
    texts = [json.dumps(one) for one in events]
    athena = [
        {name.lower(): json.dumps(value) if name == "requestParameters" else hive(value) for name, value in one.items()}
        | {"errorcode": ""}
        for one in events
    ]
    lake = [
        {name: hive(value) for name, value in one.items()}
        | {"eventTime": one["eventTime"].replace("T", " ")[:-1] + ".000", "errorCode": ""}
        for one in events
    ]
    rows = [
        {"Data": [{"VarCharValue": cell} for cell in row]} for row in [athena[0], *(one.values() for one in athena)]
    ]
    messages = [{"timestamp": 1, "message": text} for text in texts]
    bridged = [{"version": "0", "detail-type": "AWS API Call", "resources": ["a"], "detail": one} for one in events]
    insights = [[{"field": "@timestamp", "value": "1"}, {"field": "@message", "value": text}] for text in texts]
    documents = {
        "Athena's API": {"ResultSet": {"Rows": rows, "ResultSetMetadata": {}}, "UpdateCount": 0},
        "Lake's API": {
            "QueryStatus": "FINISHED",
            "QueryResultRows": [[{name: value} for name, value in one.items()] for one in lake],
        },
        "filter-log-events": {"events": messages, "searchedLogStreams": []},
        "a subscription": {"messageType": "DATA_MESSAGE", "owner": ACCOUNT, "logEvents": messages},
        "Insights' API": {"results": insights, "statistics": {"recordsMatched": len(texts)}, "status": "Complete"},
        "Insights' JSON": [{"@timestamp": "1", "@message": one} for one in events],
        "a query of the CLI": texts,
        "a query with columns": [[text] for text in texts],
        "another zone": [one | {"eventTime": one["eventTime"].replace("Z", "+0000")} for one in events],
    }
    header, first, *others = as_csv(athena).splitlines()
    return {name: json.dumps(document, indent=1) for name, document in documents.items()} | {
        "Athena's CSV": "\n".join([header, first, "  ", *others]),
        "Athena's UNLOAD": "\n".join(json.dumps(one) for one in athena),
        "Lake's CSV": as_csv(lake),
        "Insights' CSV": as_csv([{"@timestamp": "1", "@message": text} for text in texts]),
        "an export of CloudWatch Logs": "".join(f"2026-11-02T12:03:00.000Z {text}\n" for text in texts),
        "EventBridge": "".join(map(json.dumps, bridged)),
        "EventBridge in CloudWatch Logs": json.dumps({"events": [{"message": json.dumps(one)} for one in bridged]}),
        "the CLI's text": "\t".join(texts),
    }


def test_every_export_gives_the_report_of_the_delivered_log(fit, tmp_path):
    events = calls([3, 7], name="Sign", requestParameters={"signingAlgorithm": "ECDSA_SHA_256"})
    events += [*calls([2], role="other"), event(0, eventSource="s3.amazonaws.com")]
    expected = fit(events)
    for name, text in exports(events).items():
        (tmp_path / "export").write_text(text)
        assert fit("export") == expected, name


def test_a_query_that_was_cut_short_does_not_fit(fit, tmp_path):
    rows = [[{"field": "@message", "value": json.dumps(event(0))}]]
    for document in [
        {"results": rows, "statistics": {"recordsMatched": 20_000.0}},
        {"results": rows, "status": "Running"},
        {"QueryStatistics": {"TotalResultsCount": 2}, "QueryResultRows": [[{"eventJson": json.dumps(event(0))}]]},
        {"events": [{"message": json.dumps(event(0))}], "nextToken": "more"},
    ]:
        (tmp_path / "export").write_text(json.dumps(document))
        assert fit("export", status=1)["Verdict"] == "Unknown"
    for name, members in [("us-east-1", {"NextToken": "more"}), ("eu-west-1", {})]:
        (tmp_path / name).write_text(json.dumps({"Events": [event(0, awsRegion=name)], **members}))
    assert fit("us-east-1", "eu-west-1", status=1)["Verdict"] == "Unknown"
    grouped = {name: event(0)[name] for name in ["eventSource", "eventName", "eventTime", "awsRegion"]}
    (tmp_path / "export").write_text(as_csv([grouped | {"_col4": 50_000}]))
    assert "one row for each call" in fit("export", status=1)
    (tmp_path / "export").write_bytes(b"PAR1\x15\x04")
    assert "1 of 1 files could not be read" in fit("export", status=1)


def test_calls_of_unknown_keys_fit_only_if_they_fit_either_way(fit):
    fit(calls([1000], requestParameters=None))
    assert "requestParameters" in fit(calls([1001], requestParameters=None), status=1)["Summary"]


def test_every_region_of_botocore_is_known_and_any_other_has_the_default(fit):
    partitions = botocore.session.Session().get_data("partitions")["partitions"]
    regions = [name for partition in partitions for name in partition["regions"] if not name.endswith("-global")]
    report = fit([event(0, awsRegion=name) for name in [*regions, "mars-north-1"]])
    assert [note for note in report["Notes"] if "not known" in note] == [
        "These Regions have AWS's default quotas, since they are not known: mars-north-1."
    ]
    assert {one["Region"]: one["Limit"] for one in report["Quotas"]}["mars-north-1"] == 10_000
    for partition in partitions:
        arn = f"arn:{partition['id']}:iam::{ACCOUNT}:user/app"
        quota = f"[[quota]]\nscope = 'principal'\nholder = '{arn}'\nper_day = 1"
        assert fit(calls([2], userIdentity={"arn": arn}), quotas=quota, status=1)["Throttled"] == 1


def test_china_admits_one_large_key_pair_in_ten_seconds(fit):
    pair = {"name": "GenerateDataKeyPair", "awsRegion": "cn-north-1", "requestParameters": {"keyPairSpec": "RSA_4096"}}
    assert fit([event(second, **pair) for second in [0, 9, 10, 20]], status=1)["Throttled"] == 1


def test_the_cache_of_the_encryption_sdk_saves_what_is_predicted(fit, regions, boto_kms):
    sdk = aws_encryption_sdk.EncryptionSDKClient()

    def work(is_cached):
        key = boto_kms.create_key()["KeyMetadata"]["Arn"]
        keys = {"key_provider": aws_encryption_sdk.StrictAwsKmsMasterKeyProvider(key_ids=[key])}
        if is_cached:
            cache = aws_encryption_sdk.LocalCryptoMaterialsCache(100)
            manager = aws_encryption_sdk.CachingCryptoMaterialsManager
            keys = {"materials_manager": manager(master_key_provider=keys["key_provider"], cache=cache, max_age=600.0)}
        for number in range(50):
            message, _ = sdk.encrypt(source=b"x", encryption_context={"tenant": str(number % 5)}, **keys)
            sdk.decrypt(source=message, **keys)
        query = ["audit", "query", "--key-id", key, "--limit=200", "--output=json"]
        found = "".join(regions.keyward(*query, "--event", name) for name in ["GenerateDataKey", "Decrypt"])
        return [json.loads(line) for line in found.splitlines()]

    scenarios = fit(work(False), "--cache-data-keys=10m")["Scenarios"]
    assert [one["Calls"] for one in scenarios] == [100, len(work(True))]


def test_a_replica_costs_two_calls_of_create_key_of_which_aws_logs_one(fit):
    def replicas(count):
        parameters = {"replicaRegion": "eu-west-1"}
        for _ in range(count):
            yield event(0, name="ReplicateKey", requestParameters=parameters)
            yield event(0, name="CreateKey", awsRegion="eu-west-1")

    assert fit(list(replicas(2)), "--quotas=aws")["Throttled"] == 0
    for options in [], ["--log-region=eu-west-1"]:
        assert fit(list(replicas(3)), "--quotas=aws", *options, status=1)["Throttled"] == 1


def test_no_other_file_and_no_restated_quota_hides_logged_throttling(fit, tmp_path):
    events = [event(0), event(1, errorCode="ThrottlingException")]
    names = ["eventSource", "eventName", "eventTime", "awsRegion", "requestID"]
    (logs := tmp_path / "logs").mkdir()
    (logs / "a.csv").write_text(as_csv([{name: one[name] for name in names} for one in events]))
    assert "export errorCode too" in fit(logs, status=1)["Summary"]
    lake = {"QueryResultRows": [[{name: one[name]} for name in names] for one in events]}
    (tmp_path / "lake").write_text(json.dumps(lake))
    assert "export errorCode too" in fit("lake", status=1)["Summary"]
    rows = [{name: one[name] for name in names} for one in events]
    for more in [{}, {"eventVersion": "1.11"}, {"eventVersion": "1.11", "eventType": "a", "errorMessage": "b"}]:
        assert "export errorCode too" in fit([row | more for row in rows], status=1)["Summary"]
    assert fit([row | {"errorCode": None} for row in rows])["Verdict"] == "Fits"
    write(logs / "b.json", events)
    assert "1 calls were throttled" in fit(logs, status=1)["Summary"]
    own = f"[[quota]]\nscope = 'account'\nholder = '{ACCOUNT}'\ncovers = 'symmetric-crypto'\nper_second = "
    assert fit(logs, "--quotas=aws", quotas=f"{own}100000", status=1)["Verdict"] == "Unknown"
    assert fit(logs, "--quotas=aws", quotas=f"{own}200000")["Verdict"] == "Fits"
    (logs / "c.json").symlink_to("nowhere")
    assert "c.json" in str(fit(logs, "--quotas=aws", quotas=f"{own}200000", status=1))


@pytest.mark.parametrize("window", ["second", "minute", "day"])
def test_a_restated_quota_does_not_hide_what_a_region_has_throttled(fit, binary, tmp_path, window):
    with protected(binary, tmp_path) as site:
        site(f"quota set --each-principal --limit 2/{window}")
        kms = site.kms(attempts=1)
        with pytest.raises(kms.exceptions.ClientError, match="ThrottlingException"):
            for _ in range(1000):
                kms.list_keys()
        records = site.run("audit query --output json --error ThrottlingException").stdout
    (tmp_path / "log").write_text(records.splitlines()[0])
    for limit, status in [(1, 1), (2, 1), (3, 0)]:
        report = fit("log", quotas=f"{EACH}per_{window} = {limit}", status=status)
        assert ("1 calls were throttled" in report["Summary"]) == bool(status)
    assert "1 calls were throttled" in fit("log", quotas=f"{EACH}per_day = 2", status=1)["Summary"]
