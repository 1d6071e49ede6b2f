"""Clients of one server, for gRPC and for AWS's protocol. They take and return the same dicts, and never retry."""

import threading

import boto3
import botocore.config
import botocore.exceptions
import grpc
import stubs
from botocore import xform_name

# The default of the command line.
DEADLINE_SECONDS = 10


class CallFailed(Exception):
    """A call has failed. `code` is AWS's name of the error, or None if the server did not respond with one."""

    def __init__(self, client, operation, code, message):
        super().__init__(f"{operation} over {client.protocol} at {client.server}: {code}: {message}")
        self.server, self.code = client.server, code


def as_dict(message):
    def convert(value):
        if hasattr(value, "DESCRIPTOR"):
            return as_dict(value)
        if isinstance(value, str | bytes | int | float):
            return value
        return [convert(item) for item in value]

    return {field.name: convert(getattr(message, field.name)) for field in message.DESCRIPTOR.fields}


class GrpcClient:
    protocol = "gRPC"

    def __init__(self, server, identity):
        self.server = server
        tls = grpc.ssl_channel_credentials(server.node.region.ca.read_bytes(), identity.key, identity.certificate)
        # A shared connection would remember that the node's previous process has stopped.
        options = [("grpc.enable_retries", 0), ("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        self._channel = grpc.secure_channel(server.node.address, tls, options)
        self._services = [
            (stubs.services.KeyServiceStub(self._channel), stubs.messages),
            (stubs.operator_services.OperatorServiceStub(self._channel), stubs.operator_messages),
        ]

    def call(self, operation, **request):
        stub, messages = next(service for service in self._services if hasattr(service[0], operation))
        message = getattr(messages, f"{operation}Request")(**request)
        try:
            return as_dict(getattr(stub, operation)(message, timeout=DEADLINE_SECONDS))
        except grpc.RpcError as error:
            is_typed = "grpc-status-details-bin" in dict(error.trailing_metadata() or ())
            code = stubs.error_detail(error).Code if is_typed else None
            raise CallFailed(self, operation, code, f"{error.code().name}: {error.details()}") from None

    def close(self):
        self._channel.close()


class AwsClient:
    protocol = "AWS's protocol"
    # A session of boto3 is not thread-safe, but its clients are.
    _session_lock = threading.Lock()

    def __init__(self, server, access_key):
        self.server = server
        config = botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=DEADLINE_SECONDS, proxies={})
        with self._session_lock:
            self._kms = boto3.client(
                "kms",
                region_name=server.node.region.name,
                endpoint_url=f"https://{server.node.aws_address}",
                verify=str(server.node.region.ca),
                aws_access_key_id=access_key["AccessKeyId"],
                aws_secret_access_key=access_key["SecretAccessKey"],
                config=config,
            )

    def call(self, operation, **request):
        try:
            return getattr(self._kms, xform_name(operation))(**request)
        except botocore.exceptions.ClientError as error:
            raise CallFailed(self, operation, error.response["Error"]["Code"], error) from None
        except botocore.exceptions.BotoCoreError as error:
            raise CallFailed(self, operation, None, error) from None

    def close(self):
        self._kms.close()


def assert_rejected(client, code, operation, **request):
    """Makes a call that must fail with `code`. Any other error is raised."""
    try:
        client.call(operation, **request)
    except CallFailed as error:
        if error.code != code:
            raise
    else:
        raise AssertionError(f"{operation} over {client.protocol} at {client.server} succeeded; expected {code}")
