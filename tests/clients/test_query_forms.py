"""The forms of AWS's query protocol that the official SDKs do not send."""

import contextlib
import json

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from issuer import AUDIENCE, Issuer
from support import ACCOUNT, OTHER_REGION, REGION, wait_until
from test_access_commands import Person
from web_identity_support import aws_ports, connection_to, form, web_trust

JSON = {"Accept": "application/json"}


def send(regions, method, query, headers):
    def attempt():
        with contextlib.closing(connection_to(aws_ports(regions)[0])) as connection:
            connection.request(method, f"/?{query}", headers=headers)
            response = connection.getresponse()
            return response.status < 500 and (response.status, response.read().decode())

    return wait_until(attempt)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_parameters_in_the_url(regions, tmp_path, method):
    dev = Person(regions, regions.env[REGION])
    with Issuer(tmp_path, path=f"/{method}") as issuer:
        keys = [key | {"use": "jwt-svid"} for key in json.loads(issuer.jwks())["keys"]]
        (tmp_path / "keys").write_text(json.dumps({"keys": keys}))
        dev(f"oidc-provider create {issuer.url} --client-id {AUDIENCE} --keys-file {tmp_path}/keys")
        role = dev(f"role create by-{method} --trust -", stdin=web_trust(issuer.provider_arn(ACCOUNT)))["Arn"]
        token = issuer.token()
    assert "<SessionToken>" in send(regions, method, form(role, token), {})[1]
    assert json.loads(send(regions, method, form(role + "x", token), JSON)[1])["Error"]["Code"] == "AccessDenied"
    response = json.loads(send(regions, method, form(role, token), JSON)[1])["AssumeRoleWithWebIdentityResponse"]
    assert isinstance(response["AssumeRoleWithWebIdentityResult"]["Credentials"]["Expiration"], float)

    def signed(service, query, region=REGION):
        request = AWSRequest(method, f"http://127.0.0.1:{aws_ports(regions)[0]}/?{query}")
        credentials = Credentials(dev.env["AWS_ACCESS_KEY_ID"], dev.env["AWS_SECRET_ACCESS_KEY"])
        SigV4Auth(credentials, service, region).add_auth(request)
        return dict(request.headers)

    query, who = f"RoleName=by-{method}&Action=GetRole", "Action=GetCallerIdentity"
    assert f"<Arn>{role}<" in send(regions, method, query, signed("iam", query))[1]
    for changed in [query.replace("GetRole", "DeleteRole"), query + "&Action=DeleteRole", query + "&X-Amz-Signature=0"]:
        assert "SignatureDoesNotMatch" in send(regions, method, changed, signed("iam", query))[1]
    assert [send(regions, method, who, headers)[0] for headers in [signed("sts", who), {}]] == [200, 403]
    assert "call that Region" in send(regions, method, who, signed("sts", who, OTHER_REGION))[1]
