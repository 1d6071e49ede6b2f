"""Python's grpcio with a Region of three nodes."""
import sys

import grpc
import pytest

import stubs
from stubs import messages, services
from support import REGION, ROOT, TIMEOUT_SECONDS, Regions, run, wait_until


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        yield regions


def test_example_of_the_readme(dev_env):
    assert run(sys.executable, ROOT / "tests/clients/readme.py", cwd=ROOT).startswith("hello arn:aws:kms:")


def test_every_node_serves_a_key_and_returns_typed_errors(dev_env):
    nodes = [services.KeyServiceStub(channel) for channel in stubs.channels(dev_env)]
    key = nodes[0].CreateKey(messages.CreateKeyRequest()).KeyMetadata
    blob = nodes[1].Encrypt(messages.EncryptRequest(KeyId=key.Arn, Plaintext=b"x" * 4096)).CiphertextBlob
    assert len(blob) <= 4096 + 160
    assert nodes[2].Decrypt(messages.DecryptRequest(CiphertextBlob=blob)).Plaintext == b"x" * 4096
    nodes[2].DisableKey(messages.DisableKeyRequest(KeyId=key.KeyId))
    for node in nodes:
        with pytest.raises(grpc.RpcError) as failure:
            node.Decrypt(messages.DecryptRequest(CiphertextBlob=blob))
        assert failure.value.code() == grpc.StatusCode.FAILED_PRECONDITION
        assert stubs.error_detail(failure.value) == messages.ErrorDetail(
            Code="DisabledException", Message=f"{key.Arn} is disabled.", Retryable=False, Reason="")


@pytest.mark.parametrize("service", ["", "keyward.v1.KeyService"])
def test_health(dev_env, service):
    health, health_services = grpc.protos_and_services("health.proto")
    request, serving = health.HealthCheckRequest(service=service), 1
    for channel in stubs.channels(dev_env):
        wait_until(lambda: health_services.HealthStub(channel).Check(request).status == serving)


def test_reflection(dev_env):
    reflection, reflection_services = grpc.protos_and_services("reflection.proto")
    stub = reflection_services.ServerReflectionStub(stubs.channels(dev_env)[0])
    [response] = stub.ServerReflectionInfo(iter([reflection.ServerReflectionRequest(list_services="*")]))
    names = {service.name for service in response.list_services_response.service}
    assert {"keyward.v1.KeyService", "keyward.v1.OperatorService"} <= names


def test_a_client_certificate_is_required(dev_env):
    stub = services.KeyServiceStub(stubs.channels(dev_env, credentials=["KEYWARD_CA"])[0])
    with pytest.raises(grpc.RpcError) as failure:
        stub.ListKeys(messages.ListKeysRequest(), timeout=TIMEOUT_SECONDS)
    assert failure.value.code() == grpc.StatusCode.UNAVAILABLE
