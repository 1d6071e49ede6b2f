"""KMIP's clients never retry, and cannot replace a lost key (docs/develop/kmip.md)."""

import concurrent.futures
import contextlib
import datetime
import os
import threading

import pytest
from follow_support import protected
from history_support import Site
from kmip.core import enums
from kmip_support import Client, RefusedError, kill_all, name, request
from support import REGION, Regions, reserve_ports, wait_until


def endpoint_of(client, node):
    host, port = client.endpoint.split(":")
    return f"{host}:{int(port) + node - 1}"


def test_no_request_to_another_node_fails_while_the_leader_is_killed(binary):
    with Regions(binary, "--kmip", "--nodes=3", names=[REGION]) as regions:
        site, done = Site(regions, REGION), threading.Event()
        client, made = Client(site), {}

        def leader():
            return next((it["Node"] for it in site("cluster status", status=None)["Nodes"] if it["Leader"]), None)

        def work(node):
            kmip = client.connect(endpoint_of(client, node))
            while not done.is_set():
                content = os.urandom(32)
                object_id = kmip.register(content, name=name(content.hex()))
                assert kmip.locate(name=name(content.hex())) == [object_id] and kmip.content(object_id) == content
                made[object_id] = content

        def wait_for_more():
            before = len(made)
            wait_until(lambda: len(made) > before + 20 or any(it.done() for it in workers))

        first = wait_until(leader)
        others = [node for node in [1, 2, 3] if node != first]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            workers = [pool.submit(work, node) for node in others]
            try:
                wait_for_more()
                regions.fault("kill", f"{REGION}/{first}")
                wait_until(lambda: leader() in others)
                wait_for_more()
            finally:
                done.set()
        assert [it.result() for it in workers] == [None, None]
        wait_until(lambda: regions.is_listening(REGION, first))
        kill_all(site)
        kmip = client.connect(endpoint_of(client, first))
        assert {it: kmip.content(it) for it in kmip.locate()} == made


def test_scheduling_a_deletion_shows_the_objects_and_the_last_uses_on_all_nodes_also_before_a_crash(binary):
    with Regions(binary, "--kmip", "--nodes=3", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client = Client(site)
        ids = {it: client.keyward(f"create --name {it}")["ObjectId"] for it in ["early", "late", "described", "idle"]}
        client.connect(endpoint_of(client, 2)).content(ids["early"])
        after_early = regions.time_in(seconds=1)
        assert "Digest" in client.connect().attributes(ids["described"])
        kill_all(site)
        wait_until(lambda: regions.time_in() > after_early)
        cipher = {"block_cipher_mode": enums.BlockCipherMode.GCM, "random_iv": True}
        client.connect(endpoint_of(client, 3))("encrypt", ids["late"], cryptographic_parameters=cipher, data=b"text")
        shown = site(f"key schedule-deletion {client.key}")
        uses = {it["Name"]: it["LastUsedDate"] for it in shown["Objects"]}
        assert (shown["ObjectCount"], uses["described"], uses["idle"]) == (4, None, None)
        early, late = (datetime.datetime.fromisoformat(uses[it]).replace(microsecond=0) for it in ["early", "late"])
        assert early <= after_early and early < late and uses["late"] <= shown["LastUsedDate"]
        assert client.keyward(f"show {ids['early']}")["LastUsedDate"] == uses["early"]


def test_a_restore_to_an_earlier_time_keeps_later_objects_and_revocations(binary, tmp_path):
    with protected(binary, tmp_path, "--kmip") as site:
        client = Client(site, directory=tmp_path)
        removed, kmip = Client(site, client.key, tmp_path), client.connect()
        with site.job.following():
            site.enable_rule()
            early, back = kmip.register(b"early"), kmip.register(b"back")
            kmip("destroy", back)
            moment = site.until_stored()
            kmip.revoke(early, "KEY_COMPROMISE")
            client.keyward(f"restore {back}")
            client.keyward(f"client remove {removed.name}")
            late = kmip.register(b"late")
        with pytest.raises(RefusedError, match="backup"):
            kmip.register(b"in no backup")
        assert sorted(kmip.locate()) == sorted([early, back, late])
    for options in ["", f"--at {moment}"]:
        with reserve_ports() as ports:
            endpoint = f"127.0.0.1:{ports.getsockname()[1] + 1}"
            with site.restored(options, settings=f'[kmip]\nlisten = "{endpoint}"\n'):
                kmip = client.connect(endpoint)
                assert [kmip.content(it) for it in [early, back, late]] == [b"early", b"back", b"late"]
                with client.pykmip(endpoint) as program:
                    assert program.get(late).value == b"late"
                assert kmip.attributes(early)["State"] == enums.State.COMPROMISED.value
                with pytest.raises(OSError, match="(?i)alert|closed|reset|EOF"):
                    removed.connect(endpoint).locate()


def test_a_purge_in_an_abandoned_history_erases_no_object_that_is_in_use_again(binary, tmp_path):
    with protected(binary, tmp_path, "--kmip") as site:
        client = Client(site, directory=tmp_path)
        kmip = client.connect()
        volume, unwanted = kmip.register(b"volume"), kmip.register(b"unwanted")
        kmip("destroy", unwanted)
        site(f"snapshot save {tmp_path}/snapshot")
        kmip("destroy", volume)
        site.regions.advance_clock(days=8)
        for it in [volume, unwanted]:
            site.records("PurgeObject", it)
        site.job("run")
        site.restore(tmp_path / "snapshot")
        assert client.connect().content(volume) == b"volume"
        site.job.call("backup", "run")
    with reserve_ports() as ports:
        endpoint = f"127.0.0.1:{ports.getsockname()[1] + 1}"
        with site.restored(settings=f'[kmip]\nlisten = "{endpoint}"\n') as (report, app):
            assert client.connect(endpoint).content(volume) == b"volume"
            assert f"object {volume}" in str(report["Warnings"])
            assert app(f"kmip list --key-id {client.key} --destroyed")["Objects"] == []


def test_responses_that_a_client_does_not_read_count_against_its_limit(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions, contextlib.ExitStack() as unread:
        site = Site(regions, REGION)
        client = Client(site)
        other = Client(site, client.key)
        with (site.node / "keyward.toml").open("a") as config:
            config.write(f"\n[limits]\nrequest_bytes_per_client = {5 << 20}\n")
        regions.restart()
        large = request(*[("get", {"unique_identifier": client.connect().register(bytes(32_768))})] * 64)

        def error_of(one):
            return one.connect().send(large)[-1].get("result_message")

        for _ in range(12):
            stalled = unread.enter_context(client.connect().socket)
            # More than the buffers of the operating system take.
            stalled.sendall(large * 8)
            if error := error_of(client):
                break
        assert error and "limits.request_bytes_per_client" in error[0]
        assert not error_of(other) and client.connect().register(b"small")
        unread.close()
        wait_until(lambda: not error_of(client))


def test_a_restore_names_the_objects_and_revocations_that_only_the_trail_has(binary, tmp_path):
    with protected(binary, tmp_path, "--kmip") as site:
        kmip = Client(site, directory=tmp_path).connect()
        early = kmip.register(b"early")
        site(f"snapshot save {tmp_path}/snapshot")
        late = kmip.register(b"late")
        kmip.revoke(early)
        site.records("UpdateObject", early)
        site.job("run")
    for file in (site.job.store / "snapshots").iterdir():
        os.truncate(file, file.stat().st_size - 1)
    with site.restored(f"--store {site.job.store}", snapshot=tmp_path / "snapshot") as (report, _):
        assert [it.split()[-1] for it in report["KeyMaterialsLost"] + report["RevocationsLost"]] == [late, early]


def test_reads_write_no_log_entry_and_a_purged_object_leaves_the_files(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client = Client(site)
        kmip = client.connect()
        made, cipher = kmip.create(name=name("disk")), {"block_cipher_mode": enums.BlockCipherMode.GCM}
        kmip("activate", made)
        before = site("cluster status")["Nodes"][0]["Applied"]
        for _ in range(300):
            assert kmip.locate(name=name("disk")) == [made] and kmip.content(made)
            sealed = kmip("encrypt", made, cryptographic_parameters=cipher | {"random_iv": True}, data=b"text")
            parts = {it: getattr(sealed, it) for it in ["data", "iv_counter_nonce", "authenticated_encryption_tag"]}
            assert kmip("decrypt", made, cryptographic_parameters=cipher, **parts).data == b"text"
        # Audit heads and usage are committed meanwhile.
        assert site("cluster status")["Nodes"][0]["Applied"] - before < 150

        def stored():
            files = [it for it in (site.node / "data").rglob("*") if it.is_file() and "audit" not in it.parts]
            return b"".join(read_if_present(it) for it in files)

        purged, header = kmip.register(bytes(32_000)), b"\1" + bytes.fromhex(site.material(client.key))
        # 32,065 as a varint: the length of the sealed content.
        sealed = wait_until(lambda: stored().partition(b"\xc1\xfa\1" + header)[2][16:48])
        kmip("destroy", purged)
        regions.advance_clock(days=8)
        site.records("PurgeObject", purged)
        wait_until(lambda: sealed not in stored())


def read_if_present(file):
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def test_the_ports_certificate_outlasts_new_secrets_and_is_exposed_until_it_is_replaced(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client = Client(site)
        kmip = client.connect()
        object_id = kmip.register(b"content")
        site(f"key rotate {client.key}")
        site("cluster rotate-domain-key")
        renewed = site("kmip certificate renew --names kmip.example --remove-names localhost")
        wait_until(lambda: ("DNS", "kmip.example") in client.connect().socket.getpeercert()["subjectAltName"])
        assert not renewed["Exposed"] and renewed["Names"] == ["kmip.example", "127.0.0.1"]
        site.run("secrets replace --yes", status=None)
        wait_until(lambda: site.works("kmip certificate show") and site("kmip certificate show")["Exposed"])
        wait_until(lambda: "exposed-kmip-certificate" in str(site.run("risk list", status=None)))
        assert "KmipCertificate" in [it["Kind"] for it in site("secrets status", status=None)["Exposed"]]
        regions.restart()
        assert client.connect().content(object_id) == b"content"
        authority = regions.data / "new-ca.pem"
        assert not site(f"kmip certificate replace --ca-out {authority}")["Exposed"]

        def with_new_authority():
            try:
                return client.connect(authority=authority)
            except OSError:
                return None

        assert wait_until(with_new_authority).content(object_id) == b"content"


def test_retiring_a_node_leaves_the_ports_certificate_unexposed_and_removing_one_does_not(binary):
    with Regions(binary, "--kmip", "--nodes=3", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client = Client(site)
        object_id = client.connect().register(b"content")
        site("cluster retire 3")
        assert not site("kmip certificate show")["Exposed"] and client.connect().content(object_id) == b"content"
        site("cluster remove 2")
        wait_until(lambda: site.works("kmip certificate show") and site("kmip certificate show")["Exposed"])


def test_a_client_waits_for_its_quota_and_a_new_one_for_a_second_person(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client = Client(site)
        kmip = client.connect()
        object_id = kmip.register(b"content")
        site(f"quota set --principal {client.arn} --limit 2/s")
        assert [kmip.content(object_id) for _ in range(8)] == [b"content"] * 8
        assert site.records("OpenObject", "Throttling")
        site(f"principal create {site.person('second').arn} --kind operator --out second")
        administrator = site.person("administrator")
        site(f"principal create {administrator.arn} --kind administrator --out administrator")
        given = Client(site)
        given.keyward(f"client remove {given.name}")
        site("approval require --allow-gaps Access")
        # The second person makes up for a missing kms:Decrypt, and an approval outlasts a new voucher.
        for person, client_name, options in [
            (site, "new", ""),
            (administrator, "newer", ""),
            (site, "given", f"--certificate {given.certificate}"),
        ]:
            add = f"kmip client add {client_name} --key-id {client.key} --out {client_name} {options}"
            site.person("second")(f"approval approve {person.asks(add)}")
            person(add)
        assert len(client.keyward("client list")["Clients"]) == 4
