"""`keyward tang serve` as a process, and a client of Tang that checks each answer."""

import base64
import contextlib
import http.client
import itertools
import json
import re

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256, Hash
from processes import Process
from support import ACCOUNT, ROOT, TIMEOUT_SECONDS

NUMBERS = itertools.count()


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


def jwk(key, **more):
    numbers = key.public_key().public_numbers()
    return {"crv": "P-521", "kty": "EC", **{it: encode(getattr(numbers, it).to_bytes(66)) for it in "xy"}, **more}


def thumbprint(key):
    digest = Hash(SHA256())
    digest.update(json.dumps({it: key[it] for it in ["crv", "kty", "x", "y"]}, separators=(",", ":")).encode())
    return encode(digest.finalize())


def write_key_files(directory):
    directory.mkdir()
    for alg in ["ECMR", "ES512"]:
        key = ec.generate_private_key(ec.SECP521R1())
        secret = encode(key.private_numbers().private_value.to_bytes(66))
        (directory / f"{alg}.jwk").write_text(json.dumps(jwk(key, alg=alg, d=secret)))
    return directory


def ask(address, path, body=None, source="127.0.0.1"):
    """Returns the status and the body of the answer."""
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS, source_address=(source, 0))
    with contextlib.closing(connection):
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        return response.status, response.read()


class Unlock:
    """A request for the advertised key of a name, and the x that the answer must have."""

    def __init__(self, address, name, source="127.0.0.1"):
        status, signed = ask(address, f"/{name}/adv", source=source)
        assert status == 200, signed
        [key] = [it for it in json.loads(decode(json.loads(signed)["payload"]))["keys"] if it["alg"] == "ECMR"]
        public = ec.EllipticCurvePublicNumbers(*(int.from_bytes(decode(key[it])) for it in "xy"), ec.SECP521R1())
        own = ec.generate_private_key(ec.SECP521R1())
        self.path, self.body = f"/{name}/rec/{thumbprint(key)}", json.dumps(jwk(own, alg="ECMR"))
        self.x = encode(own.exchange(ec.ECDH(), public.public_key()))

    def status(self, address, source="127.0.0.1"):
        status, answer = ask(address, self.path, self.body, source)
        assert status != 200 or json.loads(answer)["x"] == self.x
        return status


def new_server_user(site, directory):
    """Takes the steps of docs/develop/disks.md, and returns the variables of the server."""
    prefix = directory / f"tang-{site.region}"
    site(f"user create {prefix.name} --path /tang/")
    site(f"policy put server user/{prefix.name} {ROOT}/deploy/tang/policy.json")
    site(f"principal renew arn:aws:iam::{ACCOUNT}:user/tang/{prefix.name} --out {prefix}")
    prefix.with_suffix(".ca").write_bytes((site.regions.data / site.env["KEYWARD_CA"]).read_bytes())
    files = {"KEYWARD_CERT": ".pem", "KEYWARD_KEY": ".key", "KEYWARD_CA": ".ca"}
    env = {name: str(prefix.with_suffix(suffix)) for name, suffix in files.items()}
    return env | {"KEYWARD_ENDPOINTS": site.env["KEYWARD_ENDPOINTS"]}


@contextlib.contextmanager
def tang_server(binary, directory, env, *options, listen="127.0.0.1:0"):
    """Yields the process, with its `address` and that of its health checks, `observe`."""
    command = [binary, "tang", "serve", "--listen", listen, "--observe", "127.0.0.1:0", *options]
    with Process(command, directory / f"tang-{next(NUMBERS)}.log", env=env) as server:
        server.wait_until(lambda: "listening" in server.output())
        server.observe, server.address = re.findall(r"address=(\S+)", server.output())[:2]
        yield server
