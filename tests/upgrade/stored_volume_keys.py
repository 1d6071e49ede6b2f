"""Writes the KMIP objects and Tang names of a Region, and checks that their clients still get the same secrets."""

import contextlib
import json
import re
import socket
import ssl

import pytest
from kmip_support import Connection, RefusedError, name
from stored_regions import HOST
from support import ACCOUNT, ROOT, TIMEOUT_SECONDS, wait_until
from tang_support import Unlock, ask, write_key_files

KEY = "alias/storage"
# OpenSSL's X509_V_FLAG_NO_CHECK_TIME. The certificate of the port is valid on the clock of the fixture.
IGNORE_TIME = 0x200000
TANG_NAMES = ["rotated", "imported", "stolen"]


class Array(Connection):
    """The connection of the Region's KMIP client."""

    def __init__(self, node):
        directory = node.deployment.directory / node.region / "array"
        context = ssl.create_default_context(cafile=directory / "ca.pem")
        context.load_cert_chain(directory / "client.pem", directory / "client.key")
        context.verify_flags |= IGNORE_TIME
        context.check_hostname = False
        host, port = node.kmip_address.split(":")
        self.socket = context.wrap_socket(socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS))


@contextlib.contextmanager
def tang_server(node):
    """Yields the address of a Tang server of the node's Region."""
    deployment, files = node.deployment, f"{node.region}/tang"
    options = ["--endpoint", node.address, "--ca", f"{node.region}/ca.pem", "--cert", f"{files}.pem"]
    options += ["--key", f"{files}.key", "--listen", f"{HOST}:0", "--allow", "127.0.0.0/8", "--timeout", "60"]
    with deployment.spawn([deployment.binary, "tang", "serve", *options], deployment.directory / "tang.log") as server:
        server.wait_until(lambda: "listening" in server.output())
        yield re.findall(r"address=(\S+)", server.output())[0]


def record_of(node):
    return node.deployment.directory / node.region / "volume-keys.json"


def write_volume_keys(node, *key_options):
    record_of(node).write_text(json.dumps({"objects": write_objects(node, key_options), "unlocks": write_names(node)}))


def write_objects(node, key_options):
    """Returns the content of each object by its id, or None if the object is destroyed."""
    node.text("key", "create", "--alias", KEY, *key_options)
    node.text("kmip", "client", "add", f"array-{node.region}", "--key-id", KEY, "--out", f"{node.region}/array")
    by_command = node("kmip", "create", "--key-id", KEY, "--name", "by-command")["ObjectId"]
    array = Array(node)
    states = {state: array.create(name=name(state)) for state in ["pre-active", "active", "compromised", "destroyed"]}
    for state in ["active", "compromised"]:
        array("activate", states[state])
    array.revoke(states["compromised"], "KEY_COMPROMISE")
    array("destroy", destroyed := states.pop("destroyed"))
    secret = array.register(b"a registered secret", name=name("secret"), object_group="volumes", x_pool="first")
    return {it: array.content(it).hex() for it in [by_command, secret, *states.values()]} | {destroyed: None}


def write_names(node):
    """Returns an unlock of each name."""
    directory, server = node.deployment.directory, f"tang-{node.region}"
    node.text("user", "create", server, "--path", "/tang/")
    node.text("policy", "put", "server", f"user/{server}", "-", stdin=(ROOT / "deploy/tang/policy.json").read_text())
    node.text("principal", "renew", f"arn:aws:iam::{ACCOUNT}:user/tang/{server}", "--out", f"{node.region}/tang")
    node.text("tang", "add", "rotated")
    node.text("tang", "add", "stolen")
    node.text("tang", "import", "imported", write_key_files(directory / node.region / "tangd"))
    with tang_server(node) as address:
        unlocks = {it: vars(Unlock(address, it)) for it in TANG_NAMES}
    node.text("tang", "rotate", "rotated")
    node.text("tang", "disable", "stolen")
    return unlocks


def assert_same_volume_keys(node):
    record, array = json.loads(record_of(node).read_text()), Array(node)
    for object_id, content in record["objects"].items():
        if content is None:
            with pytest.raises(RefusedError, match="ITEM_NOT_FOUND"):
                array.content(object_id)
        else:
            assert array.content(object_id).hex() == content
    [secret] = array.locate(object_group="volumes")
    assert array.attributes(secret)["x-pool"] == "first"
    with tang_server(node) as address:
        wait_until(lambda: ask(address, "/rotated/adv")[0] == 200)
        for tang_name, unlock in record["unlocks"].items():
            status, answer = ask(address, unlock["path"], unlock["body"])
            assert (status == 200) == (tang_name != "stolen"), answer
            assert status != 200 or json.loads(answer)["x"] == unlock["x"]
