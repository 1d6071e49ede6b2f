"""The console's list of audit records, and the verification of the trail."""

import json
import re
import shlex

import boto3
import pytest
from console_support import MARKUP, Console, as_operator, as_user
from support import REGION, wait_until
from test_access_commands import IAM, Person
from test_audit import position, start


@pytest.fixture(scope="module")
def region(binary):
    with start(binary) as region:
        yield region


@pytest.fixture(scope="module")
def env(region):
    return {**region.regions.env[REGION], "KEYWARD_ENDPOINTS": region.endpoints[0]}


@pytest.fixture(scope="module")
def dev(region, env):
    return Person(region.regions, env)


@pytest.fixture(scope="module")
def console(region, env):
    with Console(region.regions.binary, env) as console:
        yield console


@pytest.fixture
def web(console):
    return console.client


@pytest.fixture(scope="module")
def busy_key(region, env, dev):
    """A key with 120 encryptions on three nodes, between more reads than a node returns at once."""
    key = dev("key create --alias alias/busy")["KeyId"]
    secrets = {"aws_access_key_id": env["AWS_ACCESS_KEY_ID"], "aws_secret_access_key": env["AWS_SECRET_ACCESS_KEY"]}
    nodes = [
        boto3.client("kms", REGION, endpoint_url=f"http://{region.address(n, 'aws')}", **secrets) for n in (1, 2, 3)
    ]
    for number in range(120):
        nodes[number % 7 % 3].encrypt(KeyId=key, Plaintext=b"text")
        for _ in range(1100 if number == 60 else 0):
            nodes[1].describe_key(KeyId=key)
    return key


def search(web, path="/audit", **query):
    """Returns the responses for one page. It follows them as the script does."""
    responses = [web.get(path, **query)]
    while further := responses[-1].one("#records")["data-follow"]:
        responses.append(web.get(further))
    return responses


def rows(web, **query):
    return [row for response in search(web, **query) for row in response.rows]


def places(responses):
    links = [link["href"] for response in responses for link in response.all("a.record")]
    return [tuple(map(int, link.split("=")[1].split("-"))) for link in links]


def verified(web):
    """Verifies again, and returns the page with the result."""

    def finished():
        page = web.get("/audit/verification")
        return not page.one("#verification")["data-follow"] and page

    web.press(wait_until(finished), "Verify again")
    return wait_until(finished)


def test_pages_have_each_record_of_all_nodes_once_while_new_ones_arrive(region, dev, web, busy_key):
    expected = [one for one in region.query(f"--key-id {busy_key} --newest") if one["eventName"] == "Encrypt"]
    pages, path = [], "/audit?key=alias/busy"
    while path:
        responses = search(web, path)
        pages.append(places(responses))
        path = next((link["href"] for link in responses[-1].all("a", "Older")), None)
        dev("key encrypt", busy_key)
    assert [len(page) for page in pages] == [50, 50, 22]
    assert [place for page in pages for place in page][:120] == list(map(position, expected))
    assert {position(record)[0] for record in expected} == {1, 2, 3}
    assert [row["Operation"] for response in responses for row in response.rows][-2:] == ["CreateAlias", "CreateKey"]


def test_each_filter_selects_records_as_its_command_does(dev, web):
    key, ada = dev("key create --alias alias/filtered")["KeyId"], dev.new_user()
    dev("key encrypt", key)
    ada.fails("key show", key)
    dev("key disable", key)
    dev.fails("key encrypt", key)
    disabled = dev.records("DisableKey", key)[0]["eventTime"]
    for query, expected in [
        ({"principal": ada.user}, [("DescribeKey", "Denied Why?")]),
        ({"principal": ada.arn, "outcome": "denied"}, [("DescribeKey", "Denied Why?")]),
        ({"key": key, "outcome": "failure"}, [("Encrypt", "Disabled"), ("DescribeKey", "Denied Why?")]),
        ({"key": "alias/filtered", "operation": "kms:encrypt", "outcome": "success"}, [("Encrypt", "Succeeded")]),
        ({"key": key, "operation": "Encrypt", "since": disabled}, [("Encrypt", "Disabled")]),
        ({"key": key, "operation": "Encrypt", "until": disabled}, [("Encrypt", "Succeeded")]),
    ]:
        responses = search(web, web.press(web.get("/audit"), "Search", query).path)
        assert [(row["Operation"], row["Outcome"]) for one in responses for row in one.rows] == expected, query
        printed = dev.run("", *shlex.split(responses[0].commands[0])[1:], "--output=json").stdout
        assert [position(json.loads(line)) for line in printed.splitlines()] == places(responses), query
    wait_until(lambda: rows(web, principal=ada.user)[0]["Resource"] == "alias/filtered")
    assert ada.arn in web.get("/audit", principal=ada.user).one("#remarks").text
    assert "No records match" in search(web, principal="user/nobody")[-1].text


def test_reads_are_hidden_until_they_are_wanted(dev, web):
    key = dev("key create")["KeyId"]
    dev("key show", key)
    assert [row["Operation"] for row in rows(web, key=key)] == ["CreateKey"]
    shown = web.get("/audit", key=key).one("a", "Show them")["href"]
    assert "DescribeKey" in [row["Operation"] for row in rows(web, path=shown)]
    assert rows(web, key=key, operation="DescribeKey")
    assert "QueryAuditTrail" not in [row["Operation"] for row in rows(web)]
    assert not rows(web, principal="user/operator", outcome="failure", operation="CheckPermissions")
    assert "QueryAuditTrail" in [row["Operation"] for row in rows(web, reads="shown")]


def test_a_row_opens_its_request_and_its_whole_record(dev, web):
    key = dev("key create --description", MARKUP + "\u202e")["KeyId"]
    dev.fails("key show", MARKUP)
    [record] = dev.records("CreateKey", key)
    [row] = [row for response in search(web, key=key) for row in response.all("tbody tr")]
    assert row.one("a.operation")["href"] == f"/audit/requests/{record['requestID']}"
    shown = web.get(row.one("a.record")["href"]).one(".listing").raw_text
    assert "\u202e" not in shown
    whole = json.loads(shown.replace("\\u{202e}", "\\u202e"))
    assert (whole["eventID"], whole["requestParameters"]["description"]) == (record["eventID"], MARKUP + "\u202e")
    assert rows(web, operation="DescribeKey", outcome="failure")[0]["Resource"] == MARKUP


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        ({"key": "1234"}, 400, "whole key id"),
        ({"key": "alias/none"}, 404, "deleted alias"),
        ({"key": "x" * 3000}, 400, "2048 bytes"),
        ({"principal": MARKUP}, 400, "user/NAME"),
        ({"operation": "Get*"}, 400, "whole name"),
        ({"outcome": "fine"}, 400, "success, failure, denied or waiting"),
        ({"since": "yesterday"}, 400, "2026-11-25 14:30"),
        ({"since": "2026-01-02", "until": "2026-01-02"}, 400, "earlier than"),
        ({"after": "1-x"}, 400, "position"),
        ({"_rows": "51"}, 400, "0 to 50"),
        ({"record": "1"}, 400, "1-5210"),
        ({"record": f"1-{2**64 - 2}"}, 404, "has no record"),
    ],
)
def test_bad_filters_are_explained(web, query, status, text):
    assert text in web.get("/audit", status=status, **query).text


def test_each_credential_gets_a_useful_page(region, env, busy_key):
    with Console(region.regions.binary, as_user(env)) as console:
        page = console.client.get("/audit")
        assert "--operator-cert" in page.text and page.one("form.filters")["action"] == "/audit/requests"
        console.client.get("/audit/verification", status=403)
        console.client.post("/audit/verify", status=403)
    with Console(region.regions.binary, as_operator(env)) as console:
        assert len(rows(console.client, key="alias/busy", principal=f"{IAM}:user/dev")) == 50
        wait_until(lambda: "The trail verifies" in console.client.get("/audit").text)


def test_a_changed_record_is_reported(region, web, busy_key):
    page = verified(web)
    assert [row["Result"] for row in page.rows] == ["Intact"] * 3
    assert re.search(r"verifies: [\d,]+ records on 3 nodes", web.get("/audit").text)
    file = region.segments(2)[0]
    original = file.read_bytes()
    offset = original.index(b'"DescribeKey"')
    with file.open("r+b", buffering=0) as changed:
        try:
            changed.seek(offset), changed.write(b'"DescribeKez"')
            page = verified(web)
            assert [row.get("Result") for row in page.rows[:3]] == ["Intact", "Broken", "Intact"]
            assert page.rows[3]["File"] == str(file)
            last = search(web, operation="Decapsulate")[-1]
            assert "node 2 was changed or is damaged" in last.one("#verification").text
            assert file.name in last.one(".gaps").text and "could be searched" in last.one(".empty").text
        finally:
            changed.seek(offset), changed.write(b'"DescribeKey"')
    assert "The trail verifies" in verified(web).text


def test_a_search_goes_on_by_itself_while_a_node_is_slow(region, console, web, chromium, busy_key):
    expected = places(search(web, key=busy_key))
    with chromium.tab(console, width=400) as tab:
        held = []
        tab.page.route("**/*_rows=*", lambda route: route.continue_() if held == [None] else held.append(route))
        region.regions.fault("pause", f"{REGION}/3")
        try:
            wait_until(lambda: tab.go(f"/audit?key={busy_key}") and "Searching" in tab.text())
            wait_until(lambda: tab.text() and held)
        finally:
            region.regions.fault("heal")
        wait_until(lambda: places(search(web, key=busy_key)) == expected)
        page, route, held[:] = tab.page, held[-1], [None]
        route.continue_()
        tab.settle()
        links = page.locator("a.record").evaluate_all("all => all.map(link => link.search)")
        assert links == [f"?record={node}-{sequence}" for node, sequence in expected]
        assert tab.overflow() == 0


def test_a_node_that_is_down_is_named_and_its_records_come_later(region, web, busy_key):
    query = {"key": busy_key, "operation": "Encrypt"}
    with region.down(3):
        responses = search(web, **query)
        assert {node for node, _ in places(responses)} == {1, 2}
        assert "node 3 does not respond" in responses[-1].one(".gaps").text
        assert "node 3 could not be checked" in verified(web).one("#verification").text
    seen = places(responses)
    while older := responses[-1].all("a", "Older"):
        responses = search(web, older[0]["href"])
        seen += places(responses)
    assert sorted(seen) == sorted(map(position, region.query(f"--key-id {busy_key} --event Encrypt")))


def test_retention_and_summaries_are_stated_as_the_command_does(region, env, dev, web):
    ada = dev.new_user()
    with region.down(3):
        text = re.sub(r"(?m)^budget_bytes = .*", "budget_bytes = 4096", region.config(3).read_text())
        region.config(3).write_text(re.sub(r"segment_bytes = \d+", "segment_bytes = 4096\nkeep_bytes = 40000", text))
    ada.env["KEYWARD_ENDPOINTS"] = region.endpoints[2]

    def stated():
        ada.fails("key encrypt", region.key)
        region.use(3)
        text = search(web, key=region.key, operation="Decapsulate")[-1].text
        return "retention has removed records 1 to" in text and "node 3 only counted some calls" in text

    wait_until(stated)
    assert not search(web, since="2999-01-01")[-1].all(".gaps")
    assert "retention has removed" in verified(web).one(".gaps").text
