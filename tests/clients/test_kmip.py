"""KMIP on one node (docs/develop/kmip.md, docs/reference/kmip.md)."""

import datetime
import hashlib
import os
import ssl
import time

import grpc
import pytest
import stubs
from cryptography.hazmat.primitives import padding, serialization
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import pkcs12
from history_support import ROOT_ONLY, Site, policy
from kmip.core import enums
from kmip.pie import objects
from kmip_support import AES, Client, Connection, Fields, RefusedError, attributes, item, name, request, result
from support import ACCOUNT, REGION, Regions, run, wait_until

GCM = {"block_cipher_mode": enums.BlockCipherMode.GCM}
CBC = {"block_cipher_mode": enums.BlockCipherMode.CBC, "padding_method": enums.PaddingMethod.PKCS5}
PAST, FUTURE = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=it) for it in [-1, 100])


@pytest.fixture(scope="module")
def site(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        yield Site(regions, REGION)


@pytest.fixture
def client(site):
    return Client(site)


def refused(reason):
    return pytest.raises(RefusedError, match=f"^{reason}")


def test_pykmips_client_gets_back_each_type_of_object(client):
    given = [
        objects.SymmetricKey(AES, 128, os.urandom(16)),
        objects.SecretData(os.urandom(96), enums.SecretDataType.SEED),
        objects.OpaqueObject(os.urandom(32768), enums.OpaqueDataType.NONE),
        objects.X509Certificate(ssl.PEM_cert_to_DER_cert((client.directory / "ca.pem").read_text())),
    ]
    with client.pykmip() as kmip:
        for one in given:
            object_id = kmip.register(one)
            assert kmip.get(object_id) == one
            assert "Digest" in kmip.get_attribute_list(object_id) and kmip.get_attributes(object_id)[1]
            kmip.destroy(object_id)
        public, private = kmip.create_key_pair(enums.CryptographicAlgorithm.RSA, 2048)
        assert sorted(kmip.locate()) == sorted([public, private])
    kmip = client.connect()
    pkcs8 = kmip("get", private, key_format_type=enums.KeyFormatType.PKCS_8).private_key
    x509 = kmip("get", public, key_format_type=enums.KeyFormatType.X_509).public_key
    key = serialization.load_der_private_key(pkcs8.key_block.key_value.key_material, None)
    assert key.public_key() == serialization.load_der_public_key(x509.key_block.key_value.key_material)
    assert kmip.attributes(private)["Link"].linked_object_identifier == public


@pytest.mark.parametrize("minor", range(5))
def test_each_version_gets_its_own_answers(client, minor):
    kmip = client.connect(tls=ssl.TLSVersion.TLSv1_2)
    object_id, offered = kmip.create(name=name("disk")), {"protocol_version_major": 1, "protocol_version_minor": minor}
    response = Fields(kmip.exchange(request(("discover_versions", {"protocol_version": offered}), minor=minor)))
    header, answer = response.response_message.response_header, response.response_message.batch_item
    assert result(answer).protocol_version == header.protocol_version and answer.unique_batch_item_id == b"\0"
    assert header.protocol_version.protocol_version_minor == minor
    found = kmip.attributes(object_id, minor=minor)
    assert ("Sensitive" in found, "Original Creation Date" in found) == (minor == 4, minor >= 2)
    assert found["Digest"].digest_value == hashlib.sha256(kmip.content(object_id)).digest()


def test_locate_pages_and_a_batch_uses_what_it_has_found(client):
    kmip = client.connect()
    group = sorted(kmip.register(bytes([at + 1]), object_group="sql", name=name(f"#{at}")) for at in range(5))
    other = kmip.create(name=name("other"))
    page = {"attribute": attributes(object_group="sql"), "maximum_items": 2, "minor": 0}
    pages = [kmip("locate", **page, offset_items=at).get("unique_identifier", []) for at in [0, 2, 4, 6]]
    assert pages == [group[:2], group[2:4], group[4:], []]
    assert kmip.locate(object_type=enums.ObjectType.SYMMETRIC_KEY) == [other] and kmip.locate(name=name("no")) == []
    _, got = kmip.send(request(("locate", {"attribute": attributes(name=name("#3"))}), ("get", {})))
    assert result(got).secret_data.key_block.key_value.key_material == b"\4"
    _, ambiguous = kmip.send(request(("locate", {}), ("destroy", {}), ("query", {})))
    with refused("ITEM_NOT_FOUND"):
        result(ambiguous)
    go_on = {"batch_error_continuation_option": enums.BatchErrorContinuationOption.CONTINUE}
    assert [it.result_status for it in kmip.send(request(("get", {}), ("query", {}), **go_on))] == [1, 0]


@pytest.mark.parametrize("compression", list(enums.KeyCompressionType)[:2])
def test_a_key_compression_type_matters_only_for_a_key_pair(client, compression):
    """pg_tde sends the first type with each AES key."""
    kmip, key = client.connect(), os.urandom(32)
    block = {
        "key_format_type": enums.KeyFormatType.RAW,
        "key_compression_type": compression,
        "key_value": {"key_material": key},
        "cryptographic_algorithm": AES,
        "cryptographic_length": 256,
    }

    def register(kind):
        return kmip("register", minor=0, object_type=enums.ObjectType[kind.upper()], **{kind: {"key_block": block}})

    assert kmip.content(register("symmetric_key").unique_identifier) == key
    if compression.value == 1:
        register("public_key")
    else:
        with refused("KEY_COMPRESSION_TYPE_NOT_SUPPORTED"):
            register("public_key")


def test_a_name_belongs_to_one_object_until_that_is_destroyed(site, client):
    kmip = client.connect()
    first, other = kmip.register(b"first", name=name("master")), kmip.create(name=name("other"))
    kmip.revoke(first)
    for take in [
        lambda: kmip.register(b"second", name=name("master")),
        lambda: kmip.create(name=name("master")),
        lambda: kmip("add_attribute", other, attribute=attributes(name=name("master"))),
        lambda: kmip("modify_attribute", other, attribute=attributes(name=name("master"))),
    ]:
        with refused(f"INVALID_FIELD.*object {first} has the name 'master'"):
            take()
    kmip("modify_attribute", first, attribute=attributes(name=name("master")))
    assert Client(site).connect().create(name=name("master"))
    kmip("destroy", first)
    second = kmip.register(b"second", name=name("master"))
    assert f"object {second} has the name" in site.fails(f"kmip restore {first} --key-id {client.key}")
    kmip("destroy", second)
    client.keyward(f"restore {first}")
    assert kmip.locate(name=name("master")) == [first]


def test_objects_share_the_names_that_pykmip_gives_by_default(client):
    """Barbican names none of its secrets."""
    with client.pykmip() as kmip:
        for _ in range(2):
            kmip.register(objects.SymmetricKey(AES, 128, os.urandom(16)))
            kmip.register(objects.SecretData(b"secret", enums.SecretDataType.PASSWORD))
            kmip.register(objects.OpaqueObject(b"opaque", enums.OpaqueDataType.NONE))
        assert len(kmip.locate()) == 6


def test_a_request_ends_when_its_client_has_gone(site, client):
    kmip, template = client.connect(), attributes(cryptographic_algorithm=AES, cryptographic_length=256)
    create = {"object_type": enums.ObjectType.SYMMETRIC_KEY, "template_attribute": {"attribute": template}}
    rule = site(f"fault add --error KMSInternalException --operation CreateObject --key-id {client.key}")
    kmip.socket.sendall(request(("create", create)))
    site.records("CreateObject", client.key, "KMSInternal")
    kmip.socket.close()
    # A node would retry for eight seconds, and pause for less than one.
    time.sleep(3)
    site(f"fault clear {rule['Id']}")
    time.sleep(1)
    assert client.connect().locate() == []


def test_a_request_that_arrives_while_another_one_waits_is_served(site, client):
    kmip = client.connect()
    object_id = kmip.register(b"content")
    site(f"fault add --error KMSInternalException --operation OpenObject --key-id {client.key} --count 7")
    kmip.socket.sendall(request(("get", {"unique_identifier": object_id})))
    [got] = kmip.send(request(("locate", {})))
    [found] = kmip.send(b"")
    assert result(got).secret_data and result(found).unique_identifier == object_id


def test_attributes_keep_their_types_and_instances(client):
    kmip = client.connect()
    object_id = kmip.create(x_count=7, contact_information="desk")
    for value in ["a", b"\0"]:
        kmip("add_attribute", object_id, attribute=attributes(x_count=value))
    kmip("modify_attribute", object_id, attribute={"attribute_name": "x-count", "attribute_value": 8})
    assert (
        kmip("delete_attribute", object_id, attribute_name="x-count", attribute_index=1).attribute.attribute_value
        == "a"
    )
    left = kmip("get_attributes", object_id, attribute_name="x-count")["attribute"]
    assert [(it.get("attribute_index"), it.attribute_value) for it in left] == [(None, 8), ([2], b"\0")]
    for operation, values, reason in [
        ("add_attribute", {"contact_information": "again"}, "ILLEGAL_OPERATION"),
        ("modify_attribute", {"x_absent": 1}, "INVALID_FIELD"),
        ("modify_attribute", {"cryptographic_usage_mask": 1}, "PERMISSION_DENIED"),
        ("modify_attribute", {"state": enums.State.ACTIVE}, "PERMISSION_DENIED"),
        ("add_attribute", {"operation_policy_name": "public"}, "INVALID_FIELD"),
        ("add_attribute", {"usage_limits": {"usage_limits_total": 1}}, "FEATURE_NOT_SUPPORTED"),
        ("add_attribute", {"x_large": "v" * 16384}, "GENERAL_FAILURE: LimitExceeded"),
    ]:
        with refused(reason):
            kmip(operation, object_id, attribute=attributes(**values))


def test_encryption_agrees_with_openssl(client):
    kmip, data, iv = client.connect(), os.urandom(1000), os.urandom(12)
    object_id = kmip.create(activation_date=PAST)
    key, gcm = kmip.content(object_id), {"cryptographic_parameters": GCM, "iv_counter_nonce": iv}
    sealed = kmip("encrypt", object_id, data=data, authenticated_encryption_additional_data=b"more", **gcm)
    assert sealed.data + sealed.authenticated_encryption_tag == AESGCM(key).encrypt(iv, data, b"more")
    whole = AESGCM(key).encrypt(iv, data, None)
    assert kmip("encrypt", object_id, minor=2, data=data, **gcm).data == whole
    assert kmip("decrypt", object_id, minor=2, data=whole, **gcm).data == data
    first = kmip("encrypt", object_id, data=data[:33], init_indicator=True, **gcm)
    last = kmip("encrypt", object_id, data=data[33:], correlation_value=first.correlation_value, final_indicator=True)
    assert first.data + last.data + last.authenticated_encryption_tag == whole
    for tag in [None, whole[-16:-4], bytes(16)]:
        with refused("CRYPTOGRAPHIC_FAILURE"):
            kmip("decrypt", object_id, data=whole[:-16], authenticated_encryption_tag=tag, **gcm)
    sealed = kmip("encrypt", object_id, cryptographic_parameters=CBC | {"random_iv": True}, data=data)
    padder = padding.PKCS7(128).padder()
    cipher = Cipher(algorithms.AES(key), modes.CBC(sealed.iv_counter_nonce)).encryptor()
    assert sealed.data == cipher.update(padder.update(data) + padder.finalize())
    opened = {"data": sealed.data, "iv_counter_nonce": sealed.iv_counter_nonce}
    assert kmip("decrypt", object_id, cryptographic_parameters=CBC, **opened).data == data


def test_what_restricts_is_enforced(client):
    kmip = client.connect()

    def use(operation, object_id):
        parameters = {"block_cipher_mode": enums.BlockCipherMode.CBC}
        return kmip(
            operation, object_id, cryptographic_parameters=parameters, data=bytes(16), iv_counter_nonce=bytes(16)
        )

    for values, reason in [({"sensitive": True}, "SENSITIVE"), ({"extractable": False}, "NOT_EXTRACTABLE")]:
        object_id = kmip.create(activation_date=PAST, **values)
        assert use("encrypt", object_id).data
        with refused(reason):
            kmip.content(object_id)
    for denied, allowed, values in [
        ("encrypt", "decrypt", {"cryptographic_usage_mask": 8}),
        ("encrypt", "decrypt", {"protect_stop_date": PAST}),
        ("encrypt", "decrypt", {"deactivation_date": PAST}),
        ("decrypt", "encrypt", {"process_start_date": FUTURE}),
    ]:
        object_id = kmip.create(activation_date=PAST, **values)
        assert use(allowed, object_id).data
        with refused("PERMISSION_DENIED"):
            use(denied, object_id)
    object_id = kmip.create()
    with refused("PERMISSION_DENIED"):
        use("encrypt", object_id)
    kmip("activate", object_id)
    with refused("PERMISSION_DENIED"):
        kmip("destroy", object_id)
    kmip.revoke(object_id, "KEY_COMPROMISE")
    assert kmip.attributes(object_id)["State"] == enums.State.COMPROMISED.value and use("decrypt", object_id).data
    for operation in ["activate", "encrypt"]:
        with refused("PERMISSION_DENIED"):
            use(operation, object_id)


def test_no_failed_request_closes_the_connection_but_broken_framing_does(client):
    kmip = client.connect()
    object_id, query = kmip.create(activation_date=PAST), ("query", {})
    get, nested = {"unique_identifier": object_id}, b""
    for _ in range(13):
        nested = item(enums.Tags.REQUEST_MESSAGE.value, 1, nested)
    ecb = get | {"cryptographic_parameters": {"block_cipher_mode": enums.BlockCipherMode.ECB}}
    undo = {"batch_error_continuation_option": enums.BatchErrorContinuationOption.UNDO}
    for message, reason in [
        (request(query, major=2, minor=0), "INVALID_MESSAGE"),
        (request(*[query] * 65), "INVALID_MESSAGE"),
        (nested, "INVALID_MESSAGE"),
        (item(enums.Tags.REQUEST_MESSAGE.value, 1, b"\xff" * 8), "INVALID_MESSAGE"),
        (request(query, query, **undo), "FEATURE_NOT_SUPPORTED"),
        (request(("rekey", get)), "OPERATION_NOT_SUPPORTED"),
        (request(("encrypt", ecb)), "FEATURE_NOT_SUPPORTED"),
        (request(("get", get | {"key_wrapping_specification": {}})), "FEATURE_NOT_SUPPORTED"),
        (request(("get", get | {"key_format_type": enums.KeyFormatType.PKCS_8})), "KEY_FORMAT_TYPE_NOT_SUPPORTED"),
        (request(("get", get), maximum_response_size=100), "RESPONSE_TOO_LARGE"),
        (request(("get", {"unique_identifier": "absent"})), "ITEM_NOT_FOUND"),
    ]:
        with refused(reason):
            result(*kmip.send(message))
    for content in [b"", bytes(32769)]:
        with refused("INVALID_FIELD"):
            kmip.register(content)
    with refused("FEATURE_NOT_SUPPORTED"):
        kmip.create(fresh=True)
    assert kmip.locate() == [object_id]
    for message in [b"GET / HTTP/1.1\r\n\r\n", item(enums.Tags.REQUEST_MESSAGE.value, 1, bytes(256 * 1024))]:
        kmip = client.connect()
        with refused("INVALID_MESSAGE"):
            result(*kmip.send(message))
        assert kmip.socket.recv(1) == b""


def test_access_ends_on_an_open_connection_and_no_key_shows_anothers_objects(site, client):
    kmip, stranger = client.connect(), Client(site).connect()
    object_id = kmip.register(b"content")
    assert Client(site, client.key).connect().content(object_id) == b"content" and stranger.locate() == []
    with refused("ITEM_NOT_FOUND"):
        stranger.content(object_id)
    deny = {"Effect": "Deny", "Principal": "*", "Action": ["kms:OpenObject", "kms:ListObjects"], "Resource": "*"}
    for name_of_file, statements in [("denying", [ROOT_ONLY, deny]), ("allowing", [ROOT_ONLY])]:
        (site.regions.data / name_of_file).write_text(policy(*statements))
    for end, undo, reason in [
        (f"key disable {client.key}", f"key enable {client.key}", "PERMISSION_DENIED"),
        (f"key policy put {client.key} denying", f"key policy put {client.key} allowing", "PERMISSION_DENIED"),
        (f"principal disable {client.arn}", f"principal enable {client.arn}", "(AUTHENTICATION|PERMISSION)"),
        (f"kmip client remove {client.name} --key-id {client.key}", None, "AUTHENTICATION_NOT_SUCCESSFUL"),
    ]:
        assert kmip.content(object_id) == b"content"
        site(end)
        for operation in ["get", "locate"]:
            with refused(reason):
                kmip(operation, object_id)
        if undo:
            site(undo)


def test_an_administrator_sees_objects_but_not_their_content(site, client):
    secret = os.urandom(16).hex().encode()
    kmip = client.connect()
    object_id = kmip.register(secret, name=name("volume"))
    assert kmip.content(object_id) == secret
    assert client.keyward(f"show {object_id}")["Attributes"] == {"Name": "volume"}
    assert [it["Arn"] for it in site(f"key who-can {client.key} OpenObject")["Principals"]] == [client.arn]
    [record] = site.records("OpenObject", object_id)
    assert record["userIdentity"]["arn"] == client.arn
    files = [it for it in site.node.rglob("*") if it.is_file()]
    assert len(files) > 10 and not [it for it in files if secret in it.read_bytes()]
    created = client.keyward("create --name ceph")["ObjectId"]
    assert kmip.locate(name=name("ceph"), state=enums.State.ACTIVE) == [created] and len(kmip.content(created)) == 32
    assert "has this name already" in site.fails(f"kmip create --name ceph --key-id {client.key}")


def test_scheduling_a_deletion_shows_the_object_in_use_among_many(site, client):
    kmip = client.connect()
    last = max(kmip.register(b"content") for _ in range(101))
    kmip.content(last)
    shown = site(f"key schedule-deletion {client.key}")
    assert (shown["ObjectCount"], len(shown["Objects"]), shown["Objects"][0]["ObjectId"]) == (101, 100, last)


def test_another_credential_of_a_clients_user_gets_no_content(site, client):
    object_id = client.connect().register(b"content")
    site(f"principal renew {client.arn} --out borrowed")
    files = {"KEYWARD_CERT": site.regions.data / "borrowed.pem", "KEYWARD_KEY": site.regions.data / "borrowed.key"}
    [channel] = stubs.channels(site.env | files)
    kms = stubs.services.KeyServiceStub(channel)
    with pytest.raises(grpc.RpcError, match="must call on the KMIP port"):
        kms.OpenObject(stubs.messages.OpenObjectRequest(KeyId=client.key, ObjectId=object_id))


def test_only_who_may_decrypt_with_a_key_adds_a_client_or_a_certificate(site, client, tmp_path):
    administrator = site.person("administrator")
    site(f"principal create {administrator.arn} --kind administrator --out administrator")
    for new in [client.name, "another"]:
        error = administrator.fails(f"kmip client add {new} --key-id {client.key} --out {tmp_path}/{new}")
        assert "not authorized to perform: kms:Decrypt" in error
    [listed] = administrator(f"kmip client list --key-id {client.key}")["Clients"]
    # The trail leads from a use of an object to the person who has added the certificate.
    kmip = client.connect()
    object_id = kmip.register(b"content")
    [use] = site.records("CreateObject", object_id)
    [added] = site.records("AddKmipClient", use["additionalEventData"]["keyward"]["certificateSerial"])
    assert added["responseElements"]["fingerprint"] == listed["Fingerprint"]


def test_a_certificate_without_proof_of_its_key_needs_an_operator(site, client, tmp_path):
    files = ["-keyout", tmp_path / "client.key", "-out", tmp_path / "client.pem"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=array", *files)
    owner, stranger = site.person("owner"), site.person("stranger")
    stranger.arn = stranger.arn.replace(ACCOUNT, "444455556666")
    for person, out in [(owner, "owner"), (stranger, "stranger")]:
        site(f"principal create {person.arn} --kind administrator --kind user --out {out}")
    given, trap = f"--certificate {tmp_path}/client.pem", stranger("key create")["Arn"]
    add = f"kmip client add vouched {given} --out {tmp_path} --key-id"
    assert f"keyward kmip client vouch --certificate FILE --key-id {trap}" in stranger.fails(f"{add} {trap}")
    assert "operator" in stranger.fails(f"kmip client vouch {given} --key-id {trap}")
    voucher = client.keyward(f"client vouch {given}")["Voucher"]
    of_another = client.keyward(f"client vouch --certificate {client.certificate}")["Voucher"]
    assert "voucher is not for" in stranger.fails(f"{add} {trap} --voucher {voucher}")
    for wrong in [of_another, f"9{voucher}", "x"]:
        assert "voucher is not for" in owner.fails(f"{add} {client.key} --voucher {wrong}")
    owner(f"{add} {client.key} --voucher {voucher}")
    assert [Connection(client.endpoint, tmp_path).create()] == client.connect().locate()


def test_a_certificate_of_any_issuer_works_once_it_is_registered(site, client, tmp_path):
    files = ["-keyout", tmp_path / "client.key", "-out", tmp_path / "client.pem"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=array", "-days", "4000", *files)
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert((tmp_path / "client.pem").read_text())).hexdigest()
    with pytest.raises(OSError, match="(?i)alert|closed|reset|EOF"):
        Connection(client.endpoint, tmp_path, client.authority).locate()
    wait_until(lambda: fingerprint in (site.node / "node.log").read_text())
    assert "CN=array" in (site.node / "node.log").read_text()
    added = client.keyward(f"client add array --certificate {tmp_path}/client.pem --out {tmp_path}")
    assert added["Fingerprint"] == fingerprint and Connection(client.endpoint, tmp_path).locate() == []
    run("openssl", "req", "-new", "-key", tmp_path / "client.key", "-subj", "/CN=x", "-out", tmp_path / "request")
    client.keyward(f"client add array --csr {tmp_path}/request --out {tmp_path}/signed")
    (tmp_path / "signed/client.key").write_bytes((tmp_path / "client.key").read_bytes())
    client.keyward(f"client remove array --fingerprint {fingerprint}")
    assert Connection(client.endpoint, tmp_path / "signed").locate() == []
    run("openssl", "req", "-x509", "-newkey", "rsa:1024", "-nodes", "-subj", "/CN=weak", *files)
    for file, why in [(tmp_path / "client.pem", "2048 to 8192 bits"), (client.authority, "belongs to the KMIP port")]:
        assert why in site.fails(f"kmip client add x --key-id {client.key} --certificate {file} --out {tmp_path}/x")
    assert not (tmp_path / "x").exists()
    password = (client.directory / "client.p12.password").read_bytes()
    key, certificate, _ = pkcs12.load_key_and_certificates((client.directory / "client.p12").read_bytes(), password)
    assert key.public_key() == certificate.public_key()


def test_a_fault_rule_can_close_the_connection_and_its_errors_are_retried(site, client):
    kmip = client.connect()
    object_id = kmip.register(b"content")
    site(f"fault add --error KMSInternalException --operation OpenObject --key-id {client.key} --count 2")
    assert kmip.content(object_id) == b"content" and site.records("OpenObject", object_id, "KMSInternal")
    site(f"fault add --reset --operation OpenObject --key-id {client.key} --count 1")
    with pytest.raises(OSError, match="closed|reset|EOF"):
        kmip.content(object_id)


def test_a_person_brings_a_destroyed_object_back_for_seven_days(site, client):
    kmip = client.connect()
    kept, purged = kmip.register(b"kept"), kmip.register(b"purged")
    for object_id in [kept, purged]:
        kmip("destroy", object_id)
        for operation in ["get", "get_attributes"]:
            with refused("ITEM_NOT_FOUND"):
                kmip(operation, object_id)
    assert kmip.locate() == []
    site.regions.advance_clock(days=6)
    assert len(client.keyward("list --destroyed")["Objects"]) == 2
    client.keyward(f"restore {kept}")
    site.regions.advance_clock(days=2)
    wait_until(lambda: not client.keyward("list --destroyed")["Objects"])
    assert "has no object" in site.fails(f"kmip restore {purged} --key-id {client.key}")
    assert kmip.content(kept) == b"kept" and site.records("PurgeObject", purged)
