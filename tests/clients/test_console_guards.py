"""Who reaches the console, which requests it refuses, and what it says when it cannot reach the Region."""

import base64
import datetime
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import time
import urllib.parse

import pytest
from console_support import FORM, MARKUP, Client, Console, as_principal, crawl
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support import REGION, ROOT, TIMEOUT_SECONDS, Regions, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person

NUMBERS = itertools.count()
NOBODY = 65534
REFUSED = "The request was refused"
PEM = serialization.Encoding.PEM


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture(scope="module")
def key_id(dev):
    return dev("key create --alias alias/guarded")["KeyId"]


@pytest.fixture(scope="module")
def console(dev):
    with Console(dev.regions.binary, dev.env) as console:
        yield console


@pytest.fixture
def own_console(dev):
    """A console at which nobody has signed in."""
    with Console(dev.regions.binary, dev.env) as console:
        yield console


def routes(method, key_id):
    """Returns a path for each route of the console with this method."""
    found = re.findall(rf"\({method}, \[(.*?)\]\)", (ROOT / "crates/tools/ui/src/routes.rs").read_text())
    assert len(found) >= 6
    values = {"change": "disable"}
    parts = [re.findall(r'"([^"]+)"|(\w+)', route) for route in found]
    return ["/" + "/".join(text or values.get(name, key_id) for text, name in route) for route in parts]


def path_of(address):
    return "/" + address.split("/", 3)[3]


def state(dev, key_id):
    return dev(f"key show {key_id}")["KeyState"]


def disable(client, key_id, token=True, **headers):
    """Sends the form that disables a key."""
    body = f"csrf={client.token if token is True else token}" if token else ""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return client.request("POST", f"/keys/{key_id}/disable", body, headers)


def test_an_address_signs_in_one_browser(own_console):
    path = path_of(own_console.new_address())
    first, second = Client(own_console.host), Client(own_console.host)
    for wrong in ["/sign-in", "/sign-in?secret=", path[:-1], path + "0", path[:-1] + ("1" if path[-1] == "0" else "0")]:
        assert first.get(wrong, status=403).title == "This address no longer works"
        assert first.cookie is None

    response = first.request("GET", path)
    assert (response.status, response.headers["Location"]) == (303, "/")
    cookie, *attributes = response.headers["Set-Cookie"].split("; ")
    assert sorted(attributes) == ["HttpOnly", "Path=/", "SameSite=Strict"]
    secret, value = path.split("=")[1], cookie.split("=")[1]
    assert len(bytes.fromhex(secret)) >= 16 and len(bytes.fromhex(value)) >= 16 and secret != value
    page = first.get("/keys")
    assert secret not in page.body and value not in page.body

    assert second.get(path, status=403).title == "This address no longer works"
    second.cookie = cookie.replace(value, secret)
    assert second.get("/keys", status=403).title == "Sign in"
    assert first.get(path).path == "/"


def test_without_a_session_no_page_tells_or_changes_anything(console, dev, key_id):
    stranger = Client(console.host)
    stranger.token = console.client.token
    pages = [stranger.get(path, status=403) for path in routes("GET", key_id)]
    pages += [stranger.post(path, status=403) for path in routes("POST", key_id)]
    for page in pages:
        assert page.title == "Sign in"
        assert REGION not in page.body and "guarded" not in page.body and "user/dev" not in page.body
    assert state(dev, key_id) == "Enabled"


def test_a_bookmark_gets_a_new_address_that_only_the_terminal_shows(own_console):
    browser = Client(own_console.host)
    page = browser.press(browser.get("/keys?search=a", status=403), "Print a new address")
    assert page.title == "Look at the terminal"
    _, address = own_console.addresses()
    assert address.split("=")[1] not in page.body + str(page.headers) and browser.cookie is None
    assert browser.get(path_of(address)).path == "/keys?search=a"


def test_the_page_for_signing_in_links_to_no_other_site(console):
    assert {one["href"] for one in Client(console.host).get("//elsewhere.example/", status=403).all("a")} == {"/"}


def test_requests_for_addresses_cannot_flood_the_terminal(own_console):
    began = time.monotonic()
    statuses = [Client(own_console.host).request("POST", "/sign-in", "").status for _ in range(30)]
    assert set(statuses) == {200, 429}
    assert len(own_console.addresses()) - 1 == statuses.count(200) <= 1 + (time.monotonic() - began) / 2


@pytest.mark.parametrize("target", ["//localhost:1", "http://localhost:1/", "/\\localhost:1", "/a\r\nSet-Cookie: a=b"])
def test_signing_in_leads_only_to_pages_of_the_console(own_console, target):
    browser = Client(own_console.host)
    browser.post("/sign-in", {"target": target})
    assert browser.request("GET", path_of(own_console.addresses()[-1])).headers["Location"] == "/"


def test_signing_out_ends_only_this_session(own_console):
    leaving, staying = own_console.new_client(), own_console.new_client()
    cookie = leaving.cookie
    assert leaving.press(leaving.get("/keys"), "Sign out").title == "You have signed out"
    leaving.cookie = cookie
    assert leaving.get("/keys", status=403).title == "Sign in"
    staying.get("/keys")


def test_two_consoles_keep_their_sessions_apart(console, own_console):
    (name, value), (other_name, _) = (one.client.cookie.split("=") for one in [console, own_console])
    assert name != other_name
    assert own_console.client.request("GET", "/keys", headers={"Cookie": f"{other_name}={value}"}).status == 403
    both = f"{other_name}=wrong; {console.client.cookie}; {own_console.client.cookie}"
    assert own_console.client.request("GET", "/keys", headers={"Cookie": both}).status == 200


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_another_user_of_the_machine_cannot_use_the_cookie(console):
    script = f"""
import encodings.idna, http.client, os, sys
os.setuid(int(sys.argv[1]))
connection = http.client.HTTPConnection("{console.host}")
connection.request("GET", "/keys", headers={{"Cookie": "{console.client.cookie}"}})
print(connection.getresponse().status)
"""
    statuses = [int(subprocess.check_output([sys.executable, "-c", script, str(user)])) for user in [0, NOBODY]]
    assert statuses == [200, 403]


def test_only_loopback_names_with_the_own_port_are_hosts(console, key_id, dev):
    port = int(console.host.split(":")[1])
    assert console.client.request("GET", "/keys", headers={"Host": f"localhost:{port}"}).status == 200
    hosts = [f"{name}:{port}" for name in ["example.com", "localhost.example.com", "127.0.0.1.example.com", "0.0.0.0"]]
    for host in [*hosts, f"127.0.0.1:{port + 1}", "localhost", ""]:
        for path in ["/keys", "/sign-in", "/assets/console.css"]:
            response = console.client.request("GET", path, headers={"Host": host})
            assert (response.status, response.title) == (421, "This is not the console's address"), host
            assert f"ssh -L {port}:" in response.text and "guarded" not in response.body
        assert disable(console.client, key_id, Host=host, Origin=f"http://{host}").status == 421
    assert state(dev, key_id) == "Enabled"


def test_a_change_needs_the_own_origin_and_the_token_of_the_session(console, dev, key_id):
    web, other = console.client, console.new_client()
    origins = [None, "null", "http://example.com", "http://127.0.0.1:1", f"https://{console.host}"]
    attempts = [(f"csrf={web.token}", {"Origin": origin}) for origin in origins]
    attempts += [(f"csrf={web.token}", {"Sec-Fetch-Site": site}) for site in ["same-site", "cross-site"]]
    attempts += [(body, {}) for body in ["", "csrf=", f"csrf={web.token[:-1]}", f"csrf={other.token}"]]
    for path, (body, headers) in itertools.product([*routes("POST", key_id), "/sign-out"], attempts):
        response = web.request("POST", f"{path}?csrf={web.token}", body, headers)
        assert (response.status, response.title) == (403, REFUSED), (path, body, headers)
    assert web.request("POST", "/sign-in", "", {"Origin": "http://127.0.0.1:1"}).title == REFUSED
    assert state(dev, key_id) == "Enabled"

    assert disable(web, key_id).status == 303
    assert state(dev, key_id) == "Disabled"
    dev(f"key enable {key_id}")


def test_only_a_post_changes_something(console, dev, key_id):
    web, path = console.client, f"/keys/{key_id}/disable?csrf={console.client.token}"
    assert [web.request(method, path).status for method in ["GET", "HEAD"]] == [404, 404]
    for method in ["PUT", "DELETE", "PATCH", "OPTIONS"]:
        response = web.request(method, path)
        assert response.status == 405 and "Access-Control-Allow-Origin" not in response.headers
    web.get("/sign-out", status=404)
    web.get("/keys")
    assert state(dev, key_id) == "Enabled"


def test_another_site_can_link_to_a_page_but_not_load_it(console):
    def status(destination):
        headers = {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": destination}
        return console.client.request("GET", "/keys", headers=headers).status

    assert [status(one) for one in ["document", "iframe", "script", "image", "empty"]] == [200, 403, 403, 403, 403]
    assert console.client.request("GET", "/keys", headers={"Origin": "http://127.0.0.1:1"}).status == 403


def test_every_response_has_a_strict_content_security_policy(console, key_id):
    web = console.client
    assets = [one["href"] or one["src"] for one in web.get("/keys").all("head *") if one["href"] or one["src"]]
    responses = [web.request("GET", path) for path in [*routes("GET", key_id), *assets, "/sign-in", "/missing"]]
    responses += [web.request("POST", "/keys/new", ""), web.request("PUT", "/"), Client(web.host).request("GET", "/")]
    responses.append(web.request("GET", "/", headers={"Host": "example.com"}))
    assert {200, 303, 403, 404, 405, 421} <= {response.status for response in responses}
    for response in responses:
        policy = dict(part.strip().split(" ", 1) for part in response.headers["Content-Security-Policy"].split(";"))
        assert set(policy.values()) == {"'none'", "'self'"}
        assert [policy[name] for name in ["default-src", "base-uri", "frame-ancestors"]] == ["'none'"] * 3
        assert policy["form-action"] == "'self'"
        assert response.headers["X-Content-Type-Options"] == "nosniff"
        assert response.headers["Cache-Control"] == "no-store"


def test_a_damaged_form_changes_nothing(console, dev, key_id):
    web, path = console.client, f"/keys/{key_id}/disable"
    token = f"csrf={web.token}"
    for body, headers, status, text in [
        (f"{token}&a=".ljust(1024 * 1024 + 1, "a"), {}, 413, "1024 KiB"),
        (token + "&a=b" * 200, {}, 400, "200 fields"),
        (json.dumps({"csrf": web.token}), {"Content-Type": "application/json"}, 415, "not a form"),
        (token, {"Content-Type": "text/plain"}, 415, "not a form"),
        (token, {"Content-Type": None}, 415, "not a form"),
    ]:
        response = web.request("POST", path, body, headers)
        assert response.status == status and text in response.text
    assert "8 KiB" in Client(web.host).post("/sign-in", {"target": "/" * 4000}, status=413).text

    with socket.create_connection(web.host.split(":"), TIMEOUT_SECONDS) as connection:
        head = f"Host: {web.host}\r\nOrigin: {console.origin}\r\nCookie: {web.cookie}\r\nContent-Type: {FORM}"
        connection.sendall(f"POST {path} HTTP/1.1\r\n{head}\r\nContent-Length: 999\r\n\r\n{token}".encode())
        connection.shutdown(socket.SHUT_WR)
        assert not connection.makefile("rb").read().startswith(b"HTTP/1.1 303")
    assert state(dev, key_id) == "Enabled"


def test_bad_values_in_any_field_get_a_page_and_no_server_error(console, dev):
    web, key_id = console.client, dev("key create")["KeyId"]
    values = [urllib.parse.quote(value, safe="") for value in [MARKUP, "-1", "9" * 40, "é" * 1500]] + ["%FF%00%"]
    for path in routes("GET", key_id):
        page = web.get(path, status=None)
        names = {one["name"] for form in page.all("form") if form["method"] == "get" for one in form.all("*")}
        names |= {name for link in page.all("a") for name in re.findall(r"[?&]([\w-]+)=", link["href"] or "")}
        requests = [f"{path}?{name}={value}" for name in (names | {"after"}) - {None} for value in values]
        requests += [path.replace(key_id, value) for value in values if key_id in path]
        for request in requests:
            response = web.get(request, status=None)
            assert response.status < 500 and response.title, request
        for form in page.all("main form"):
            for value in values * (form["method"] == "post"):
                body = "&".join(f"{name}={web.token if name == 'csrf' else value}" for name in form.fields())
                response = web.request("POST", form["action"].split("#")[0], body)
                assert response.status < 500, (form["action"], value, response.text)


def test_no_page_shows_a_plaintext_or_a_secret(console, dev, boto_kms):
    key = boto_kms.create_key()["KeyMetadata"]["KeyId"]
    plaintext, material = b"the plaintext of this test", b"imported key material, 32 bytes."
    boto_kms.decrypt(CiphertextBlob=boto_kms.encrypt(KeyId=key, Plaintext=plaintext)["CiphertextBlob"])
    data_key = boto_kms.generate_data_key(KeyId=key, KeySpec="AES_256")["Plaintext"]
    external = dev("key create --external")["KeyId"]
    dev(f"key import {external}", stdin=material.decode())
    ada = dev.new_user()
    grant = boto_kms.create_grant(KeyId=key, GranteePrincipal=ada.arn, Operations=["Decrypt"])
    access_key = dev(f"access-key create {ada.arn}")
    session = dev.aws("sts", access_key).get_session_token()["Credentials"]

    secrets = [plaintext.decode(), material.decode(), grant["GrantToken"], dev.env["AWS_SECRET_ACCESS_KEY"]]
    secrets += [access_key["SecretAccessKey"], session["SecretAccessKey"], session["SessionToken"]]
    secrets += [text for raw in [plaintext, material, data_key] for text in [raw.hex(), base64.b64encode(raw).decode()]]
    for name in ["KEYWARD_KEY", "KEYWARD_OPERATOR_KEY"]:
        with open(dev.env[name]) as file:
            secrets.append(file.read().splitlines()[2])
    web = console.client
    requests = [record["requestID"] for event in ["Encrypt", "Decrypt", "GenerateDataKey", "ImportKeyMaterial",
                "CreateGrant", "CreateAccessKey", "GetSessionToken"] for record in dev.records(event)]  # fmt: skip
    start = [f"/keys/{key}", f"/keys/{external}", f"/identities/{urllib.parse.quote(ada.arn, safe='')}", "/audit"]
    pages = [web.get(path) for path in [*start, *(f"/audit/requests/{request}" for request in requests)]]
    pages += [*crawl(web, f"/keys/{key}"), web.get(f"/keys/{external}/details")]
    assert any(grant["GrantId"][:8] in page.body for page in pages)
    for page in pages:
        assert not [secret for secret in secrets if secret in page.raw_text or secret in page.body], page.path


def test_the_console_starts_only_on_a_free_loopback_port_and_with_credentials(console, dev):
    for address in ["0.0.0.0:0", "[::]:0"]:
        error = dev.fails(f"ui --listen {address}", status=USAGE)
        assert "not a loopback address" in error and "ssh -L" in error
    assert "another port" in dev.fails(f"ui --listen {console.host}", status=FAILED)
    missing = dev.person("missing").run("ui --listen 127.0.0.1:0", status=None)
    assert missing.returncode != 0 and "missing.pem" in missing.stderr and not missing.stdout


class Authority:
    """An outside authority, whose certificates can end at any second."""

    def __init__(self, dev):
        self._key, self._directory = ec.generate_private_key(ec.SECP256R1()), dev.regions.data
        self._name = x509.Name.from_rfc4514_string("CN=console-tests")
        self._write("authority", self._name, self._key, 86_400, x509.BasicConstraints(ca=True, path_length=None))
        dev("authority add authority.pem")

    def _write(self, name, subject, key, seconds, *extensions):
        now = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
        begins, ends = now - datetime.timedelta(days=1), now + datetime.timedelta(seconds=seconds)
        builder = x509.CertificateBuilder(
            self._name, subject, key.public_key(), x509.random_serial_number(), begins, ends
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        private = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        (self._directory / f"{name}.key").touch(0o600)
        (self._directory / f"{name}.key").write_bytes(private)
        (self._directory / f"{name}.pem").write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(PEM))
        return ends.timestamp()

    def certify(self, name, seconds):
        """Replaces the files of a user. Returns when the certificate expires."""
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"{IAM}:user/{name}")])
        usage = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
        key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
        return self._write(name, subject, key, seconds, names, usage)


@pytest.fixture(scope="module")
def authority(dev):
    return Authority(dev)


@pytest.fixture
def name(dev):
    """The name of a key administrator, who has a certificate of the Region, and can get one of an outside authority."""
    name = f"administrator-{next(NUMBERS)}"
    dev(f"principal create {IAM}:user/{name} --kind administrator --outside")
    dev(f"principal renew {IAM}:user/{name} --out {name}")
    return name


def console_of(dev, name):
    return Console(dev.regions.binary, as_principal(dev.env, dev.regions.data / name))


def renew(dev, name):
    dev(f"principal renew {IAM}:user/{name} --out {name}-new")
    for kind in ["key", "pem"]:
        (dev.regions.data / f"{name}-new.{kind}").replace(dev.regions.data / f"{name}.{kind}")


def assert_says(web, key_id, *texts):
    """Checks that each section has these texts, and says what to do."""
    for path in ["/", "/keys", f"/keys/{key_id}", "/identities", "/approvals", "/cost"]:
        text = web.get_whole(path, status=None).one("main").text
        assert all(one in text for one in [*texts, "What to do:"]), f"{path}: {text}"


def test_a_certificate_that_has_expired_before_the_start(dev, authority, name, key_id):
    authority.certify(name, seconds=-60)
    with console_of(dev, name) as console:
        assert_says(
            console.client, key_id, "Your certificate has expired", f"keyward principal renew {IAM}:user/{name}"
        )
        renew(dev, name)
        assert "guarded" in console.client.get("/keys").text


def test_a_certificate_that_expires_while_the_console_runs(dev, authority, name, key_id):
    with console_of(dev, name) as console:
        web = console.client
        # On a busy machine, a short life can end before the first page.
        for seconds in [2, 4, 8, 16, 32]:
            ends = authority.certify(name, seconds)
            if works := "guarded" in web.get("/keys", status=None).text:
                break
        assert works
        wait_until(lambda: time.time() > ends)
        assert_says(web, key_id, "Your certificate has expired")
        assert "Your certificate has expired" in disable(web, key_id).text
        assert state(dev, key_id) == "Enabled"
        renew(dev, name)
        assert "guarded" in web.get("/keys").text


def test_a_certificate_whose_file_is_damaged_while_the_console_runs(dev, name, key_id):
    with console_of(dev, name) as console:
        (dev.regions.data / f"{name}.pem").write_text("damaged")
        assert_says(console.client, key_id, "Your credentials cannot be used", f"{name}.pem")
        renew(dev, name)
        assert "guarded" in console.client.get("/keys").text


def test_a_disabled_principal_loses_access_at_once(dev, name, key_id):
    with console_of(dev, name) as console:
        assert "guarded" in console.client.get("/keys").text
        dev(f"principal disable {IAM}:user/{name}")
        assert_says(console.client, key_id, "disabled")
        assert "guarded" not in console.client.get("/keys", status=403).body
        dev(f"principal enable {IAM}:user/{name}")
        assert "guarded" in console.client.get("/keys").text


def test_a_region_that_is_down_and_comes_back(dev, key_id):
    endpoint = dev.env["KEYWARD_ENDPOINTS"]
    with Console(dev.regions.binary, dev.env, "--timeout", "1") as console:
        web = console.client
        dev.regions.fault("down", REGION)
        try:
            wait_until(lambda: not dev.regions.is_listening(REGION))
            assert_says(web, key_id, "The Region does not respond", endpoint)
            page = web.get("/keys?search=guarded", status=502)
        finally:
            dev.regions.fault("heal")
        again = page.one("a", "Try again")["href"]
        wait_until(lambda: web.get(again, status=None).rows)
