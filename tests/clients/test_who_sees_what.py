"""Each kind of caller looks for the marks of another account, and of a key that its link does not name."""

import concurrent.futures
import json
import re
import types
import uuid

import pytest
import stubs
from console_support import Console, crawl
from history_support import Site
from issuer import AUDIENCE, Issuer
from kmip_support import Client, attributes
from kmip_support import request as kmip_request
from marks import Caller, iam_changes, kms_changes, kms_request, mark, marked_policy, marks_in
from parity.access import OTHER_ACCOUNT, allow, root, trust
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, Regions, wait_until
from test_all_calls import ACTIONS, IAM, LISTS, MEMBERS, OPERATIONS, PARAMETERS, WithAccessKey, WithCertificate, callers
from web_identity_support import aws_ports, exchange, web_trust

TABLE = ROOT / "tests/guards/marks.txt"
OTHER_IAM, STRANGER = f"arn:aws:iam::{OTHER_ACCOUNT}", mark("otheractor")


def strangers(site, issuer):
    """Returns the callers of the other account, by their ARNs."""
    there = f"--account {OTHER_ACCOUNT}"
    for name in [STRANGER, f"{STRANGER}-denied", mark("borrower")]:
        site(f"user create {name} {there}")
        site(f"principal renew {OTHER_IAM}:user/{name} --out {name}")
    site(f"user create plain {there}")
    site("user create plain")
    site(
        f"oidc-provider create {issuer.url} --client-id {AUDIENCE} {there} --keys-file",
        issuer.ca_file.with_suffix(".json"),
    )
    site(f"role create {STRANGER} --trust - {there}", stdin=trust(root(OTHER_ACCOUNT)))
    site(f"role create {STRANGER}-job --trust - {there}", stdin=web_trust(issuer.provider_arn(OTHER_ACCOUNT)))
    for one in [f"user/{STRANGER}", f"user/{mark('borrower')}", f"role/{STRANGER}", f"role/{STRANGER}-job"]:
        site(f"policy attach AdministratorAccess {one} {there}")
    user, session = WithCertificate(site, STRANGER), mark("othersession")
    token = issuer.token(sub=mark("othersubject"))
    web = exchange(aws_ports(site.regions)[0], f"{OTHER_IAM}:role/{STRANGER}-job", token, RoleSessionName=session)
    sts = site.aws("sts", site(f"access-key create {OTHER_IAM}:user/{STRANGER}"))
    role = sts.assume_role(RoleArn=f"{OTHER_IAM}:role/{STRANGER}", RoleSessionName=session)["Credentials"]
    # A chain from the stranger's token into the first account.
    chain = exchange(
        aws_ports(site.regions)[0], f"{OTHER_IAM}:role/{STRANGER}-job", token, RoleSessionName=mark("chain")
    )
    chained = site.aws("sts", chain.members).assume_role(RoleArn=f"{IAM}:role/open", RoleSessionName="chained")
    site.aws("sts", chained["Credentials"]).get_caller_identity()
    sessions = f"arn:aws:sts::{OTHER_ACCOUNT}:assumed-role/{STRANGER}"
    return {
        f"{OTHER_IAM}:user/{STRANGER}": Caller(user),
        f"{OTHER_IAM}:user/{STRANGER}-denied": Caller(WithCertificate(site, f"{STRANGER}-denied")),
        f"{sessions}/{session}": Caller(WithAccessKey(site, role)),
        f"{sessions}-job/{session}": Caller(WithAccessKey(site, web.members)),
    }


def new_key(caller, *statements, **members):
    request = stubs.messages.CreateKeyRequest(Policy=marked_policy(members.pop("owner"), *statements), **members)
    return caller.way.kms.CreateKey(request).KeyMetadata.Arn


def pending_id(answer):
    return next(iter(re.findall(r"approval id (\w+) is pending", answer)), None)


def plant(world, everybody):
    """Makes every change in the other account, and on the local key. Notes what its auditor must find."""
    site, admin, second = world.site, Caller(everybody["admin"]), Caller(WithCertificate(world.site, "second"))
    actors = strangers(site, world.issuer) | {f"{IAM}:user/first": Caller(everybody["operator"])}
    owner, both = (
        actors[f"{OTHER_IAM}:user/{STRANGER}"],
        [allow("kms:*", to=root(it)) for it in [ACCOUNT, OTHER_ACCOUNT]],
    )
    world.private = new_key(owner, both[1], owner="other")
    world.local = new_key(admin, both[0], owner="local", Description=mark("localdescription"))
    world.lent = new_key(
        owner, both[1], allow("kms:DescribeKey", to=root(ACCOUNT)), owner="other", Description=mark("lent")
    )
    borrowed = new_key(admin, *both, owner="local")
    borrower = Caller(WithCertificate(site, mark("borrower")))
    borrower(
        "kms",
        "Encrypt",
        kms_request("Encrypt", {"KeyId": borrowed, "Plaintext": b"x", "EncryptionContext": {"a": mark("borrowed")}}),
    )
    world.replicated = site.multi_region_key(world.other)
    site(f"alias create alias/replicated {world.replicated}")
    world.local_alias = f"alias/{uuid.uuid4().hex}"
    site(f"alias create {world.local_alias} {world.local}")
    for call in kms_changes("local", ACCOUNT, world.local, "kept"):
        admin(*call)

    for has_rule in [False, True]:
        if has_rule:
            for command in ["disable", "enable"]:
                site(f"principal {command} {OTHER_IAM}:user/plain")
            site(f"region trust {OTHER_REGION} --accounts {ACCOUNT},{OTHER_ACCOUNT} --keys replicated")
            site(f"approval require --allow-gaps Destruction Access --approver {IAM}:user/admin")
        for number, (arn, actor) in enumerate(actors.items()):
            suffix = f"{number}{has_rule:d}"
            calls = [*iam_changes("other", OTHER_ACCOUNT, suffix, keeps=number == 0)]
            calls += kms_changes("other", OTHER_ACCOUNT, world.private, suffix)
            for service, name, request in calls:
                waiting = pending_id(actor(service, name, request))
                if service == "iam" or OTHER_ACCOUNT in arn:
                    world.changes.add((name, arn))
                if waiting and name in {"CreatePolicy", "UpdateAlias"}:
                    world.requests.append(waiting)
                elif waiting:
                    second("keyward", "DenyRequest", {"ApprovalId": waiting, "Reason": mark("otherreason")})
    asker = site.person("asker")
    world.requests.append(asker.asks("role create new --trust -", stdin=trust(root(OTHER_ACCOUNT))))
    of_interest = {"CreatePolicy", "Encrypt", "CreateAlias"}
    world.calls = [
        it for one in [admin, borrower, *actors.values()] for name, it in one.request_ids if name in of_interest
    ]


@pytest.fixture(scope="module")
def world(binary, module_directory):
    with Regions(binary, "--kmip") as regions, Issuer(module_directory("issuer")) as issuer:
        site, other = Site(regions, REGION), Site(regions, OTHER_REGION)
        world = types.SimpleNamespace(site=site, other=other, issuer=issuer, changes=set(), requests=[])
        everybody = callers(site, other, issuer)
        site("user create asker")
        site("policy attach AdministratorAccess user/asker")
        site(f"principal renew {IAM}:user/asker --out asker")
        world.kmip = Client(site)
        plant(world, everybody)
        world.viewers = {name: Caller(way) for name, way in everybody.items() if name not in {"foreign", "operator"}}
        world.people = {"admin": site.person("admin"), "narrow": site.visiting(other.person("narrow"))}
        yield world


def questions(world, keys):
    """Yields each call, once for each parameter that can name something of another account, or a key."""
    for name in OPERATIONS:
        for key in keys:
            values = MEMBERS | dict.fromkeys(["KeyId", "TargetKeyId", "DestinationKeyId"], key)
            values |= {"AliasName": "alias/asked", "CiphertextBlob": b"x", "GrantId": "0" * 64}
            yield "kms", name, kms_request(name, values)
    yield "kms", "ListAliases", kms_request("ListAliases", {})
    for account in [IAM, OTHER_IAM]:
        request = kms_request("ListRetirableGrants", {"RetiringPrincipal": f"{account}:user/plain"})
        yield "kms", "ListRetirableGrants", request
    choices = {
        "KeyId": [*keys, *(key.split("/")[-1] for key in keys)],
        "Principal": [f"{OTHER_IAM}:user/plain", f"{IAM}:user/admin"],
        "ApprovalId": world.requests,
        "RequestId": world.calls,
        "UserName": ["plain"],
        "GroupBy": ["key", "principal"],
        "PolicyType": ["trust"],
    }
    usual = PARAMETERS | {
        "ActionName": "kms:Decrypt",
        "KeyId": world.replicated,
        "PolicyDocument": MEMBERS["Policy"],
    }
    for service, name, required, optional in ACTIONS:
        request = {}
        for one in required.split():
            request |= LISTS.get(one, {one: usual.get(one, uuid.uuid4().hex)})
        named = [{one: it} for one in f"{required} {optional}".split() for it in choices.get(one, [])]
        if name == "SimulateRequest":
            named += [
                it | {"KeyId": key} for it in [{"Principal": one} for one in choices["Principal"]] for key in keys
            ]
        for variant in [{}, *named]:
            for account in [{}, {"Account": OTHER_ACCOUNT}]:
                # A decision would end the request that later questions are about.
                if name not in {"ApproveRequest", "DenyRequest"} or variant.get("ApprovalId") != world.requests[-1]:
                    yield service, name, request | variant | account


def pages(world, person):
    """Yields the exports of the command line, and the console's pages."""
    for command in ["audit events", "audit review", "usage", "approval list", "policy lint"]:
        result = person.run(f"{command} --output json", status=None)
        yield command.replace(" ", "-"), result.stdout + result.stderr
    with Console(world.site.regions.binary, person.env, cwd=world.site.regions.data) as console:
        for page in crawl(console.client, "/", "/keys", "/audit", "/approvals", "/identities", each=2):
            yield "console", page.body


def test_a_narrow_link_lists_only_the_keys_that_it_names(world):
    narrow, local = world.viewers["narrow"], world.local.split("/")[1]
    wait_until(lambda: not world.people["narrow"].works(f"key show {local}"))
    lists = [("kms", it, kms_request(it, {})) for it in ["ListKeys", "ListAliases"]]
    for call in [*lists, ("keyward", "SearchKeys", {}), ("keyward", "GetUsage", {})]:
        assert world.replicated in narrow(*call) and local not in narrow(*call), call[1]
        assert local in world.viewers["admin"](*call), call[1]


def test_the_other_accounts_auditor_finds_each_change_in_it(world):
    exported = world.site.person(STRANGER).run("audit events --output json").stdout
    events = [json.loads(line) for line in exported.splitlines()]
    assert world.changes - {(it["eventName"], it["userIdentity"].get("arn")) for it in events} == set()
    of_operators = {"IssueCertificate", "CreateAccessKey", "DisablePrincipal", "EnablePrincipal", "DenyRequest"}
    assert of_operators | {"TrustRegion", "SetApprovalRule", "CreatePrincipal"} <= {it["eventName"] for it in events}
    assert not {it for it in marks_in(exported) if it.startswith("local")}


def test_callers_see_only_the_marks_of_the_table(world):
    seen = {}
    for title, viewer in sorted(world.viewers.items(), key=lambda it: it[0] != "narrow"):
        # Only the narrow link separates a caller from the local key.
        keys = [world.private, world.lent, *[world.local] * (title == "narrow")]
        answers = [(call[1], viewer(*call)) for call in questions(world, keys)]
        for place, text in [*answers, *(pages(world, world.people[title]) if title in world.people else [])]:
            found = (it for it in marks_in(text) if title == "narrow" or not it.startswith("local"))
            seen |= {(title, place, it): text[: text.lower().index(mark(it)) + 100][-500:] for it in found}
    rows = [line.split(maxsplit=3) for line in TABLE.read_text().splitlines()[1:]]
    assert all(len(row) == 4 for row in rows), "each row needs its reason"
    allowed = {tuple(row[:3]) for row in rows}
    leaks = [f"{' '.join(it)}: {text}" for it, text in sorted(seen.items()) if it not in allowed]
    assert not leaks, "\n\n".join(["see tests/guards/README.md", *leaks])
    assert allowed <= set(seen), "the search has missed a mark that may be seen"


def test_a_kmip_client_sees_no_mark_of_another_key(world):
    kmip, local = world.kmip.connect(), mark("localobjectid")
    assert local in world.viewers["admin"]("kms", "ListObjects", kms_request("ListObjects", {"KeyId": world.local}))
    kmip.register(mark("own").encode())
    batches = [[("query", {})], [("locate", {}), ("get", {})], [("locate", {}), ("get_attributes", {})]]
    for owner in ["local", "other"]:
        named = {"unique_identifier": mark(f"{owner}objectid")}
        batches += [[(it, named)] for it in ["get", "get_attributes", "get_attribute_list", "activate", "destroy"]]
        batches.append([("locate", {"attribute": attributes(name={"name_value": mark(f"{owner}objectname")})})])
    answers = b"".join(kmip.exchange(kmip_request(*it)) for it in batches).decode(errors="replace")
    # An error repeats the id of its request.
    assert marks_in(answers) - {"localobjectid", "otherobjectid"} == {"own"}
    assert answers.count("has no object") == 10


def events(person, name):
    return [json.loads(line) for line in person.run(f"audit events --output json --event {name}").stdout.splitlines()]


def test_a_narrow_link_cannot_tell_the_alias_of_a_local_key_from_a_missing_one(world):
    narrow, names = world.people["narrow"], [world.local_alias, "alias/absent"]
    for command in ["key show {}", "key who-can {} Decrypt", "key encrypt {}"]:
        errors = [narrow.fails(command.format(it)).replace(it, "") for it in names]
        assert len({re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}\W", "", it) for it in errors}) == 1, errors
        assert world.local.split("/")[1] not in errors[0]
    for key in [world.local, uuid.uuid4()]:
        assert "names only replicated keys" in narrow.fails(f"key show {key}")


def test_no_call_tells_a_narrow_link_that_a_local_key_exists(world):
    local, absent = world.local.split("/")[1], str(uuid.uuid4())

    def answers(key):
        for service, name, request in questions(world, [key]):
            if key.split("/")[-1] in str(request):
                answer = world.viewers["narrow"](service, name, request).replace(key.split("/")[-1], "KEY")
                yield name, re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}", "ID", answer)

    for form in ["{}", world.local.replace(local, "{}")]:
        pairs = list(zip(answers(form.format(local)), answers(form.format(absent)), strict=True))
        assert len(pairs) > len(OPERATIONS) and [it for it in pairs if it[0] != it[1]] == []


def test_each_owner_of_a_reencryption_sees_the_side_of_its_own_key(world):
    caller = WithCertificate(world.site, mark("borrower")).kms
    source = new_key(
        world.viewers["admin"], *(allow("kms:*", to=root(it)) for it in [ACCOUNT, OTHER_ACCOUNT]), owner="x"
    )
    sides = {"SourceEncryptionContext": {"a": "from"}, "DestinationEncryptionContext": {"a": "to"}}
    plain = {"KeyId": source, "Plaintext": b"x", "EncryptionContext": sides["SourceEncryptionContext"]}
    blob = caller.Encrypt(stubs.messages.EncryptRequest(**plain)).CiphertextBlob
    caller.ReEncrypt(stubs.messages.ReEncryptRequest(CiphertextBlob=blob, DestinationKeyId=world.private, **sides))
    [event] = [it for it in events(world.people["admin"], "ReEncrypt") if source in str(it)]
    assert event["requestParameters"]["sourceEncryptionContext"] == {"a": "from"}
    assert "destination" not in str(event)


def test_concurrent_changes_on_all_nodes_each_name_what_they_replaced(binary):
    with Regions(binary, "--nodes=3", names=[REGION]) as regions:
        site = Site(regions, REGION)
        key, channels = site("key create --description 0")["KeyId"], stubs.channels(site.env)

        def describe(number):
            kms = stubs.services.KeyServiceStub(channels[number % 3])
            for at in range(10):
                kms.UpdateKeyDescription(
                    stubs.messages.UpdateKeyDescriptionRequest(KeyId=key, Description=f"{number}-{at}")
                )

        with concurrent.futures.ThreadPoolExecutor(6) as pool:
            list(pool.map(describe, range(6)))
        found = events(site, "UpdateKeyDescription")
        replaced = [it["additionalEventData"]["keyward"]["replaced"]["description"] for it in found]
        written = [it["requestParameters"]["description"] for it in found]
        assert sorted([*replaced, site(f"key show {key}")["Description"]]) == sorted(["0", *written])


def test_auditors_get_what_a_link_brings_and_what_limits_their_account(binary):
    with Regions(binary) as regions:
        site, other = Site(regions, REGION), Site(regions, OTHER_REGION)
        auditors = {}
        for account in [ACCOUNT, OTHER_ACCOUNT]:
            site(f"principal create arn:aws:iam::{account}:user/auditor --kind user --out auditor-{account}")
            site(f"policy attach KeywardAuditor user/auditor --account {account}")
            auditors[account] = site.person(f"auditor-{account}")
        arn = f"{OTHER_IAM}:user/remote"
        other(f"principal create {arn} --kind administrator --out remote")

        def changes(account):
            found = (it["serviceEventDetails"] for it in events(auditors[account], "SynchronizeIdentity"))
            return [(it["region"], it["change"]) for it in found if it.get("principalArn") == arn]

        wait_until(lambda: changes(OTHER_ACCOUNT))
        other(f"principal disable {arn}")
        wait_until(lambda: (OTHER_REGION, "disabled") in changes(OTHER_ACCOUNT))
        assert changes(OTHER_ACCOUNT)[0] == (OTHER_REGION, "created") and changes(ACCOUNT) == []

        other("service register storage.example")
        other("service restrict storage.example --unrestricted")
        for auditor in auditors.values():
            wait_until(lambda it=auditor: re.search(r"entityArn[^,]*storage", str(events(it, "SynchronizeIdentity"))))

        other.multi_region_key(site)
        first = wait_until(lambda: events(auditors[ACCOUNT], "SynchronizeMultiRegionKey"))[0]
        assert first["additionalEventData"]["keyward"]["synchronized"] == {"region": OTHER_REGION, "change": "created"}
        assert events(auditors[OTHER_ACCOUNT], "SynchronizeMultiRegionKey") == []

        site(f"quota set --account {OTHER_ACCOUNT} --limit 100000/day")
        [event] = events(auditors[OTHER_ACCOUNT], "SetQuota")
        assert "100000" in str(event["requestParameters"]) and events(auditors[ACCOUNT], "SetQuota") == []
        # Without a service, no record can have a name that Keyward does not know.
        by_api = Caller(WithCertificate(site, f"auditor-{ACCOUNT}"))
        assert "has no event" in by_api("keyward", "LookupEvents", {"EventName": "SetQouta"})
        assert "has no event" in by_api("keyward", "LookupEvents", {"EventName": "iam:SetQuota"})
        assert "SynchronizeIdentity" in by_api("keyward", "LookupEvents", {"EventName": "keyward:SynchronizeIdentity"})


def test_shares_show_their_opener_only_to_the_account_of_their_seal(binary):
    with Regions(binary, names=[REGION]) as regions:
        site, third = Site(regions, REGION), "777788889999"
        for account in [OTHER_ACCOUNT, third]:
            site(f"user create plain --account {account}")
        site(f"break-glass seal --shares 2 --threshold 2 --out shares --account {OTHER_ACCOUNT}")
        site.new_user()(f"break-glass open shares/share-1 shares/share-2 --reason test --account {third}")
        found = "audit events --output json --event OpenBreakGlass --account"
        assert site.run(found, OTHER_ACCOUNT).stdout and not site.run(found, third).stdout


def test_a_filter_that_was_not_understood_is_an_error_everywhere(world):
    admin, operator = world.people["admin"], world.site
    for principal in [f"{IAM}:user/*", f"{IAM}:group/team", f"{IAM}:usr/dev", f"{IAM}:user/", f"{IAM}:root"]:
        assert "is no principal" in admin.fails(f"audit events --principal {principal}", status=2)
    for command, person in [("audit events", admin), ("audit query", operator)]:
        for name in ["iam:Encrypt", "kms:CreateUser", "sts:RotateKey", "kms:Decrpyt"]:
            assert "has no event" in person.fails(f"{command} --event {name}", status=2)
        assert "--limit" in person.fails(f"{command} --limit 0", status=2)
    assert operator.run("audit query --event KMS:TagResource").stdout
    elsewhere = world.local.replace(ACCOUNT, OTHER_ACCOUNT)
    assert operator.run(f"audit query --event TagResource --key-id {world.local}").stdout
    assert not operator.run(f"audit query --event TagResource --key-id {elsewhere}").stdout
    with Console(world.site.regions.binary, admin.env, cwd=world.site.regions.data) as console:
        for page, query in [("/audit", {"outcom": "denied"}), ("/keys", {"stat": "Disabled"})]:
            assert "has no filter" in console.client.get(page, status=400, **query).body
        console.client.post("/audit/export?operation=Decrpyt", status=400)
