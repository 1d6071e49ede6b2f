"""A search that skips segments finds what a complete reading does."""

import json
import re
import uuid

import pytest
from support import REGION, Regions, wait_until
from test_access_commands import Person, policy


@pytest.mark.parametrize("compress", ["false", "true"])
def test_each_way_to_name_a_key_or_a_principal_is_found(binary, compress):
    with Regions(binary, names=[REGION]) as regions:
        [config] = regions.data.rglob("keyward.toml")
        settings = f"[audit]\nsegment_bytes = 4096\ncompress = {compress}\n\n"
        config.write_text(re.sub(r"\[audit\][^[]*", settings, config.read_text()))
        regions.restart()
        dev, absent = Person(regions, regions.env[REGION]), str(uuid.uuid4())
        key, user = dev("key create --alias alias/a"), dev.new_user()
        trust = policy({"Effect": "Allow", "Principal": {"AWS": user.arn}, "Action": "sts:AssumeRole"})
        role = dev("role create reader --trust -", stdin=trust)["Arn"]
        session = dev.aws("sts", user(f"role assume {role}"))
        for call in [
            lambda: dev("key encrypt alias/a"),
            lambda: dev.fails(f"key show {absent}"),
            lambda: dev.fails(f"alias create alias/b {absent}"),
            session.get_caller_identity,
        ]:
            call()
            for _ in range(6):
                dev("key random")
        assert len(list(config.parent.glob("data/audit/audit-*"))) > 8
        wait_until(lambda: compress == "false" or len(list(config.parent.glob("data/audit/*.jsonl"))) == 1)
        for options, events in 2 * [
            (f"--key-id {key['KeyId']}", ["CreateKey", "CreateAlias", "Encrypt"]),
            (f"--key-id {key['Arn']} --newest", ["Encrypt", "CreateAlias", "CreateKey"]),
            (f"--key-id {absent}", ["DescribeKey", "CreateAlias"]),
            (f"--principal {role}", ["GetCallerIdentity"]),
            (f"--principal {user.arn}", ["AssumeRole", "GetCallerIdentity"]),
        ]:
            lines = dev.run(f"audit query --output json {options}").stdout.splitlines()
            assert list(dict.fromkeys(json.loads(line)["eventName"] for line in lines)) == events, options


def test_a_node_keeps_its_indexes_across_a_restart_and_they_are_not_taken_for_logs(binary):
    with Regions(binary, names=[REGION]) as regions:
        [config] = regions.data.rglob("keyward.toml")
        settings = "[audit]\nsegment_bytes = 100000\ncompress = false\n\n"
        config.write_text(re.sub(r"\[audit\][^[]*", settings, config.read_text()))
        regions.restart()
        dev, trail = Person(regions, regions.env[REGION]), config.parent / "data/audit"
        credentials = {"AccessKeyId": "AWS_ACCESS_KEY_ID", "SecretAccessKey": "AWS_SECRET_ACCESS_KEY"}
        kms = dev.aws("kms", {name: dev.env[variable] for name, variable in credentials.items()})
        for _ in range(300):
            kms.generate_random(NumberOfBytes=1)

        def indexes_after_a_search():
            assert not dev.run(f"audit query --key-id {uuid.uuid4()}").stdout
            return {(file.name, file.stat().st_mtime_ns) for file in trail.glob("index-*")}

        saved = indexes_after_a_search()
        regions.restart()
        assert len(saved) >= 2 and saved <= indexes_after_a_search()
        regions._stop()
        assert not (trail / "audit.ring").exists()
        fit = dev.run(f"quota fit --output json --throttled-max 100% {trail}", status=None)
        assert json.loads(fit.stdout)["Calls"] >= 300 and "index-" not in fit.stdout + fit.stderr
