"""The console's list of keys, and the pages that create, change and delete a key."""

import contextlib
import http.client
import itertools
import re
import shlex
import time
import urllib.parse

import pytest
from console_support import FORM, MARKUP, Console, as_operator, segment
from support import OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import IAM, Person, key_policy, statement

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture(scope="module")
def console(regions):
    with Console(regions.binary, regions.env[REGION]) as console:
        yield console


@pytest.fixture
def web(console):
    return console.client


@pytest.fixture
def alias():
    return f"alias/key-{next(NUMBERS):03}"


@pytest.fixture
def key(dev, alias):
    return dev("key create --alias", alias)["KeyId"]


def state(dev, key):
    return dev("key show", key)["KeyState"]


def names(page):
    return [link.text for link in page.all("tbody a.name")]


def facts(page):
    return {name.text: value.text for name, value in zip(page.all("dt"), page.all("dd"), strict=True)}


def run_commands(dev, page):
    assert page.commands
    return [dev.run("", *shlex.split(command)[1:]).stdout for command in page.commands]


def test_each_filter_selects_keys_as_its_command_does(dev, web):
    used = dev("key create --alias alias/find-used --tag team=red")["KeyId"]
    dev("key disable", dev("key create --alias alias/find-off --tag team=blue")["KeyId"])
    dev("key create --alias alias/find-described", "--description=-Quarterly Ledger")
    dev("key encrypt", used)
    wait_until(lambda: names(web.get("/keys", search="find-", use="1d")))
    for query, expected in [
        ({"search": "-quarterly ledger"}, ["described"]),
        ({"search": used[:13]}, ["used"]),
        ({"tag": "team"}, ["off", "used"]),
        ({"tag": "team=blue"}, ["off"]),
        ({"search": "find-", "state": "Disabled"}, ["off"]),
        ({"search": "find-", "use": "1d"}, ["used"]),
        ({"search": "find-", "use": "not-30d"}, ["described", "off"]),
    ]:
        page = web.press(web.get("/keys"), "Search", query)
        assert names(page) == [f"alias/find-{name}" for name in expected], query
        assert re.findall(r"alias/find-(\w+)", run_commands(dev, page)[0]) == expected, query
    assert "No key matches" in web.get("/keys", search="no such key").text
    assert "not-90d" in web.get("/keys", use="soon", status=400).text
    assert "Enabled" in web.get("/keys", state="Asleep", status=400).one(".notice").text


def test_pages_have_each_key_once(dev, web):
    for number in range(52):
        web.post("/keys/new", {"type": "ENCRYPT_DECRYPT/SYMMETRIC_DEFAULT", "alias": f"paged-{number:02}"})
    first = web.get("/keys", search="paged-")
    second = web.get(first.one("a", "Next page")["href"])
    assert len(names(first)) == 50
    assert names(first) + names(second) == [f"alias/paged-{number:02}" for number in range(52)]
    assert not second.all("a", "Next page")
    # A search that has ended early fills only the rest of its page.
    rest = web.get("/keys", search="paged-", _found=48)
    assert len(names(rest)) == 2
    assert len(names(web.get(rest.one("a", "Next page")["href"]))) == 50


def test_a_new_key_has_all_that_the_form_says(dev, web, alias):
    fields = {"alias": alias, "description": MARKUP, "tags": "a=1\r\n\r\n b = x=y", "multi-region": "on"}
    page = web.press(web.get("/keys/new"), "Create key", fields | {"rotate": "on", "days": "120"})
    assert (page.title, facts(page)["Description"]) == (alias, MARKUP)
    key = dev("key show", alias)
    assert (key["Description"], key["MultiRegion"]) == (MARKUP, True)
    assert {tag["TagKey"]: tag["TagValue"] for tag in dev("key tags", key["KeyId"])["Tags"]} == {"a": "1", "b": "x=y"}
    assert dev("key rotations", key["KeyId"])["RotationPeriodInDays"] == 120
    assert MARKUP in web.get("/keys", search=alias).text
    run_commands(dev, page)


def test_every_offered_type_can_be_created(dev, web):
    form = web.get("/keys/new")
    types = [option["value"] for option in form.all("option")]
    specs = re.search(r"possible values: (SYMMETRIC[^]]*)", dev.run("key create --help").stdout)[1]
    assert {one.split("/")[1] for one in types} == set(re.findall(r"\w+", specs))
    # Large RSA keys take seconds.
    for one in [one for one in types if not one.endswith(("RSA_3072", "RSA_4096"))]:
        page = web.press(form, "Create key", {"type": one})
        key = dev("key show", page.title)
        assert f"{key['KeyUsage']}/{key['KeySpec']}" == one
        assert not page.all(".notice.bad"), page.text


def test_invalid_input_creates_no_key(dev, web, alias, key):
    form, before = web.get("/keys/new"), dev("key list")
    for fields, message in [
        ({"alias": alias}, "already exists"),
        ({"alias": MARKUP}, "alias"),
        ({"alias": "aws/s3"}, "reserved"),
        ({"tags": "a=1\nb"}, "Line 2"),
        ({"tags": "a=1\na=2"}, "repeats"),
        ({"tags": "\n".join(f"{number}=" for number in range(51))}, "at most 50"),
        ({"rotate": "on", "days": "89"}, "90 to 2560"),
        ({"rotate": "on", "type": "SIGN_VERIFY/ECC_NIST_P256"}, "Only symmetric"),
        ({"description": "x" * 8193}, "8192"),
    ]:
        page = web.press(form, "Create key", fields, status=400)
        assert message in page.one(".notice").text
        assert fields.items() <= page.one("main form").fields().items()
    assert dev("key list") == before


def test_changes(dev, web, key):
    page = web.press(web.get(f"/keys/{key}/details"), "Disable the key")
    assert state(dev, key) == "Disabled"
    assert not page.all("button", "Rotate now")
    page = web.press(web.press(page, "Enable"), "Rotate now")
    assert [row["State"] for row in page.rows] == ["Only decrypts", "Current"]
    assert page.rows[1]["Material id"] == dev("key show", key)["CurrentKeyMaterialId"]

    page = web.press(page, "Rotate automatically", {"days": "9"}, status=400)
    page = web.press(page, "Rotate automatically", {"days": "90"})
    assert dev("key rotations", key)["RotationPeriodInDays"] == 90
    page = web.press(page, "Stop rotating")
    assert not dev("key rotations", key)["KeyRotationEnabled"]

    page = web.press(page, "Set tag", {"name": "cost centre", "value": MARKUP})
    assert dev("key tags", key)["Tags"] == [{"TagKey": "cost centre", "TagValue": MARKUP}]
    page = web.press(page, "Remove")
    assert dev("key tags", key)["Tags"] == []
    web.press(page, "Add alias", {"alias": "second-name"})
    assert web.get(f"/keys/{segment('alias/second-name')}/details").one("dd", key)
    web.post(f"/keys/{key}/destroy", status=404)


def test_usage_counts_calls_by_operation(dev, web, key):
    for _ in range(3):
        dev("key encrypt", key)
    dev.new_user().fails("key encrypt", key)
    page = web.get(f"/keys/{key}/usage", period="24h")
    first = next(row for row in page.rows if "Operation" in row)
    assert [first[column] for column in ["Operation", "Calls", "Denied"]] == ["Encrypt", "4", "1"]
    assert "Encrypt" in run_commands(dev, page)[1]


def test_grants_are_shown_without_their_tokens(dev, web, key):
    assert "has no grants" in web.get(f"/keys/{key}/grants").text
    grant = dev(f"grant create {key} {dev.arn} Decrypt --name nightly --exact --context", f"dept={MARKUP}")
    page = web.get(f"/keys/{key}/grants")
    [row] = page.rows
    assert (row["Grantee"], row["Operations"]) == ("user/dev", "Decrypt")
    assert (row["Only if"], row["Grant"]) == (f"The context is exactly dept={MARKUP}", f"nightly {grant['GrantId']}")
    assert grant["GrantToken"] not in page.body


def test_a_deletion_shows_what_breaks_and_needs_the_name(dev, web, alias, key):
    assert "No use is recorded" in web.get(f"/keys/{key}/delete").text
    ada = dev.new_user()
    dev(f"grant create {key} {ada.arn} Encrypt")
    ada("key encrypt", key)
    page = web.get(f"/keys/{key}/delete")
    assert "1 principal used the key" in page.text
    assert [(row["Principal"], row["Operations"], row["Calls"]) for row in page.rows] == [(ada.user, "Encrypt", "1")]
    assert (facts(page)["Aliases"], facts(page)["Grants"]) == (alias, f"1 grant, for {ada.user}")

    for fields in [{"name": ""}, {"name": key}, {"name": MARKUP}, {"name": alias, "days": "6"}]:
        web.press(page, "Schedule deletion", fields, status=400)
    assert state(dev, key) == "Enabled"
    done = web.press(page, "Schedule deletion", {"name": alias, "days": "8"})
    assert "Will be deleted in 8 days" in done.text
    assert "already scheduled" in web.get(f"/keys/{key}/delete").text
    web.press(done, "Cancel deletion")
    assert state(dev, key) == "Disabled"


def test_the_commands_of_a_deletion_work(dev, web, key):
    run_commands(dev, web.get(f"/keys/{key}/delete"))
    assert state(dev, key) == "PendingDeletion"


def test_replicas(dev, web):
    key = dev("key create --multi-region")["KeyId"]
    dev("key replicate", key, OTHER_REGION)
    replica = {"Region": OTHER_REGION, "Role": "Replica", "Replication": "Up to date"}
    wait_until(lambda: replica in web.get(f"/keys/{key}/details").rows)
    page = web.get(f"/keys/{key}/delete")
    assert f"stays in {OTHER_REGION}" in facts(page)["Other Regions"]
    assert "30 days after its last replica" in web.press(page, "Schedule deletion", {"name": key}).text


def test_disabling_a_key_reaches_its_replicas(regions, dev, web):
    key = dev("key create --multi-region")["KeyId"]
    dev("key replicate", key, OTHER_REGION)
    wait_until(lambda: "Enabled" in regions.keyward("key", "show", key, region=OTHER_REGION))
    page = web.press(web.get(f"/keys/{key}/details"), "Disable the key")
    assert f"{OTHER_REGION}: disabled" in page.text and state(dev, key) == "Disabled"
    assert "Disabled" in regions.keyward("key", "show", key, region=OTHER_REGION)


def test_an_operator_sees_keys_and_changes_none(regions, dev, alias, key):
    with Console(regions.binary, as_operator(dev.env)) as console:
        web = console.client
        assert names(web.get("/keys", search=alias)) == [alias]
        for tab in ["usage", "grants", "details", "delete"]:
            page = web.get(f"/keys/{key}/{tab}")
            assert all(button["disabled"] is not None for button in page.all("main form button")), tab
            assert "Operators cannot" in page.text
        web.post(f"/keys/{key}/disable", status=403)
    assert state(dev, key) == "Enabled"


def test_a_user_with_few_permissions_gets_reasons_and_leaves_no_denial(regions, dev):
    ada = dev.new_user()
    key = dev("key create --tag secret=plan")["KeyId"]
    allowed = statement(["kms:DescribeKey", "kms:ScheduleKeyDeletion"], Principal={"AWS": ada.arn})
    dev(f"key policy put {key} -", stdin=key_policy(allowed))
    with Console(regions.binary, ada.env, cwd=regions.data) as console:
        web = console.client
        assert web.get("/keys").one("button", "Create key")["disabled"] is not None
        assert "kms:CreateKey" in web.get("/keys/new", status=403).text
        assert "keyward:GetUsage" in web.get(f"/keys/{key}/usage").text
        assert "kms:ListGrants" in web.get(f"/keys/{key}/grants").text
        page = web.get(f"/keys/{key}/details")
        assert "kms:ListResourceTags" in page.text and "secret" not in page.text
        assert page.one("button", "Disable")["disabled"] is not None and "kms:DisableKey" in page.text
        page = web.get(f"/keys/{key}/delete")
        assert "cannot tell who has used" in page.text and facts(page)["Grants"].startswith("Unknown")
        assert "kms:ListAliases" in facts(page)["Aliases"]
    ada.fails("key disable", key)
    assert [record["eventName"] for record in dev.records("DisableKey", ada.arn)] == ["DisableKey"]
    trail = dev.run("audit query --output=json --principal", ada.arn).stdout
    assert sum("AccessDenied" in line for line in trail.splitlines()) == 1


def test_a_tag_with_an_equals_sign_in_its_name_is_found(web, dev, key, alias):
    details = web.get(f"/keys/{key}/details")
    name, value = (one["name"] for one in details.one("form", "Set tag").all("input") if one["type"] == "text")
    web.press(details, "Set tag", {name: "a=b", value: "c=d"})
    for tag in [r"a\=b", r"a\=b=c=d"]:
        assert names(web.get("/keys", tag=tag)) == [alias]
        assert [one["KeyId"] for one in dev("key search --tag", tag)["Keys"]] == [key]


def test_a_browser_that_leaves_gets_no_key_without_its_alias(console, web, dev):
    fields = web.get("/keys/new").one("form", "Create key").fields() | {"description": "abandoned"}
    headers = {"Cookie": web.cookie, "Origin": console.origin, "Content-Type": FORM}
    for number in range(30):
        with contextlib.closing(http.client.HTTPConnection(console.host)) as connection:
            body = urllib.parse.urlencode(fields | {"alias": f"left-{number}"})
            connection.request("POST", "/keys/new", body, headers)
            # From 1 ms to 0.6 s, so that some leave between the two calls.
            time.sleep(0.001 * 1.25**number)
    wait_until(lambda: {len(one["Aliases"]) for one in dev("key search abandoned")["Keys"]} == {1})


def test_a_confirmation_comes_before_disabling(chromium, console, dev, key):
    with chromium.tab(console, width=400) as tab:
        page = tab.go(f"/keys/{key}/details")
        page.get_by_role("button", name="Disable", exact=True).click()
        assert tab.overflow() == 0 and state(dev, key) == "Enabled"
        page.get_by_role("button", name="Disable the key").click()
        page.get_by_text("every node of this Region rejects it").wait_for()
    assert state(dev, key) == "Disabled"


class TestTwoPersonRule:
    """The rule stays in force, so these tests are the last."""

    @pytest.fixture(scope="class")
    @classmethod
    def approve(cls, dev):
        dev(f"principal create {IAM}:user/second --kind operator --out second")
        dev("approval require --allow-gaps Destruction Access")
        second = dev.person("second")
        return lambda page: second("approval approve", page.one("a", "Show the request")["href"].split("/")[-1])

    def test_a_deletion_is_repeated_with_the_same_form(self, dev, web, approve):
        key = dev("key create")["KeyId"]
        page = web.press(web.get(f"/keys/{key}/delete"), "Schedule deletion", {"name": key, "days": "9"}, status=403)
        assert state(dev, key) == "Enabled"
        approve(page)
        assert "Will be deleted in 9 days" in web.press(page, "Schedule deletion").text

    def test_the_alias_of_a_new_key_follows_its_approval(self, dev, web, alias, approve):
        page = web.press(web.get("/keys/new"), "Create key", {"alias": alias})
        assert "created, but without its alias" in page.one(".notice.warning").text
        approve(page)
        assert web.press(page, "Add alias").title == alias
        assert dev("key show", alias)["KeyId"] == page.title
