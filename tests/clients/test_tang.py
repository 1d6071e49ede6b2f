"""Debian's clevis and cryptsetup, on volumes in files (docs/develop/disks.md)."""

import concurrent.futures
import contextlib
import json
import os
import re
import socket
import socketserver
import subprocess
import threading

import pytest
from follow_support import protected
from history_support import Site
from processes import probe
from support import OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, Regions, reserve_ports, run, wait_until
from tang_support import NUMBERS, Unlock, ask, encode, new_server_user, tang_server, thumbprint, write_key_files

PAGE = (ROOT / "docs/develop/disks.md").read_text()
BIND, OPEN = re.search(r"(?m)^(clevis luks bind .*)\n(.*)", PAGE).groups()
ENV = os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}


class Volume:
    def __init__(self, directory, url, trusted):
        self.file = directory / f"volume-{next(NUMBERS)}"
        with self.file.open("wb") as file:
            file.truncate(20 << 20)
        assert self.shell("cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 /dev/sdb -")
        bind = BIND.replace("http://tang.example.com:7500/db-1", url).replace("THUMBPRINT", trusted)
        assert self.shell(bind.replace(" -d ", " -k - -d ")), self.errors

    def shell(self, line):
        command = ["bash", "-o", "pipefail", "-c", line.replace("/dev/sdb", str(self.file))]
        done = subprocess.run(
            command, input=b"safe", env=ENV, capture_output=True, timeout=TIMEOUT_SECONDS, check=False
        )
        self.errors = done.stderr
        return done.returncode == 0

    def opens(self):
        return self.shell(OPEN)


@pytest.fixture(scope="module")
def site(binary, module_directory):
    with Regions(binary, names=[REGION]) as regions:
        site, directory = Site(regions, REGION), module_directory("tang")
        site.server_env = new_server_user(site, directory)
        with tang_server(binary, directory, site.server_env, "--rate=1000") as site.server:
            yield site


@pytest.fixture
def listen():
    """The URL of a volume never changes, so servers take turns at this address."""
    with reserve_ports() as ports:
        yield f"127.0.0.1:{ports.getsockname()[1] + 1}"


def new_volume(site, address, directory, name):
    return Volume(directory, f"http://{address}/{name}", site(f"tang add {name}")["Thumbprint"])


def listed(site, name):
    return next(it for it in site("tang list")["Names"] if it["Name"] == name)


def test_a_volume_opens_until_its_name_is_disabled_also_with_a_former_key(site, tmp_path):
    address = site.server.address
    first, other = (new_volume(site, address, tmp_path, it) for it in ["db-1", "db-10"])
    before = listed(site, "db-1")
    assert (before["State"], before["LastUnlock"]) == ("Enabled", None)
    assert "exists already" in site.fails("tang add db-1", status=1)
    for _ in range(2):
        assert first.opens() and first.shell("clevis luks report -q -d /dev/sdb -s 1")
        rotated = site("tang rotate db-1")["Thumbprint"]
        volumes = [first, Volume(tmp_path, f"http://{address}/db-1/", rotated)]
        assert not first.shell("clevis luks report -q -d /dev/sdb -s 1") and all(it.opens() for it in volumes)
        site("tang disable db-1")
        assert not any(it.opens() for it in volumes) and other.opens()
        assert listed(site, "db-1")["State"] == "Disabled" and "tang enable" in site.fails("tang rotate db-1", status=1)
        site("tang enable db-1")
        assert all(it.opens() for it in volumes) and first.shell("clevis luks regen -q -d /dev/sdb -s 1")
    after = listed(site, "db-1")
    assert after["LastUnlock"] and after["Thumbprint"] == rotated != before["Thumbprint"] and after["Keys"] == 6
    assert len(json.loads(ask(address, f"/db-1/adv/{before['Thumbprint']}")[1])["signatures"]) == 2
    assert site.records(
        "DeriveSharedSecret", "alias/tang/db-1/", "user/tang", "tang-reports/machine=127.0.0.1;name=db-1 "
    )
    assert 'served address=127.0.0.1 name=db-1 action="unlock"' in site.server.output()
    assert "no name 'db'" in site.fails("tang disable db", status=1)


def test_enabling_a_name_leaves_a_key_disabled_that_was_disabled_alone(site, tmp_path):
    stolen = new_volume(site, site.server.address, tmp_path, "theft")
    former = [it["KeyId"] for it in site("key search --tag tang-name=theft")["Keys"]]
    current = Volume(tmp_path, f"http://{site.server.address}/theft", site("tang rotate theft")["Thumbprint"])
    for key in former:
        site(f"key disable {key}")
    for _ in range(2):
        site("tang disable theft")
        assert not current.opens()
        [report] = site("tang enable theft")["Regions"]
        assert all(f"{key} stays disabled" in report["Report"] for key in former) and len(former) == 2
        site("tang rotate theft")
        assert current.opens() and not stolen.opens()


def test_a_name_is_rotated_after_a_theft_without_opening_for_a_moment(site, tmp_path):
    stolen = new_volume(site, site.server.address, tmp_path, "robbed")
    site("tang disable robbed")
    site("tang disable robbed")
    site("tang enable robbed")
    assert stolen.opens()
    site("tang disable robbed")
    for key in site("key search --tag tang-name=robbed")["Keys"]:
        site(f"key disable {key['KeyId']}")
    current = Volume(tmp_path, f"http://{site.server.address}/robbed", site("tang rotate robbed")["Thumbprint"])
    site("tang enable robbed")
    assert current.opens() and not stolen.opens()


def test_a_server_on_a_network_serves_only_named_ones(site):
    refused = site.fails("tang serve --listen 0.0.0.0:1", status=2)
    assert "name the networks of your machines with --allow" in refused


def test_the_server_uses_no_other_key_and_nobody_else_uses_its_keys(binary, site, tmp_path):
    site("tang add own")
    unlock, foreign = Unlock(site.server.address, "own"), site("key create --spec ECC_NIST_P521 --usage KEY_AGREEMENT")
    site(f"alias create alias/tang/own/{'a' * 43} {foreign['KeyId']}")
    assert ask(site.server.address, f"/own/rec/{'a' * 43}", unlock.body)[0] == 403
    assert ask(site.server.address, f"/own/rec/{listed(site, 'own')['Thumbprint']}", unlock.body)[0] == 403
    with tang_server(binary, tmp_path, site.env, "--no-renew") as administrators:
        assert unlock.status(administrators.address) == ask(administrators.address, "/own/adv")[0] == 403
    assert unlock.status(site.server.address) == 200


def test_a_wrong_request_gets_400_and_reaches_no_key(site):
    site("tang add wrong")
    address, unlock = site.server.address, Unlock(site.server.address, "wrong")
    point = json.loads(unlock.body)
    changes = [{"y": point["x"]}, {"x": encode(bytes(66)), "y": encode(bytes(66))}, {"x": encode(b"\xff" * 66)}]
    changes += [{"crv": "P-256"}, {"kty": "RSA"}, {"alg": "ECDH"}, {"key_ops": ["sign"]}, {"x": "AA"}, {"x": 1}]
    for body in ["", "[]", "{" * 4000, unlock.body + " " * 4096, *(json.dumps(point | it) for it in changes)]:
        assert ask(address, unlock.path, body)[0] == 400, body
    for path in ["/", "/adv", "/wrong", "/Wrong/adv", "/wrong/adv/sign", "/../wrong/adv", unlock.path]:
        assert ask(address, path)[0] == 400, path
    assert ask(address, "/wrong/rec/exchange", unlock.body)[0] == 400
    with socket.create_connection(address.split(":")) as huge:
        huge.sendall(f"POST {unlock.path} HTTP/1.1\r\nContent-Length: 1000000000\r\n\r\n".encode())
        assert huge.recv(100).startswith(b"HTTP/1.1 400")
    assert listed(site, "wrong")["LastUnlock"] is None
    assert ask(address, "/absent/adv")[0] == ask(address, f"/wrong/rec/{'a' * 43}", unlock.body)[0] == 404


def test_a_flood_and_a_foreign_network_keep_no_machine_from_booting(binary, site, tmp_path):
    for name in ["flooded", "booting"]:
        site(f"tang add {name}")
    with tang_server(binary, tmp_path, site.server_env, "--allow=127.0.1.0/24,127.0.0.1") as server:
        flooded, booting, done = Unlock(server.address, "flooded"), Unlock(server.address, "booting"), threading.Event()
        with pytest.raises(ConnectionError):
            booting.status(server.address, "127.0.2.1")

        def flood(number):
            while not done.is_set():
                with contextlib.suppress(ConnectionError):
                    flooded.status(server.address, f"127.0.1.{number % 2 + 1}")

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            floods = pool.map(flood, range(16))
            try:
                wait_until(lambda: 'limit="address"' in probe(server.observe, "/metrics")[1])
                assert {booting.status(server.address, f"127.0.1.{it}") for it in range(10, 20)} == {200}
            finally:
                done.set()
            assert len(list(floods)) == 16
        assert 'keyward_tang_refused_connections_total{limit="network"} 1' in probe(server.observe, "/metrics")[1]
        server.stop()


def test_a_rotation_continues_after_each_approval(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        site = Site(regions, REGION)
        before = site("tang add guarded")["Thumbprint"]
        site(f"principal create {site.person('second').arn} --kind operator --out second")
        site("approval require --allow-gaps UpdateAlias")
        for _ in range(2):
            site.person("second")(f"approval approve {site.asks('tang rotate guarded')}")
        after = site("tang rotate guarded")
        assert after["Keys"] == 4 and after["Thumbprint"] != before


def test_a_volume_opens_after_the_leader_was_killed_and_after_every_machine_was_lost(binary, tmp_path, listen):
    with protected(binary, tmp_path, "--nodes=3") as site:
        env = new_server_user(site, tmp_path)
        with site.job.following(), tang_server(binary, tmp_path, env, listen=listen):
            site.enable_rule()
            volume = new_volume(site, listen, tmp_path, "db-1")
            site.until_stored()
            leader = next(it["Node"] for it in site("cluster status")["Nodes"] if it["Leader"])
            site.regions.fault("down", f"{REGION}/{leader}")
            wait_until(volume.opens)
    with tang_server(binary, tmp_path, env, listen=listen) as server:
        assert ask(listen, "/db-1/adv")[0] == probe(server.observe, "/readyz")[0] == 503
        assert not volume.opens() and probe(server.observe, "/livez")[0] == 200
    with site.restored() as (_, app):
        env["KEYWARD_ENDPOINTS"] = app.env["KEYWARD_ENDPOINTS"]
        with tang_server(binary, tmp_path, env, listen=listen) as server:
            server.wait_ready(server.observe)
            assert volume.opens()


@contextlib.contextmanager
def debians_tang(address, keys):
    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            subprocess.run(["/usr/libexec/tangd", keys], stdin=self.request, stdout=self.request, check=False)

    socketserver.TCPServer.allow_reuse_address = True
    with socketserver.TCPServer((address.split(":")[0], int(address.split(":")[1])), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()


def test_volumes_of_debians_tang_and_new_ones_open_in_two_regions_until_both_block_them(binary, tmp_path, listen):
    keys, volumes = tmp_path / "keys", []
    keys.mkdir()
    with debians_tang(listen, keys):
        for _ in range(2):
            for file in keys.glob("[!.]*"):
                file.rename(keys / f".{file.name}")
            run("/usr/libexec/tangd-keygen", keys)
            [signer] = [key for it in keys.glob("[!.]*") if (key := json.loads(it.read_text()))["alg"] == "ES512"]
            volumes.append(Volume(tmp_path, f"http://{listen}", thumbprint(signer)))
        assert all(it.opens() for it in volumes)
    with Regions(binary) as regions:
        here, there = (Site(regions, it) for it in [REGION, OTHER_REGION])
        regions.fault("slow", REGION, OTHER_REGION, "--ms", "150")
        servers = {it: new_server_user(it, tmp_path) for it in [here, there]}
        for _ in range(2):
            imported = here(f"tang import old {keys}")
            assert (imported["Thumbprint"], imported["Keys"]) == (thumbprint(signer), 4)
        assert f"import` in {OTHER_REGION}" in here.run(f"tang replicate old {OTHER_REGION}").stderr
        assert listed(there, "old")["State"] == "PendingImport"
        here("tang disable old")
        assert listed(there, "old")["State"] == "Disabled"
        assert "is disabled" in there.fails(f"tang import old {keys}", status=1)
        here("tang enable old")
        there(f"tang import old {keys}")

        def opened(site):
            with tang_server(binary, tmp_path, servers[site], "--default=old", listen=listen):
                return [it.opens() for it in volumes]

        with tang_server(binary, tmp_path, servers[here], "--default=old", listen=listen):
            volumes.append(Volume(tmp_path, f"http://{listen}", there("tang rotate old")["Thumbprint"]))
        assert opened(here) == opened(there) == [True] * 3
        here("tang disable old")
        assert opened(here) == opened(there) == [False] * 3
        there("tang enable old")
        regions.fault("down", REGION)
        wait_until(lambda: not regions.is_listening(REGION))
        assert opened(there) == [True] * 3
        assert f"have not applied the change: {REGION}" in there.fails("tang disable old", status=1)
        assert opened(there) == [False] * 3


@pytest.mark.parametrize("other_name", ["old", "renamed"])
def test_keys_that_each_region_has_imported_by_itself_are_not_overlooked(binary, tmp_path, other_name):
    with Regions(binary) as regions:
        here, there = (Site(regions, it) for it in [REGION, OTHER_REGION])
        keys = write_key_files(tmp_path / "keys")
        here(f"tang import old {keys}")
        assert "as 'old' already" in here.fails(f"tang import twice {keys}", status=1)
        assert here("tang disable old")["Regions"][1]["Report"] == "has none of these keys"
        assert f"disabled in {REGION}, as 'old'" in there.fails(f"tang import {other_name} {keys}", status=1)
        assert "is this Region" in there.fails(f"tang replicate {other_name} {OTHER_REGION}", status=2)
        here("tang enable old")
        there(f"tang import {other_name} {keys}")
        there("tang add bystander")
        for command, state in [("disable", "Disabled"), ("enable", "Enabled")]:
            here(f"tang {command} old")
            assert [listed(there, it)["State"] for it in [other_name, "bystander"]] == [state, "Enabled"]
        administrator = here.new_user()
        here(f"policy attach KeywardKeyAdministrator {administrator.user}")
        wait_until(lambda: administrator.run("tang disable old", status=None).returncode == 0)
        assert listed(there, other_name)["State"] == "Disabled"
        here("tang enable old")
        regions.fault("down", OTHER_REGION)
        wait_until(lambda: not regions.is_listening(OTHER_REGION))
        assert f"have not applied the change: {OTHER_REGION}" in administrator.fails("tang disable old", status=1)
        assert listed(here, "old")["State"] == "Disabled"


def test_a_rotation_replaces_a_key_that_is_being_deleted(site):
    site("tang add deleted")
    site("key schedule-deletion alias/tang/deleted/exchange")
    assert listed(site, "deleted")["State"] == "Incomplete"
    site("tang rotate deleted")
    assert Unlock(site.server.address, "deleted").status(site.server.address) == 200


def test_a_wrong_key_file_imports_nothing_and_is_not_quoted(site, tmp_path):
    keys = write_key_files(tmp_path / "keys")
    key = json.loads((keys / "ECMR.jwk").read_text())
    for wrong in [key | {"d": encode(bytes(65) + b"\1")}, key | {"alg": "ES256"}, key | {"x": 1}, [key["d"]]]:
        (keys / "z.jwk").write_text(json.dumps(wrong))
        error = site.fails(f"tang import damaged {keys}", status=1)
        assert "z.jwk" in error and key["d"] not in error
    assert "ECMR" in site.fails(f"tang import damaged {tmp_path}", status=2)
    assert "damaged" not in str(site("tang list"))
