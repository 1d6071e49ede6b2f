"""One interface for AWS's protocol and gRPC. Requests and responses are dictionaries, as in boto3."""
import collections.abc
import datetime
import functools
import json

import botocore.config
import botocore.exceptions
import grpc

import stubs
from support import TIMEOUT_SECONDS

from . import actions

HTTP_STATUS = {"KMSInternalException": 500, "KeyUnavailableException": 500, "DependencyTimeoutException": 503}
# The errors of IAM and STS in AWS's protocol, by code and HTTP status. The tests use their names in the gRPC API.
QUERY_ERRORS = {
    ("AccessDenied", 403): "AccessDenied", ("NoSuchEntity", 404): "NotFound", ("ValidationError", 400): "Validation",
    ("EntityAlreadyExists", 409): "AlreadyExists", ("DeleteConflict", 409): "DeleteConflict",
    ("LimitExceeded", 409): "LimitExceeded", ("MalformedPolicyDocument", 400): "MalformedPolicyDocument",
    ("InvalidClientTokenId", 403): "UnrecognizedClient", ("ExpiredToken", 403): "ExpiredToken",
    ("InvalidInput", 400): "Tag", ("SignatureDoesNotMatch", 403): "InvalidSignature",
    ("Throttling", 400): "Throttling", ("ServiceUnavailable", 503): "DependencyTimeout",
    ("InvalidParameterValue", 400): "Tag", ("PackedPolicyTooLarge", 400): "Validation",
}


class KmsError(Exception):
    """An error response. `name` has no suffix `Exception`. `visible` has all that the client can observe."""

    def __init__(self, code, message, *visible):
        super().__init__(f"{code}: {message}")
        assert code.endswith("Exception")
        self.name, self.message, self.visible = code.removesuffix("Exception"), message, (code, message, *visible)


class Aws:
    """boto3 without its own validation and retries."""

    def __init__(self, env):
        config = botocore.config.Config(parameter_validation=False, retries={"total_max_attempts": 1},
                                        read_timeout=TIMEOUT_SECONDS)
        self._client = functools.cache(lambda service: actions.SESSION.create_client(
            service, env["AWS_REGION"], endpoint_url=env["AWS_ENDPOINT_URL_KMS"], config=config,
            aws_access_key_id=env["AWS_ACCESS_KEY_ID"], aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
            aws_session_token=env.get("AWS_SESSION_TOKEN")))

    def can_send(self, operation, request):
        return True

    def call(self, operation, request):
        action = actions.ACTIONS.get(operation)
        client = self._client(action.service if action else "kms")
        try:
            response = getattr(client, botocore.xform_name(operation))(**request)
        except botocore.exceptions.ClientError as failure:
            error, http = failure.response["Error"], failure.response["ResponseMetadata"]
            if action:
                name = QUERY_ERRORS[error["Code"], http["HTTPStatusCode"]]
                raise KmsError(f"{name}Exception", error["Message"]) from None
            assert http["HTTPStatusCode"] == HTTP_STATUS.get(error["Code"], 400) and http["RequestId"]
            headers = http["HTTPHeaders"]
            raise KmsError(error["Code"], error["Message"], headers["content-length"], *headers) from None
        assert response.pop("ResponseMetadata")["RequestId"]
        return actions.checked(operation, response) if action else response


class Grpc:
    """grpcio with the generated stubs."""

    def __init__(self, env):
        channel = stubs.channels(env)[0]
        self._stub = stubs.services.KeyServiceStub(channel)
        self._access = stubs.access_services.AccessServiceStub(channel)

    def can_send(self, operation, request):
        """Returns whether the .proto file has the operation and all members of the request."""
        message = getattr(stubs.messages, f"{operation}Request", None)
        return message is not None and set(request) <= set(message.DESCRIPTOR.fields_by_name)

    def call(self, operation, request):
        if operation in actions.ACTIONS:
            parameters = actions.parameters(operation, request)
            message = stubs.access_messages.CallActionRequest(Action=operation, Parameters=parameters)
            return actions.checked(operation, json.loads(self._send(self._access.CallAction, message)["Json"]))
        return self._send(getattr(self._stub, operation), getattr(stubs.messages, f"{operation}Request")(**request))

    @staticmethod
    def _send(method, message):
        try:
            return to_python(method(message, timeout=TIMEOUT_SECONDS, wait_for_ready=True))
        except grpc.RpcError as error:
            detail = stubs.error_detail(error)
            raise KmsError(detail.Code, detail.Message, error.code(), error.details(), str(detail)) from None


def to_python(value):
    """Converts a protobuf value to the value that boto3 would return."""
    if isinstance(value, (str, bytes, int)):
        return value
    if isinstance(value, collections.abc.Mapping):
        return dict(value)
    if hasattr(value, "ToDatetime"):
        return value.ToDatetime(datetime.timezone.utc)
    if not hasattr(value, "DESCRIPTOR"):
        return [to_python(item) for item in value]
    fields = [field.name for field in value.DESCRIPTOR.fields if is_present(value, field)]
    return {name: to_python(getattr(value, name)) for name in fields}


def is_present(message, field):
    if field.has_presence:
        return message.HasField(field.name)
    # Protobuf does not distinguish between empty and absent here. AWS omits these members if they are empty.
    omitted_if_empty = field.name.endswith(("Algorithms", "KeyMaterialId", "ReplicaTags", "Subset", "Equals"))
    return not omitted_if_empty or bool(getattr(message, field.name))


PROTOCOLS = {"aws": Aws, "grpc": Grpc}


@functools.lru_cache(maxsize=32)
def connect(protocol, regions, region, **variables):
    return PROTOCOLS[protocol](regions.env[region] | variables)
