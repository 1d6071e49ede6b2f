"""The actions of STS. `test_authorization.py` tests the decisions."""
from support import ACCOUNT

from . import shows
from .access import DEV, OTHER_ACCOUNT, allow, deny, iam_tags, key_policy, name_of, new_name, policy, trust
from .client import is_near


@shows("AssumeRole")
def test_role_session(kms, regions):
    keys = [kms.key() for _ in range(3)]
    role = kms.role(trust(DEV, StringEquals={"sts:ExternalId": "id", "sts:TransitiveTagKeys": "team"}),
                    allow("kms:Encrypt", StringEquals={"aws:PrincipalTag/team": "a"}), Path="/path/")
    session = kms.assume(
        role, "kim", DurationSeconds=900, ExternalId="id", Tags=iam_tags(team="a"), TransitiveTagKeys=["team"],
        Policy=policy(allow("kms:*", keys[0])), PolicyArns=[dict(arn=kms.managed_policy(allow("kms:*", keys[1])))])
    assert [session.can_encrypt(key) for key in keys] == [True, True, False]
    assert session.arn == f"arn:aws:sts::{ACCOUNT}:assumed-role/{name_of(role)}/kim"
    assert session.credentials["AccessKeyId"].startswith("ASIA")
    assert is_near(session.credentials["Expiration"], regions.time_in(minutes=15))
    role_id = kms.GetRole(RoleName=name_of(role))["Role"]["RoleId"]
    assert session.GetCallerIdentity() == dict(Account=ACCOUNT, Arn=session.arn, UserId=f"{role_id}:kim")


@shows("GetSessionToken", "GetCallerIdentity")
def test_user_session(kms, regions):
    identity = dict(Account=ACCOUNT, Arn=DEV, UserId=kms.GetUser()["User"]["UserId"])
    for hours, request in [(12, {}), (36, dict(DurationSeconds=129_600))]:
        session = kms.session(**request)
        assert is_near(session.credentials["Expiration"], regions.time_in(hours=hours))
        assert session.GetCallerIdentity() == kms.GetCallerIdentity() == identity
    for seconds in [899, 129_601]:
        kms.fails("Validation", "GetSessionToken", DurationSeconds=seconds)


@shows("CreateForwardAccessSession", "CreateServiceSession")
def test_service_sessions(kms, regions):
    service, source = kms.service(), dict(SourceAccount=ACCOUNT, SourceArn=f"arn:aws:backup::{ACCOUNT}:vault/a")
    key = kms.key(Policy=key_policy(allow("kms:Encrypt", to=dict(Service=service.name),
                                          StringEquals={f"aws:{name}": value for name, value in source.items()})))
    for session in [service.session("CreateServiceSession", **source), kms.session().through(service)]:
        assert session.can_encrypt(key) and is_near(session.credentials["Expiration"], regions.time_in(minutes=15))
    assert not service.can_encrypt(key)


@shows("AuthorizeRequest")
def test_request_authorization(kms):
    name = new_name()
    service, action = kms.service(f"{name}.amazonaws.com"), f"{name}:Read"
    identity, resource, both, neither = arns = [f"arn:aws:{name}:::ü {number}" for number in range(4)]
    user = kms.user(allow(action, [identity, both]))
    proof = kms.with_access_key(user.arn).session().signature_for(name)

    def denied(**request):
        response = service.AuthorizeRequest(ActionName=action, Resources=arns, **proof, **request)
        assert (response["Status"], response["Arn"], response["Account"]) == ("Valid", user.arn, ACCOUNT)
        for denial in response["Denials"]:
            assert f"User: {user.arn} is not authorized to perform: {action} " in denial["Message"]
        return [denial["Resource"] for denial in response["Denials"]]

    shared = policy(allow(action, [resource, both], to=user.arn),
                    deny(action, both, to="*", IpAddress={"aws:SourceIp": "10.0.0.0/8"}))
    assert denied() == [resource, neither]
    assert denied(ResourcePolicy=shared) == [neither]
    assert denied(ResourcePolicy=shared, ResourceAccount=OTHER_ACCOUNT) == [identity, resource, neither]
    assert denied(ResourcePolicy=shared, Context=iam_tags(**{"aws:SourceIp": "10.1.2.3"})) == [both, neither]
    for wrong, status in [(dict(Signature="0" * 64), "InvalidSignature"), (dict(SessionToken="x"), "InvalidAccessKey"),
                          (kms.session().signature_for("another"), "InvalidSignature")]:
        response = service.AuthorizeRequest(**proof | wrong)
        assert response["Status"] == status and "Arn" not in response
    kms.denied("AuthorizeRequest", **proof)


@shows("AuthorizeRequest", "CreateForwardAccessSession")
def test_presigned_requests(kms):
    service, user = kms.service(), kms.session()
    valid, expired, plain = (user.signature_for(service.name, expires, hours=-1) for expires in [7200, 1800, None])
    assert service.AuthorizeRequest(**valid)["Status"] == "Valid"
    assert service.session("CreateForwardAccessSession", **valid).can_encrypt(kms.key())
    extended = expired | dict(CanonicalRequest=valid["CanonicalRequest"])
    for proof, status in [(expired, "ExpiredSignature"), (plain, "ExpiredSignature"), (extended, "InvalidSignature")]:
        assert service.AuthorizeRequest(**proof)["Status"] == status
        service.fails("InvalidSignature", "CreateForwardAccessSession", **proof)


@shows("KeyManagerType.AWS")
def test_aws_managed_key(kms):
    service = kms.service()
    alias = f"alias/aws/{service.name.replace('.', '_')}"
    assert kms.session().through(service).can_encrypt(alias)
    assert kms.describe(alias)["KeyManager"] == "AWS"
