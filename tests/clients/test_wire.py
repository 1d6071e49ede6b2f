"""What AWS's protocols look like on the wire: the spelling of headers, the age of signatures, stalled requests."""

import datetime
import http.client
import json
import re
import socket
import urllib.parse
from unittest import mock

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.retries.standard import TransientRetryableChecker
from support import REGION, TIMEOUT_SECONDS

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
REQUESTS = {
    "kms": ({"Content-Type": "application/x-amz-json-1.1", "X-Amz-Target": "TrentService.ListKeys"}, b"{}"),
    "iam": (FORM, b"Action=GetUser&Version=2010-05-08"),
    "sts": (FORM, b"Action=GetCallerIdentity&Version=2011-06-15"),
}
each_service = pytest.mark.parametrize("service", REQUESTS)


def signed(env, service, minutes=0):
    """Returns a request whose date is so many minutes from now."""
    headers, body = REQUESTS[service]
    url = env["AWS_ENDPOINT_URL_KMS"]
    request = AWSRequest("POST", url, {**headers, "Host": urllib.parse.urlsplit(url).netloc}, body)
    date = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=minutes)
    with mock.patch("botocore.auth.get_current_datetime", return_value=date):
        SigV4Auth(Credentials(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"]), service, REGION).add_auth(
            request
        )
    lines = "".join(f"{name}: {value}\r\n" for name, value in request.headers.items())
    return f"POST / HTTP/1.1\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body


def send(env, request):
    url = urllib.parse.urlsplit(env["AWS_ENDPOINT_URL_KMS"])
    connection = socket.create_connection((url.hostname, url.port), TIMEOUT_SECONDS)
    connection.sendall(request)
    return connection


def receive(connection):
    """Returns the status, the names of the headers, and the body."""
    with connection, http.client.HTTPResponse(connection) as response:
        response.begin()
        return response.status, {name for name, _ in response.getheaders()}, response.read().decode()


@each_service
def test_headers_are_spelled_as_by_aws(dev_env, service):
    """MongoDB's libmongocrypt recognizes no other spelling of Content-Length."""
    expected = {"Content-Length", "Content-Type", "Date", "x-amzn-RequestId"}
    for minutes in [0, -60]:
        status, names, _ = receive(send(dev_env, signed(dev_env, service, minutes)))
        assert (status == 200, names) == (minutes == 0, expected)


def test_headers_of_a_response_to_malformed_http(dev_env):
    status, names, _ = receive(send(dev_env, b"POST / HTTP/1.1\r\nContent-Length: x\r\n\r\n"))
    assert status == 400 and "Content-Length" in names and names <= {"Connection", "Content-Length", "Date"}


@pytest.mark.parametrize(("service", "limit"), [("kms", 5), ("iam", 15), ("sts", 15)])
def test_clock_skew(dev_env, service, limit):
    for sign, text in [(-1, f"- {limit} min."), (1, f"+ {limit} min.")]:
        assert receive(send(dev_env, signed(dev_env, service, sign * (limit - 2))))[0] == 200
        status, _, body = receive(send(dev_env, signed(dev_env, service, sign * (limit + 2))))
        assert status == (400 if service == "kms" else 403) and text in body


def test_a_stalled_body_gets_an_error_that_sdks_retry(dev_env):
    connections = {service: send(dev_env, signed(dev_env, service)[:-1]) for service in REQUESTS}
    for service, connection in connections.items():
        status, _, body = receive(connection)
        code = json.loads(body)["__type"] if service == "kms" else re.findall("<Code>(.*)</Code>", body)[0]
        assert (status, code) == (408, "RequestTimeout")
        assert TransientRetryableChecker().is_retryable(mock.Mock(**{"get_error_code.return_value": code}))
