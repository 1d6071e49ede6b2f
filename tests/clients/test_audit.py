"""The commands and scripts of docs/govern/audit.md, and forgeries on real nodes."""
import base64
import contextlib
import datetime
import gzip
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import urllib.request
import zlib
from unittest import mock

import boto3
import pytest
from awscli.customizations.cloudtrail.validation import CloudTrailValidateLogs

from support import REGION, ROOT, TIMEOUT_SECONDS, Regions, run, wait_until

LINE = re.compile(rb'(.{44}).{8}(","sequence":\d+,"nodeId":\d+),"chain":"(\w+)"(.*)')


def documented(text, page="docs/reference/audit-integrity.md"):
    """Returns the block of code in the page that contains a text."""
    blocks = re.findall(r"```\w+\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    return next(block for block in blocks if text in block)


def position(record):
    return tuple(record["additionalEventData"]["keyward"][name] for name in ["nodeId", "sequence"])


def forge(line, previous=None):
    """Repairs the checksum of a line. With the previous line, it repairs the chain hash too."""
    start, numbers, chain, rest = LINE.match(line).groups()
    if previous:
        chain = hashlib.sha256(rest + numbers + bytes.fromhex(LINE.match(previous)[3].decode())).hexdigest().encode()
    text = numbers + b',"chain":"' + chain + b'"' + rest
    return start + b"%08x" % zlib.crc32(text[1:]) + text + b"\n"


@contextlib.contextmanager
def replaced(path, content):
    """Changes a file for a while. `None` removes it."""
    original = path.read_bytes()
    path.unlink() if content is None else path.write_bytes(content)
    try:
        yield
    finally:
        path.write_bytes(original)


class Region:
    """Three nodes. Commands call node 1 only."""

    def __init__(self, regions):
        self.regions, self.work = regions, regions.data.parent
        self.endpoints = regions.env[REGION]["KEYWARD_ENDPOINTS"].split(",")
        self.key = json.loads(self.run("key create").stdout)["KeyId"]
        run("sh", "-ec", documented("genrsa", "docs/govern/audit.md"), cwd=self.work)

    def run(self, words, status=0, node=1, offline=False):
        env = {} if offline else {**self.regions.env[REGION], "KEYWARD_ENDPOINTS": self.endpoints[node - 1]}
        result = subprocess.run([self.regions.binary, *words.split(), "--output=json"], env=env, cwd=self.work,
                                capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        assert status in (None, result.returncode), result.stdout + result.stderr
        return result

    def query(self, words="", **options):
        return [json.loads(line) for line in self.run(f"audit query {words}", **options).stdout.splitlines()]

    def verify(self, words="", **options):
        return json.loads(self.run(f"audit verify {words}", **options).stdout)["Nodes"]

    def finding(self, words, **options):
        return self.verify(words, status=1, **options)[0]["Findings"][0]

    def use(self, node, calls=1):
        for _ in range(calls):
            wait_until(lambda: self.run(f"key show {self.key}", status=None, node=node).returncode == 0)

    def config(self, node):
        return self.regions.data / REGION / f"node-{node}" / "keyward.toml"

    def segments(self, node):
        return sorted(self.config(node).parent.glob("data/audit/audit-*"))

    def address(self, node, section):
        return re.search(rf'\[{section}\][^[]*listen = "(.*)"', self.config(node).read_text())[1]

    def metric(self, node, name):
        with urllib.request.urlopen(f"http://{self.address(node, 'observe')}/metrics") as response:
            match = re.search(rf"^keyward_{name} (.*)", response.read().decode(), re.MULTILINE)
        return match and float(match[1])

    def wait_committed(self, node):
        wait_until(lambda: self.verify(f"--node {node}")[0]["Uncommitted"] == 0)

    @contextlib.contextmanager
    def down(self, node):
        self.regions.fault("down", f"{REGION}/{node}")
        wait_until(lambda: not self.regions.is_listening(REGION, node))
        self.use(1)
        yield
        self.regions.fault("heal")
        self.use(node)


@contextlib.contextmanager
def start(binary):
    with Regions(binary, "--nodes", "3", names=(REGION,)) as regions:
        region = Region(regions)
        for node in [1, 2, 3] * 3:
            region.use(node)
        region.wait_committed(2)
        yield region


@pytest.fixture(scope="module")
def region(binary):
    with start(binary) as region:
        yield region


def test_query_merges_all_nodes(region):
    key = json.loads(region.run("key create").stdout)["KeyId"]
    for node in [2, 1, 3, 2]:
        region.run(f"key show {key}", node=node)
    wanted = f"--key-id {key} --event DescribeKey"
    records = region.query(wanted)
    assert [position(record)[0] for record in records] == [2, 1, 3, 2]
    assert region.query(f"{wanted} --newest --limit 3 --outcome success") == records[:0:-1]
    assert region.query(f"{wanted} --since {records[1]['eventTime']} --until {records[3]['eventTime']}") == records[1:3]
    assert region.query(f"{wanted} --outcome failure") == []
    env = region.regions.env[REGION]
    region.run(f"audit query --operator-cert {env['KEYWARD_CERT']} --operator-key {env['KEYWARD_KEY']}", status=3)
    assert [record["eventName"] for record in region.query("--outcome denied")] == ["GetAuditHeads"]
    for bad in ["--outcome good", "--key-id alias/a", "--key-id 1234abcd",
                "--since 2026-02-01 --until 2026-01-01", f"--node 1 --directory {region.segments(1)[0].parent}"]:
        region.run(f"audit query {bad}", status=2)
    assert "has no audit trail" in region.run("audit query --directory .", status=1).stderr
    assert "knows no node 9" in region.run("audit query --node 9", status=7).stderr


def test_query_reads_several_pages(region):
    env = region.regions.env[REGION]
    kms = boto3.client("kms", REGION, endpoint_url=f"http://{region.address(1, 'aws')}",
                       aws_access_key_id=env["AWS_ACCESS_KEY_ID"], aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"])
    for number in range(100):
        kms.encrypt(KeyId=region.key, Plaintext=b"x", EncryptionContext={"n": str(number), "large": "\x01" * 4000})
    records = region.query("--event Encrypt")
    assert [int(record["requestParameters"]["encryptionContext"]["n"]) for record in records] == list(range(100))
    assert region.query("--event Encrypt --newest", node=3) == records[::-1]


def test_an_edit_is_located_and_not_exported(region):
    region.wait_committed(2)
    path = region.segments(2)[-1]
    lines = path.read_bytes().splitlines(keepends=True)
    at = next(at for at, line in enumerate(lines) if b"user/dev" in line)
    edited = lines[at].replace(b"user/dev", b"user/eve")
    for line, query_status in [(edited, 7), (forge(edited), 0), (b"", 7)]:
        with replaced(path, b"".join([*lines[:at], line, *lines[at + 1:]])):
            found = region.finding("--node 2")
            assert os.path.samefile(found["File"], path) and found["Offset"] == len(b"".join(lines[:at]))
            assert (2, found["Sequence"]) == position(json.loads(lines[at]))
            region.query("--node 2", status=query_status)
            assert "broken" in region.run("audit export --node 2 --out no --signing-key audit.key", status=1).stderr
            assert not (region.work / "no").exists()
    assert [node["Status"] for node in region.verify()] == ["intact"] * 3


def test_a_copy_is_verified_against_signed_heads(region):
    region.wait_committed(2)
    region.run("audit heads --out heads.json --signing-key audit.key")
    copy, heads = shutil.copytree(region.segments(2)[0].parent, region.work / "copy"), region.work / "heads.json"
    (copy / "audit.ring").unlink()
    head = json.loads(heads.read_text())["Chains"]["2"]["Heads"][-1]
    text = run("sh", "-c", "zcat -f audit-*", cwd=copy)
    assert run(sys.executable, "-c", documented("hashlib"), input=text) == f"{head['Sequence']} {head['Hash']}\n"
    options = "--directory copy --heads heads.json --public-key audit.pub"
    assert region.verify(options, offline=True) == region.verify("--directory copy") == region.verify("--node 2")
    exported = json.loads(region.run("audit export --directory copy --out of-copy --signing-key audit.key").stdout)
    assert (exported["Nodes"], exported["Records"]) == ([2], head["Sequence"])
    region.run("audit verify --export of-copy --public-key audit.pub", offline=True)
    last = max(copy.glob("audit-*"))
    with replaced(last, last.read_bytes()[:-10]):
        assert region.finding(options, offline=True)["Sequence"] == head["Sequence"]
    with replaced(heads, heads.read_bytes().replace(head["Hash"].encode(), b"0" * 64)):
        assert "signature is invalid" in region.run(f"audit verify {options}", status=1, offline=True).stderr


def validate_with_aws_cli(work):
    """Runs `aws cloudtrail validate-logs` on a directory instead of a bucket. Returns its exit status."""
    def get_object(Bucket, Key):
        signature = export / f"{Key}.sig"
        metadata = {"signature": signature.read_text(), "signature-algorithm": "SHA256withRSA"} if signature.exists() else {}
        return {"Body": io.BytesIO((export / Key).read_bytes()), "Metadata": metadata}

    def public_key(option):
        return "".join(run("openssl", "rsa", "-pubin", "-in", work / "audit.pub", option).splitlines()[1:-1])

    export, s3, command = work / "november", mock.Mock(get_object=get_object), CloudTrailValidateLogs(None)
    s3.get_paginator().paginate().search.return_value = sorted(str(path.relative_to(export)) for path in export.rglob("*"))
    key = {"Fingerprint": hashlib.sha256(base64.b64decode(public_key("-pubout"))).hexdigest()[:32],
           "Value": public_key("-RSAPublicKey_out")}
    command.setup_services = command.organization_client = mock.Mock()
    command.s3_client_provider = mock.Mock(get_client=lambda _: s3)
    command.cloudtrail_client = mock.Mock(list_public_keys=lambda **_: {"PublicKeyList": [key]})
    return command._run_main(mock.Mock(
        trail_arn=f"arn:aws:cloudtrail:{REGION}:000000000000:trail/keyward", s3_bucket="keyward-audit", s3_prefix=None,
        account_id=None, start_time="2020-01-01", end_time="2200-01-01"), None)


def test_export_is_valid_for_aws_cli_and_openssl(region, capsys):
    # Wrong clocks put records into another hour, so the export has a chain of digests.
    since = region.query("--event DescribeKey --limit 2")[1]["eventTime"]
    later = (datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(hours=1)).isoformat()
    region.regions.fault("skew", REGION, "--by", "2h")
    wait_until(lambda: region.use(3) or region.query(f"--since {later}"))
    region.regions.fault("heal")
    region.use(3)
    expected = {position(record): record for record in region.query(f"--since {since} --cloudtrail")}
    region.run(f"audit export --out november --signing-key audit.key --since {since}")
    logs, digests = (sorted(region.work.glob(f"november/AWSLogs/*/{kind}/{REGION}/*/*/*/*.json.gz"))
                     for kind in ["CloudTrail", "CloudTrail-Digest"])
    records = [record for log in logs for record in json.loads(gzip.decompress(log.read_bytes()))["Records"]]
    times = []
    for record in records:
        # As strict as trailscraper, a reader of CloudTrail's files.
        seconds = datetime.datetime.strptime(record["eventTime"], "%Y-%m-%dT%H:%M:%SZ").isoformat()
        own = record["additionalEventData"]["keyward"]
        times.append(f"{seconds}.{own['milliseconds']:03}Z")
        del own["checksum"]
    assert {position(record): record for record in records}.items() >= expected.items()
    assert min(times) == since and len(digests) >= 2

    def verify(status):
        return region.run("audit verify --export november --public-key audit.pub", status=status, offline=True).stdout

    def statuses():
        openssl = subprocess.run(["sh", "-c", documented("xxd")], cwd=region.work, capture_output=True)
        return [openssl.returncode, validate_with_aws_cli(region.work)]

    def edited(path, old, new):
        return replaced(path, gzip.compress(gzip.decompress(path.read_bytes()).replace(old, new, 1)))

    assert json.loads(verify(0))["Records"] == len(records) and statuses() == [0, 0]
    assert f"{len(digests)}/{len(digests)} digest files valid\n{len(logs)}/{len(logs)} log" in capsys.readouterr().out
    log = max(logs, key=os.path.getsize)
    record = json.loads(gzip.decompress(log.read_bytes()))["Records"][-1]
    with edited(log, record["eventID"].encode(), b"other"):
        assert "record {1} of node {0} was".format(*position(record)) in verify(1) and statuses() == [1, 1]
    with edited(digests[0], b'"NotChained":0', b'"NotChained":1'):
        assert "signature is invalid" in verify(1) and statuses() == [1, 1]
    for path, problem in [(log, "cannot read"), (digests[0], "previous digest"), (digests[-1], "digests are missing")]:
        with replaced(path, None):
            assert problem in verify(1)
    region.run("audit export --out november --signing-key audit.key", status=1)
    region.run("audit export --out other --signing-key audit.pub", status=2)
    verify(0)
    shutil.copy(log, log.with_name("extra.json.gz"))
    assert "extra.json.gz" in verify(1)


def test_forgeries_on_stopped_nodes_stay_visible(binary):
    with start(binary) as region:
        # Compression and retention keep the chain.
        with region.down(3):
            assert "node 3 does not respond" in region.run("audit query", status=7).stderr
            assert [node["Status"] for node in region.verify(status=1)] == ["intact", "intact", "not checked"]
            text = re.sub(r"segment_bytes = \d+", "segment_bytes = 4096\nkeep_bytes = 10000", region.config(3).read_text())
            region.config(3).write_text(text.replace("compress = false", "compress = true"))
        wait_until(lambda: region.use(3) or region.verify("--node 3")[0]["First"] > 1)
        region.use(3, calls=6)
        wait_until(lambda: region.segments(3)[0].suffix == ".gz")
        assert region.metric(3, "audit_chain_broken") == 0
        region.wait_committed(3)
        with region.down(3):
            region.config(3).write_text(text.replace("keep_bytes = 10000", ""))
            for path in region.segments(3)[:-1]:
                path.unlink()
        wait_until(lambda: region.metric(3, "audit_chain_broken") == 1)
        assert "not due to retention" in region.finding("--node 3")["Problem"]

        # A forger computes all hashes again, and the node commits new heads after them.
        with region.down(2):
            path = region.segments(2)[-1]
            lines = path.read_bytes().splitlines(keepends=True)
            for at in range(2, len(lines)):
                lines[at] = forge(lines[at].replace(b"user/dev", b"user/eve"), lines[at - 1])
            path.write_bytes(b"".join(lines))
        wait_until(lambda: region.metric(2, "audit_chain_broken") == 1)
        wait_until(lambda: region.metric(2, "audit_uncommitted_records") == 0)
        assert "rewritten" in region.finding("--node 2")["Problem"]
        assert region.query("--node 2 --event DetectBrokenAuditChain", status=7)

        region.run("cluster remove 2")
        assert "former member 2" in region.run("audit verify", status=1).stderr
        assert "rewritten" in region.finding(f"--directory {path.parent}")["Problem"]
        export = f"audit export --directory {path.parent} --out no --signing-key audit.key"
        assert "rewritten" in region.run(export, status=1).stderr
