"""`keyward quota fit` (docs/test/quota-planning.md)."""

import gzip
import json
import subprocess

import pytest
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
    table = "User name,Event time,Event source,Event name,AWS region,Request ID\r\n" + "".join(
        "pod,{eventTime},{eventSource},{eventName},{awsRegion},{requestID}\r\n".format(**one) for one in events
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
    fit(log, f"--scale={growth * 0.99}", quotas=quotas)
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
    fit(unexplained, option, "--throttled-max=1%")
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
