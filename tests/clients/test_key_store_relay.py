"""A node that cannot reach a custom key store uses it through the others."""

import os
import re
import signal

import grpc
import pytest
import stubs
from hsm_support import Token
from monitoring import dev_nodes
from s3_support import succeeds
from support import REGION, Regions, run, wait_until
from test_key_store_hsm import MESSAGE, Hsm, decrypt, encrypt, sign
from xks_proxy import XksProxy, dev_options


def test_a_node_without_a_way_to_the_proxy_serves_its_keys_until_no_node_has_one(binary):
    with Regions(binary, "--nodes=3", *dev_options(), names=[REGION]) as regions, XksProxy() as proxy:
        nodes, messages = dev_nodes(regions, REGION), stubs.messages
        first, cut, _ = map(stubs.services.KeyServiceStub, stubs.channels(regions.env[REGION]))
        create = messages.CreateCustomKeyStoreRequest(CustomKeyStoreName="vault", **proxy.store_parameters())
        store = first.CreateCustomKeyStore(create).CustomKeyStoreId
        first.ConnectCustomKeyStore(messages.ConnectCustomKeyStoreRequest(CustomKeyStoreId=store))
        stores = messages.DescribeCustomKeyStoresRequest()
        wait_until(lambda: first.DescribeCustomKeyStores(stores).CustomKeyStores[0].ConnectionState == "CONNECTED")
        create = messages.CreateKeyRequest(
            Origin="EXTERNAL_KEY_STORE", CustomKeyStoreId=store, XksKeyId=proxy.add_key()
        )
        encrypt = messages.EncryptRequest(KeyId=first.CreateKey(create).KeyMetadata.KeyId, Plaintext=b"secret")
        blob = cut.Encrypt(encrypt).CiphertextBlob

        def cut_off(node):
            config = node.directory / "keyward.toml"
            config.write_text(re.sub(r"(?s)allowed_addresses = \[.*?\]", "allowed_addresses = []", config.read_text()))
            os.kill(int(run("pgrep", "-f", str(config.resolve()))), signal.SIGHUP)
            wait_until(lambda: node.value("keyward_key_stores_failing") == 1)

        def decrypts(node, blob):
            try:
                return node.Decrypt(messages.DecryptRequest(CiphertextBlob=blob)).Plaintext == b"secret"
            except grpc.RpcError:
                return False

        cut_off(nodes[1])
        wait_until(lambda: decrypts(cut, blob))
        assert decrypts(first, cut.Encrypt(encrypt).CiphertextBlob)
        assert not decrypts(cut, blob[:-1] + bytes([blob[-1] ^ 1]))
        assert nodes[1].value("keyward_key_stores_failing") == 1

        cut_off(nodes[0])
        cut_off(nodes[2])
        with pytest.raises(grpc.RpcError) as failed:
            cut.Encrypt(encrypt)
        assert "KMSInvalidStateException" in str(stubs.error_detail(failed.value))


def test_a_node_without_the_module_encrypts_and_signs_with_the_token_of_another(binary, tmp_path, monkeypatch):
    token = Token(tmp_path)
    monkeypatch.setenv("SOFTHSM2_CONF", token.variables["SOFTHSM2_CONF"])
    with Regions(binary, "--nodes=3", "--allow-hsm-modules", str(token.module), names=[REGION]) as regions:
        hsm, node = Hsm(regions, token, {}), dev_nodes(regions, REGION)[1]
        pair, cut = hsm.create("ECC_NIST_P256"), hsm.nodes[1]
        config = node.directory / "keyward.toml"
        config.write_text(re.sub(r"(?s)allowed_modules = \[.*?\]", "allowed_modules = []", config.read_text()))
        hsm.restart("kill", 2)
        wait_until(lambda: node.value("keyward_key_stores_failing") == 1 and succeeds(encrypt, cut, hsm.key))
        assert decrypt(hsm.kms, encrypt(cut, hsm.key)) == decrypt(cut, encrypt(hsm.kms, hsm.key)) == MESSAGE
        signed = {"Message": MESSAGE, "Signature": sign(cut, pair), "SigningAlgorithm": "ECDSA_SHA_256"}
        assert hsm.kms.verify(KeyId=pair, **signed)["SignatureValid"]
