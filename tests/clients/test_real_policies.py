"""Policies as people write them for AWS: its services, its managed policies, and its grammar."""

import json
import os
import subprocess

import pytest
from parity import each
from parity.access import (
    BUILT_IN,
    DEV,
    Caller,
    allow,
    deny,
    key_policy,
    name_of,
    new_name,
    policy,
    root,
    trust,
)
from parity.importer import external_key
from parity.table import Evidence
from s3_support import User, arn_of, fails
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, wait_until

IAM = f"arn:aws:iam::{ACCOUNT}"
SOURCE = f"arn:aws:backup:{REGION}:{ACCOUNT}:vault/a"
ALL_KMS = allow("kms:*")
ASSUME = allow("sts:AssumeRole", on=None, to=DEV)


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("aws", regions, Evidence("real policies", "aws", shown=set()))


@pytest.fixture(scope="module")
def command(regions):
    """Runs a command that can exit with status 1, and returns its JSON."""

    def run(*arguments, stdin=None):
        result = subprocess.run(
            [regions.binary, *arguments, "--output=json"],
            env=os.environ | regions.env[REGION],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert result.returncode in [0, 1] and result.stdout, result.stderr
        return json.loads(result.stdout)

    return run


@pytest.fixture(scope="module")
def lint(command):
    """Returns the messages of one rule, for a key or a document."""

    def messages(rule, key=None, document=None):
        found = command("policy", "lint", *(["--key-id", key] if key else ["--file", "-"]), stdin=document)
        return [warning["Message"] for warning in found["Warnings"] if warning["Rule"] == rule]

    return messages


def aws_name():
    return f"{new_name()}.amazonaws.com"


def for_source(service, source=SOURCE):
    return service.session("CreateServiceSession", SourceAccount=ACCOUNT, SourceArn=source)


def register_elsewhere(regions, dev, name):
    """Registers a service in the other Region, and returns its client in this one."""
    key = json.loads(regions.keyward("service", "register", name, "--output=json", region=OTHER_REGION))
    service = dev.with_credentials(key)
    wait_until(lambda: isinstance(service.attempt("GetCallerIdentity"), dict))
    return service


class TestServicesOfAws:
    def test_every_spelling_is_accepted_and_linted(self, dev, lint):
        names = [
            "cloudtrail.amazonaws.com",
            "logs.eu-west-1.amazonaws.com",
            "delivery.logs.amazonaws.com",
            "us-east-1.supportauthz.amazonaws.com",
            "ec2.amazonaws.com.cn",
            "api-service.dnssec.route53.aws.internal",
            "alexa-appkit.amazon.com",
            "ec2.c2s.ic.gov",
        ]
        document, trusting = key_policy(allow("kms:Decrypt", to={"Service": names})), trust({"Service": names})
        key, role = dev.key(Policy=document), dev.role(trusting)
        assert dev.GetKeyPolicy(KeyId=key)["Policy"] == document
        assert dev.GetRole(RoleName=name_of(role))["Role"]["AssumeRolePolicyDocument"] == json.loads(trusting)
        of_bucket = policy(allow("s3:PutObject", "arn:aws:s3:::a/*", to={"Service": names}))
        for source in [{"key": key}, {"document": trusting}, {"document": of_bucket}]:
            for name, message in zip(names, lint("unregistered-service", **source), strict=True):
                assert f'"{name}" allows nobody' in message

    @each("name", ["logs.amazonaws.com.example", "amazonaws.com", ".amazonaws.com", "*.amazonaws.com", "*"])
    def test_other_names_must_exist(self, dev, name):
        document = key_policy(allow("kms:Decrypt", to={"Service": name}))
        assert "invalid principals" in dev.fails("MalformedPolicyDocument", "CreateKey", Policy=document).message

    def test_only_a_registration_in_this_region_gains_access(self, dev, regions, lint):
        name = aws_name()
        by_policy = dev.key(Policy=key_policy(allow("kms:Encrypt", to={"Service": name})))
        by_grant, role = dev.key(), dev.role(trust({"Service": name}))
        dev.grant(by_grant, name, "Encrypt", RetiringPrincipal=name)

        def access(service):
            return [
                service.can_encrypt(by_policy),
                service.can_encrypt(by_grant),
                service.can("AssumeRole", RoleArn=role, RoleSessionName="session"),
                bool(service.ListRetirableGrants(RetiringPrincipal=name)["Grants"]),
            ]

        foreign = register_elsewhere(regions, dev, name)
        assert not any(access(foreign))
        assert lint("unregistered-service", by_policy) and lint("unregistered-service", by_grant)
        own = dev.service(name)
        assert all(access(own))
        foreign.fails("UnrecognizedClient", "Encrypt", KeyId=by_policy, Plaintext=b"x")
        assert not dev.service(aws_name()).can_encrypt(by_policy)
        for key in [by_policy, by_grant]:
            assert lint("unregistered-service", key) == lint("stale-grant", key) == []

    def test_a_registration_gains_no_role_of_a_linked_region(self, dev, regions):
        name, there = aws_name(), Caller("aws", regions, Evidence("real policies", "aws", shown=set()), OTHER_REGION)
        role = there.role(trust({"Service": name}))
        wait_until(lambda: isinstance(dev.attempt("GetRole", RoleName=name_of(role)), dict))
        assert not dev.service(name).can("AssumeRole", RoleArn=role, RoleSessionName="session")

    def test_a_deny_applies_to_a_later_service(self, dev):
        name = aws_name()
        key = dev.key(Policy=key_policy(allow("kms:*", to="*"), deny("kms:Encrypt", to={"Service": name})))
        service = dev.service(name)
        assert service.can("DescribeKey", KeyId=key) and not service.can_encrypt(key)


class TestOtherPrincipalsOfAws:
    @each(
        "principal",
        [
            {"Federated": f"{IAM}:oidc-provider/oidc.eks.eu-west-1.amazonaws.com/id/0123ABCD"},
            {"Federated": f"{IAM}:saml-provider/Office"},
            {"Federated": "accounts.google.com"},
            {"AWS": f"arn:aws:sts::{ACCOUNT}:federated-user/ada"},
            {"AWS": f"{IAM}:role/aws-service-role/autoscaling.amazonaws.com/AWSServiceRoleForAutoScaling"},
        ],
    )
    def test_they_allow_nobody(self, dev, lint, principal):
        other = allow(["sts:AssumeRole", "sts:AssumeRoleWithWebIdentity"], on=None, to=principal)
        role = dev.role(policy(other, ASSUME))
        for caller, is_allowed in [(dev, True), (dev.user(allow("sts:*")), False)]:
            assert caller.can("AssumeRole", RoleArn=role, RoleSessionName="session") == is_allowed
        [message] = lint("absent-principal", document=policy(other))
        assert "allows nobody" in message

    def test_a_later_role_with_the_name_of_a_service_linked_role_gets_nothing(self, dev):
        path, name = "/aws-service-role/autoscaling.amazonaws.com/", new_name()
        document = key_policy(allow("kms:Encrypt", to=f"{IAM}:role{path}{name}"))
        key = dev.key(Policy=document)
        session = dev.assume(dev.role(trust(DEV), Path=path, RoleName=name))
        assert not session.can_encrypt(key)
        dev.PutKeyPolicy(KeyId=key, Policy=document)
        assert session.can_encrypt(key)

    def test_bucket_policies(self, s3_regions):
        owner = User(s3_regions)
        bucket = owner.bucket()
        owner.put(bucket)
        objects = arn_of(bucket, "*")
        others = {
            "Service": "cloudfront.amazonaws.com",
            "CanonicalUser": "0123456789abcdef" * 4,
            "AWS": "arn:aws:iam::cloudfront:user/CloudFront Origin Access Identity E2EXAMPLE",
        }
        owner.set_policy(bucket, allow("s3:GetObject", objects, to=others))
        fails("AccessDenied", owner.user().get, bucket)
        assert owner.get(bucket)
        statement = allow("s3:GetObject", objects) | {"NotPrincipal": {"AWS": DEV}}
        assert "Allow with NotPrincipal" in fails("MalformedPolicy", owner.set_policy, bucket, statement)


def test_empty_conditions(dev):
    key, user = dev.key(), dev.user()
    for condition, is_allowed in [
        ({"StringEquals": {}}, True),
        ({"StringEquals": {"aws:PrincipalAccount": []}}, False),
        ({"ArnNotLike": {"aws:PrincipalArn": []}}, True),
        ({"IpAddress": {"aws:SourceIp": []}}, False),
    ]:
        dev.PutKeyPolicy(KeyId=key, Policy=key_policy(allow("kms:Encrypt", to=user.arn, **condition)))
        assert user.can_encrypt(key) == is_allowed, condition


class TestGrantsForServices:
    def grant(self, dev, key, service, *operations, **request):
        members = {"RetiringPrincipal": DEV, "Constraints": {"SourceArn": SOURCE}} | request
        return dev.CreateGrant(KeyId=key, GranteeServicePrincipal=service.name, Operations=operations, **members)

    def test_both_constraints_apply(self, dev):
        key, service, context = dev.key(), dev.service(), {"a": "1"}
        constraints = {"SourceArn": SOURCE, "EncryptionContextSubset": context}
        self.grant(dev, key, service, "Encrypt", "DescribeKey", Constraints=constraints)
        session = for_source(service)
        assert session.can_encrypt(key, EncryptionContext=context) and session.can("DescribeKey", KeyId=key)
        assert not session.can_encrypt(key)
        for caller in [service, for_source(service, SOURCE + "b"), for_source(dev.service())]:
            assert not caller.can_encrypt(key, EncryptionContext=context) and not caller.can("DescribeKey", KeyId=key)

    def test_a_source_is_part_of_a_named_grant_and_fits_every_key(self, dev):
        key, service = dev.key("HMAC_256"), dev.service()
        grants = [
            self.grant(dev, key, service, "GenerateMac", Name="a", Constraints={"SourceArn": source})["GrantId"]
            for source in [SOURCE, SOURCE, SOURCE + "b"]
        ]
        assert grants[0] == grants[1] != grants[2]
        assert for_source(service).can("GenerateMac", KeyId=key, Message=b"x", MacAlgorithm="HMAC_SHA_256")

    def test_a_user_never_calls_for_a_source(self, dev):
        key, user = dev.key(), dev.user()
        grant = dev.grant(key, user.arn, "Encrypt", "RetireGrant", Constraints={"SourceArn": SOURCE})
        assert not user.can_encrypt(key)
        user.RetireGrant(GrantToken=grant["GrantToken"])

    def test_a_child_keeps_the_source(self, dev, regions):
        key, service = dev.key(), dev.service()
        regions.keyward("service", "restrict", service.name, "--unrestricted")
        self.grant(dev, key, service, "CreateGrant", "Encrypt")
        session, child = for_source(service), {"KeyId": key, "GranteePrincipal": DEV, "Operations": ["Encrypt"]}
        session.denied("CreateGrant", **child)
        session.denied("CreateGrant", Constraints={"SourceArn": SOURCE + "b"}, **child)
        session.CreateGrant(Constraints={"SourceArn": SOURCE}, **child)

    def test_commands_and_explanations(self, dev, command):
        key, service = dev.key(), dev.service()
        options = ["--source-arn", SOURCE, "--retiring-principal", service.name]
        grant = command("grant", "create", key, service.name, "Encrypt", *options)["GrantId"]
        [listed] = command("grant", "list", key)["Grants"]
        assert listed["GranteePrincipal"] == listed["RetiringPrincipal"] == service.name
        assert listed["Constraints"] == {"SourceArn": SOURCE}

        [found] = [one for one in command("key", "who-can", key, "encrypt")["Principals"] if one["Arn"] == service.arn]
        assert found["Conditional"] and f"if SourceArn {SOURCE}" in str(found["Findings"])
        simulate = ["policy", "simulate", f"service/{service.name}", "encrypt", "--key-id", key]
        assert command(*simulate, "--context", f"aws:SourceArn={SOURCE}")["Allowed"]
        assert not command(*simulate)["Allowed"]
        request_id = service.denied("Encrypt", KeyId=key, Plaintext=b"x").rstrip(")").split()[-1]
        reason = f"grant {grant} does not apply: it requires SourceArn {SOURCE} (actual value: absent)"
        assert reason in str(command("explain", request_id))


class TestManagedPolicies:
    PROBES = ("ListKeys", "GetKeyPolicy", "CreateKey", "Encrypt", "Decrypt", "ListRoles", "GetUser", "CreateGroup")

    def allowed(self, dev, caller, key):
        requests = {
            "GetKeyPolicy": {"KeyId": key},
            "Encrypt": {"KeyId": key, "Plaintext": b"x"},
            "Decrypt": {"CiphertextBlob": dev.encrypt(key)},
            "GetUser": {"UserName": "dev"},
            "CreateGroup": {"GroupName": new_name()},
        }
        return " ".join(probe for probe in self.PROBES if caller.can(probe, **requests.get(probe, {})))

    @each(
        "name, expected",
        [
            ("AWSKeyManagementServicePowerUser", "ListKeys GetKeyPolicy CreateKey ListRoles"),
            ("ReadOnlyAccess", "ListKeys GetKeyPolicy ListRoles GetUser"),
            ("SecurityAudit", "ListKeys GetKeyPolicy ListRoles GetUser"),
            ("PowerUserAccess", "ListKeys GetKeyPolicy CreateKey Encrypt Decrypt ListRoles"),
            ("AWSDenyAll", ""),
            ("IAMReadOnlyAccess", "ListRoles GetUser"),
            ("IAMAccessAdvisorReadOnly", "ListRoles"),
            ("IAMUserChangePassword", ""),
            ("IAMUserSSHKeys", ""),
            ("IAMSelfManageServiceSpecificCredentials", ""),
            ("job-function/ViewOnlyAccess", "ListKeys ListRoles"),
            ("job-function/SupportUser", "ListKeys GetKeyPolicy ListRoles GetUser"),
            ("job-function/SystemAdministrator", "ListKeys GetKeyPolicy CreateKey Encrypt ListRoles GetUser"),
            ("job-function/DatabaseAdministrator", "ListKeys ListRoles"),
            ("job-function/DataScientist", "ListKeys ListRoles"),
            ("job-function/NetworkAdministrator", ""),
        ],
    )
    def test_permissions(self, dev, name, expected):
        user, arn = dev.user(), BUILT_IN + name
        dev.AttachUserPolicy(UserName=user.name, PolicyArn=arn)
        assert self.allowed(dev, user, dev.key()) == expected
        # A document that cannot be parsed would deny everything too.
        document = user.GetPolicyVersion(PolicyArn=arn, VersionId="v1")["PolicyVersion"]["Document"]
        dev.managed_policy(*document["Statement"])

    def test_boundary_session_policy_and_list(self, dev):
        arn, key = BUILT_IN + "job-function/ViewOnlyAccess", dev.key()
        bounded = dev.user(allow("*"), PermissionsBoundary=arn)
        session = dev.assume(dev.role(trust(DEV), allow("*")), PolicyArns=[{"arn": arn}])
        assert self.allowed(dev, bounded, key) == self.allowed(dev, session, key) == "ListKeys ListRoles"
        listed = dev.ListPolicies(Scope="AWS", PathPrefix="/job-function/")["Policies"]
        assert ("ViewOnlyAccess", "/job-function/", arn) in [(p["PolicyName"], p["Path"], p["Arn"]) for p in listed]
        dev.denied("DeletePolicy", PolicyArn=arn)

    def test_names_on_the_command_line(self, dev, regions, tmp_path):
        account, file = "717273747576", tmp_path / "policy.json"
        file.write_text(policy(ALL_KMS))
        for words in [
            "user create reader",
            f"policy create ReadOnlyAccess {file}",
            f"policy create KeywardKeyUser {file}",
            *(f"policy attach {name} user/reader" for name in ["ReadOnlyAccess", "KeywardKeyUser", "ViewOnlyAccess"]),
        ]:
            regions.keyward(*words.split(), "--account", account)
        reader = dev.client_of(f"arn:aws:iam::{account}:user/reader")
        assert {one["PolicyArn"] for one in reader.ListAttachedUserPolicies(UserName="reader")["AttachedPolicies"]} == {
            f"arn:aws:iam::{account}:policy/ReadOnlyAccess",
            BUILT_IN + "KeywardKeyUser",
            BUILT_IN + "job-function/ViewOnlyAccess",
        }


def with_not_principal(statement):
    return {"NotPrincipal" if name == "Principal" else name: value for name, value in statement.items()}


@pytest.fixture(scope="module")
def writers(dev):
    """For each kind of policy: the actions that take one, with their other parameters."""
    key, role, user = dev.key(MultiRegion=True), dev.role(trust(DEV)), dev.user()
    group, managed = dev.CreateGroup(GroupName=new_name())["Group"]["GroupName"], dev.managed_policy(ALL_KMS)
    versions = [
        ("CreatePolicy", "PolicyDocument", {"PolicyName": new_name()}),
        ("CreatePolicyVersion", "PolicyDocument", {"PolicyArn": managed}),
    ]
    others = [
        ("PutUserPolicy", "PolicyDocument", {"UserName": user.name, "PolicyName": "a"}),
        ("PutGroupPolicy", "PolicyDocument", {"GroupName": group, "PolicyName": "a"}),
        ("PutRolePolicy", "PolicyDocument", {"RoleName": name_of(role), "PolicyName": "a"}),
        ("AssumeRole", "Policy", {"RoleArn": role, "RoleSessionName": "session"}),
    ]
    return {
        "key": [
            ("CreateKey", "Policy", {}),
            ("PutKeyPolicy", "Policy", {"KeyId": key}),
            ("ReplicateKey", "Policy", {"KeyId": key, "ReplicaRegion": OTHER_REGION}),
        ],
        "trust": [
            ("CreateRole", "AssumeRolePolicyDocument", {"RoleName": new_name()}),
            ("UpdateAssumeRolePolicy", "PolicyDocument", {"RoleName": name_of(role)}),
        ],
        "managed": versions,
        "unmanaged": others,
        "identity": versions + others,
    }


FORBIDDEN = [
    ("key", key_policy(with_not_principal(allow("kms:*", to=DEV))), "Allow with NotPrincipal"),
    ("trust", policy(with_not_principal(ASSUME)), "Allow with NotPrincipal"),
    ("trust", policy(ASSUME, with_not_principal(ASSUME | {"Effect": "Deny"})), "must not contain NotPrincipal"),
    ("trust", policy(ASSUME | {"Principal": "*"}), "invalid principal"),
    ("trust", trust(DEV, "kms:Decrypt"), "only specify STS"),
    ("trust", trust(DEV, "*"), "only specify STS"),
    ("trust", policy(*[ASSUME | {"Sid": "A"}] * 2), "must be unique"),
    ("identity", policy(*[ALL_KMS | {"Sid": "A"}] * 2), "must be unique"),
    ("identity", policy(ALL_KMS | {"Sid": "a b"}), "alpha-numeric"),
    ("identity", policy(allow("k*:Decrypt")), "vendor of an action"),
    # A development Region takes the partitions that AWS has.
    ("identity", policy(allow("kms:*", "arn:aws-moon:kms:*:*:key/*")), "partition"),
    ("identity", policy(allow("kms:*", "arn:aws:*:*:*:*")), "fully qualified"),
    ("identity", policy(allow("iam:*", f"arn:aws:iam:{REGION}:{ACCOUNT}:user/a")), "region information"),
    ("managed", json.dumps({"Statement": ALL_KMS}), "version 2012-10-17"),
    ("managed", json.dumps({"Version": "2008-10-17", "Statement": ALL_KMS}), "version 2012-10-17"),
]


@each("kind, document, reason", FORBIDDEN, ids=[f"{kind}: {reason}" for kind, _, reason in FORBIDDEN])
def test_what_aws_forbids_is_rejected(dev, writers, lint, kind, document, reason):
    for action, parameter, request in writers[kind]:
        message = dev.fails("MalformedPolicyDocument", action, **request, **{parameter: document}).message
        assert reason in message and "(line 1, column " in message, action
    [warning] = lint("forbidden", document=document)
    assert reason in warning


def test_a_partition_that_only_a_development_region_takes_is_still_forbidden(lint):
    [warning] = lint("forbidden", document=policy(allow("kms:*", "arn:aws-cn:kms:*:*:key/*")))
    assert "partition" in warning


def test_what_aws_takes_is_accepted(dev, writers):
    exempt = with_not_principal(deny("kms:Sign", to=[DEV, root()])) | {"Sid": "Sids: any text, twice"}
    resources = ["arn:*:kms:*:*:key/*", "arn:aws:iam::*:user/${aws:username}"]
    unknown = allow("ec2:RunInstances", resources, StringEquals={"ec2:Vpc": "a"}) | {"Sid": ""}
    for kind, document in [
        ("key", key_policy(exempt, exempt)),
        ("unmanaged", json.dumps({"Id": "a b", "Statement": [unknown, unknown]})),
        ("trust", json.dumps({"Statement": ASSUME | {"Principal": {"AWS": "*"}, "Action": "sts:*"}})),
    ]:
        for action, parameter, request in writers[kind]:
            dev.call(action, **request, **{parameter: document})


def test_an_import_without_an_expiration_model_has_no_such_condition_key(dev, regions):
    only_default = deny("kms:ImportKeyMaterial", to=DEV, Null={"kms:ExpirationModel": False})
    _, importer = external_key(dev, Policy=key_policy(allow("kms:*", to=DEV), only_default))
    importer.fails("AccessDenied", os.urandom(32))
    importer.imports(os.urandom(32), ValidTo=regions.time_in(days=1))
