"""Policies, and clients of other principals than that of `keyward dev env`."""
import json
import ssl
import uuid

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

import stubs
from support import ACCOUNT, REGION

from .client import Kms, error_name

OTHER_ACCOUNT = "444455556666"
DEV = f"arn:aws:iam::{ACCOUNT}:user/dev"
BUILT_IN = "arn:aws:iam::aws:policy/"


def new_name():
    return f"n{uuid.uuid4().hex[:16]}"


def name_of(arn):
    return arn.rsplit("/", 1)[1]


def root(account=ACCOUNT):
    return f"arn:aws:iam::{account}:root"


def iam_tags(**pairs):
    return [{"Key": key, "Value": value} for key, value in pairs.items()]


def allow(action, on="*", to=None, **conditions):
    """Returns a statement. `to` is an ARN, a list of ARNs, or the whole element Principal."""
    principal = {"AWS": to} if isinstance(to, (str, list)) else to
    elements = dict(Effect="Allow", Principal=principal, Action=action, Resource=on, Condition=conditions)
    return {name: value for name, value in elements.items() if value}


def deny(*arguments, **options):
    return allow(*arguments, **options) | dict(Effect="Deny")


def policy(*statements):
    return json.dumps(dict(Version="2012-10-17", Statement=statements))


def key_policy(*statements):
    """Returns a key policy that allows DEV, but not the account."""
    return policy(allow("kms:*", to=DEV), *statements)


def trust(principal, action=("sts:AssumeRole", "sts:TagSession"), **conditions):
    return policy(allow(action, on=None, to=principal, **conditions))


class Caller(Kms):
    """A client of one principal. It creates further principals, and returns their clients."""

    arn = DEV

    @property
    def name(self):
        return name_of(self.arn)

    def can(self, operation, **request):
        """Returns whether a call is allowed. Any other error than AccessDenied fails the test."""
        outcome = self.outcome(operation, request)
        assert error_name(outcome) in [None, "AccessDenied"], f"{operation}: {outcome}"
        return not error_name(outcome)

    def can_encrypt(self, key, **request):
        return self.can("Encrypt", KeyId=key, Plaintext=b"x", **request)

    def denied(self, operation, **request):
        """Asserts that a call is denied, and returns the message."""
        return self.fails("AccessDenied", operation, **request).message

    def record(self, *rows):
        """Notes rows of the parity table about policies, which the test has shown."""
        self._evidence.implemented.update(rows)

    def at(self, endpoint):
        """Returns a gRPC client that calls only this node."""
        return self._copy(_protocol="grpc", _variables=self._variables | dict(KEYWARD_ENDPOINTS=endpoint))

    def with_credentials(self, credentials, arn=None):
        """Returns a client of AWS's protocol, for an access key or a session."""
        return self._copy(arn=arn, credentials=credentials, _protocol="aws", _variables=dict(
            AWS_ACCESS_KEY_ID=credentials["AccessKeyId"], AWS_SECRET_ACCESS_KEY=credentials["SecretAccessKey"],
            AWS_SESSION_TOKEN=credentials.get("SessionToken")))

    def with_access_key(self, arn):
        key = stubs.as_operator(self._regions, "CreateAccessKey", Arn=arn)
        return self.with_credentials(dict(AccessKeyId=key.AccessKeyId, SecretAccessKey=key.SecretAccessKey), arn)

    def with_certificate(self, arn):
        key = ec.generate_private_key(ec.SECP256R1())
        request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
        issued = stubs.as_operator(self._regions, "IssueCertificate", Arn=arn,
                                   CertificateSigningRequest=request.public_bytes(Encoding.DER))
        files = {name: self._regions.data.with_name(new_name()) for name in ["KEYWARD_CERT", "KEYWARD_KEY"]}
        files["KEYWARD_CERT"].write_text(ssl.DER_cert_to_PEM_cert(issued.Certificate))
        files["KEYWARD_KEY"].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return self._copy(arn=arn, _protocol="grpc", _variables=files)

    def client_of(self, arn):
        """Returns a client of a principal that has the protocol of this client."""
        return self.with_access_key(arn) if self._protocol == "aws" else self.with_certificate(arn)

    def user(self, *statements, **request):
        user = self.client_of(self.CreateUser(**{"UserName": new_name(), **request})["User"]["Arn"])
        if statements:
            self.set_policy(user.arn, *statements)
        return user

    def role(self, trust_policy, *statements, **request):
        """Creates a role, and returns its ARN."""
        request.setdefault("RoleName", new_name())
        arn = self.CreateRole(AssumeRolePolicyDocument=trust_policy, **request)["Role"]["Arn"]
        if statements:
            self.set_policy(arn, *statements)
        return arn

    def set_policy(self, arn, *statements):
        """Replaces the inline policy `inline` of a user, group or role."""
        kind = arn.split(":")[5].split("/")[0].title()
        self.call(f"Put{kind}Policy", PolicyName="inline", PolicyDocument=policy(*statements),
                  **{f"{kind}Name": name_of(arn)})

    def managed_policy(self, *statements, **request):
        return self.CreatePolicy(PolicyName=new_name(), PolicyDocument=policy(*statements), **request)["Policy"]["Arn"]

    def assume(self, role, name="session", **request):
        response = self.AssumeRole(RoleArn=role, RoleSessionName=name, **request)
        return self.with_credentials(response["Credentials"], response["AssumedRoleUser"]["Arn"])

    def session(self, action="GetSessionToken", **request):
        return self.with_credentials(self.call(action, **request)["Credentials"])

    def grant(self, key, grantee, *operations, **request):
        return self.CreateGrant(KeyId=key, GranteePrincipal=grantee, Operations=list(operations), **request)

    def principal(self, arn, kind):
        """Creates a principal as an operator."""
        stubs.as_operator(self._regions, "CreatePrincipal", Arn=arn, Kinds=[kind])
        return self.client_of(arn)

    def service(self, name=None):
        return self.principal(f"arn:aws:iam::000000000000:service/{name or new_name() + '.example'}", "service")

    def signature_for(self, service, expires=None, **offset):
        """Signs a request to a service. Returns the parameters of CreateForwardAccessSession.

        With `expires`, the request is a presigned URL that is valid for so many seconds.
        """
        key = self.credentials
        signer = SigV4Auth(Credentials(key["AccessKeyId"], key["SecretAccessKey"]), service, REGION)
        request = AWSRequest("GET", f"https://{service}/" + (f"?X-Amz-Expires={expires}" if expires else ""))
        request.context["timestamp"] = f"{self._regions.time_in(**offset):%Y%m%dT%H%M%SZ}"
        canonical = signer.canonical_request(request)
        text = signer.string_to_sign(request, canonical)
        return dict({name: key[name] for name in key.keys() & {"AccessKeyId", "SessionToken"}},
                    StringToSign=text, Signature=signer.signature(text, request),
                    **(dict(CanonicalRequest=canonical) if expires else {}))

    def through(self, service, scope=None):
        """Returns the client with which a service calls for this principal."""
        return service.session("CreateForwardAccessSession", **self.signature_for(scope or service.name))
