"""Every applied change has a record that says who made it (docs/decisions/0038-authors-of-changes.md)."""

import concurrent.futures
import contextlib
import json
import shutil

import botocore.exceptions
import production
import pytest
from follow_support import protected
from support import run, wait_until


def creators(region, nodes):
    """Returns who has created each key, according to the trails of these nodes."""
    found = {}
    for node in nodes:
        lines = run(region.binary, "audit", "query", "--config", node.config, "--limit=100000", "--output=json")
        for record in map(json.loads, lines.splitlines()):
            details = record.get("serviceEventDetails", {})
            if record["eventName"] == "ApplyChange" and "createdKeyId" in details:
                found[details["createdKeyId"]] = details["call"]["caller"]["arn"]
            elif record["eventName"] == "CreateKey" and record["resources"]:
                found[record["resources"][0]["ARN"].split("/")[-1]] = record["userIdentity"]["arn"]
    return found


def kms_at(region, node):
    return region.boto(f"https://127.0.0.1:{node.aws_port}")


def kill_under_load(region, called, victims):
    def create(kms):
        with contextlib.suppress(botocore.exceptions.BotoCoreError):
            while True:
                with contextlib.suppress(botocore.exceptions.ClientError):
                    created.append(kms.create_key())

    created = []
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        pool.map(create, [kms_at(region, called)] * 8)
        try:
            wait_until(lambda: len(created) > 20)
        finally:
            for node in victims:
                node.process.kill()
    for node in victims:
        node.process.wait()


@pytest.mark.parametrize("fault", ["all nodes crash", "the called node is lost"])
def test_each_key_has_a_record_of_its_creator(binary, tmp_path, fault):
    with production.Region(binary, tmp_path) as region:
        *left, called = region.nodes
        if fault == "all nodes crash":
            left = region.nodes
            for _ in range(3):
                kill_under_load(region, called, left)
                for step in [production.Node.start, production.Node.wait_ready]:
                    for node in left:
                        step(node)
        else:
            kill_under_load(region, called, [called])
            shutil.rmtree(called.directory)
        region.operator("cluster", "rotate-domain-key" if called in left else "invite")
        keys = {key["KeyId"] for key in kms_at(region, left[0]).list_keys(Limit=1000)["Keys"]}
        assert len(keys) > 20
        wait_until(lambda: creators(region, left).items() >= dict.fromkeys(keys, production.USER).items())
        if called in left:
            wait_until(lambda: "RotateDomainKey" in region.operator_text("audit", "query", "--event=AnnounceChange"))


def test_a_restored_region_records_the_authors_that_no_copy_of_a_trail_has(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        keys = [site.new_key() for _ in range(3)]
        site.until_stored()
    with site.restored():
        [config] = tmp_path.glob("new-*/keyward.toml")
        query = [binary, "audit", "query", "--config", config, "--event=ApplyChange", "--output=json"]
        wait_until(lambda: all(key in run(*query) for key in keys))


def test_other_nodes_record_who_has_asked_for_an_approval(binary, tmp_path):
    with production.Region(binary, tmp_path) as region:
        region.operator("principal", "create", f"{production.USER}2", "--kind=operator", "--out", tmp_path / "second")
        region.operator("approval", "require", "--allow-gaps", "CreateKey")
        with pytest.raises(botocore.exceptions.ClientError, match="second person"):
            kms_at(region, region.nodes[2]).create_key()
        query = [binary, "audit", "query", "--config", region.nodes[0].config, "--output=json"]
        wait_until(lambda: '"operation":"CreateKey"' in run(*query, "--event=AnnounceChange"))
        assert '"operation":"CreateKey"' not in run(*query, "--event=ApplyChange")
