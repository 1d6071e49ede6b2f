"""The console's overview, quotas and cost, against a Region of three nodes that is linked to another one."""

import shlex

import boto3
import botocore.config
import botocore.exceptions
import pytest
from console_support import MARKUP, Console, as_operator, as_user
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import Person

KEYS, CALLS, DAILY_LIMIT = 52, 7, 10


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3") as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture(scope="module")
def kms(dev):
    return boto3.client(
        "kms",
        REGION,
        endpoint_url=dev.env["AWS_ENDPOINT_URL_KMS"],
        aws_access_key_id=dev.env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=dev.env["AWS_SECRET_ACCESS_KEY"],
        config=botocore.config.Config(retries={"total_max_attempts": 1}),
    )


@pytest.fixture(scope="module")
def stranger(dev, kms):
    """Creates the keys, and uses one of them. Returns a user without permissions, who was denied once."""
    keys = [kms.create_key()["KeyMetadata"]["KeyId"] for _ in range(KEYS)]
    # Reports are sorted by ARN, so only a ranking puts this key first.
    kms.create_alias(AliasName="alias/busy", TargetKeyId=max(keys))
    kms.rotate_key_on_demand(KeyId=max(keys))
    for _ in range(CALLS):
        kms.encrypt(KeyId="alias/busy", Plaintext=b"text")
    stranger = dev.new_user()
    stranger.fails("key show alias/busy")
    return stranger


@pytest.fixture(scope="module")
def console(regions, stranger):
    with Console(regions.binary, as_operator(regions.env[REGION])) as console:
        yield console


def part(console, path, name, **query):
    """Fetches a part as the script does. The whole page lacks it if the machine is slow."""
    return console.client.get(path, part=name, **query)


def rows(element):
    return [{cell["data-label"]: cell.text for cell in row.all("td")} for row in element.all("tbody tr")]


def figure(page, label):
    [stat] = [stat for stat in page.all(".stat") if stat.one(".label").text == label]
    return stat.one(".value").text


def picture_with(console, *texts):
    def fetch():
        page = part(console, "/", "region")
        return all(text in page.text for text in texts) and page

    return wait_until(fetch)


def test_the_picture_has_the_nodes_and_the_link(console, dev):
    page = picture_with(console, "Healthy", "Linked")
    assert sorted(badge.text for badge in page.all(".nodes .badge")) == ["Follower", "Follower", "Leader"]
    version = dev.run("--version").stdout.split()[1]
    assert len(page.all(".nodes .node", f"v{version}")) == len(page.all(".root", "Root file:")) == 3
    assert f"{KEYS} keys" in page.text and OTHER_REGION in page.one(".links").text
    assert page.one("#region")["data-after"] == "60000"


def test_the_chart_has_the_figures_of_the_command(console, dev):
    for period in ["24h", "7d", "30d", "90d"]:
        page = part(console, "/", "calls", period=period)
        total = dev("", *shlex.split(page.commands[-1])[1:])["Total"]
        assert (figure(page, "Calls"), figure(page, "Denied")) == (str(total["Calls"]), "1")
        counted = [int(value) for row in page.rows for name, value in row.items() if name != "Time"]
        assert sum(counted) == total["Calls"] > KEYS + CALLS
    link = part(console, "/", "calls").one("a", "See why")["href"]
    wait_until(lambda: "DescribeKey" in console.client.get_whole(link).one("main").text)


def test_the_checks_are_those_of_diagnose_and_come_later(console, dev):
    link = console.client.get("/").one("#checks")["data-follow"]
    findings = dev("diagnose", status=1)["Findings"]
    shown = console.client.get(link).all(".findings li")
    assert len(shown) == len(findings)
    assert shown[0].text.startswith("Problem recovery-key: there is none")


def test_cost_is_ranked_and_paged(console):
    page = part(console, "/cost", "ranking")
    assert page.rows[0]["Key"] == "alias/busy" and len(page.rows) == 50
    link = page.one("a", "Next page")["href"]
    rest = console.client.get(link, part="ranking")
    assert len({row["Key"] for row in page.rows + rest.rows} - {"(no key)"}) == KEYS
    assert not rest.all("a", "Next page")
    operations = part(console, "/cost", "ranking", by="operation").rows
    assert (operations[0]["Operation"], operations[0]["Calls"]) == ("CreateKey", str(KEYS))
    assert part(console, "/cost", "ranking", by="principal").rows[0]["Principal"] == "user/dev"
    assert [row["Account"] for row in part(console, "/cost", "ranking", by="account").rows] == [ACCOUNT]


def test_quotas_show_windows_rates_and_budgets(console, dev, kms):
    assert "No quota is set" in part(console, "/quotas", "limits").text
    dev(f"quota set --each-principal --covers ListAliases --limit {DAILY_LIMIT}/d")
    dev(f"quota set --account {ACCOUNT} --covers symmetric-crypto --limit 900/s")
    assert "900 a second" in part(console, "/quotas", "limits").text
    with pytest.raises(botocore.exceptions.ClientError, match="ThrottlingException"):
        for _ in range(2 * DAILY_LIMIT + 1):
            kms.list_aliases()

    def measured():
        for _ in range(5):
            kms.generate_random(NumberOfBytes=1)
        page = part(console, "/quotas", "limits", search="SYMMETRIC account")
        return page.all(".chart tbody tr") and page

    page = wait_until(measured)
    assert "Limit 900/s" in page.one(".legend").text
    assert 0 < float(rows(page.one(".chart"))[0]["Admitted"].removesuffix("/s")) < 900
    [daily] = part(console, "/quotas", "limits", search="listaliases").rows
    assert (daily["Holder"], daily["Limit"], daily["Throttled"]) == ("user/dev", f"{DAILY_LIMIT} a day", "1")
    assert daily["Used"] == f"{int(daily['Calls']) * 100 // DAILY_LIMIT} %"
    assert "No limit matches" in part(console, "/quotas", "limits", search=MARKUP).text
    assert [row["Throttled"] for row in part(console, "/quotas", "throttled").rows] == ["1"]
    dev(f"quota budget set --account {ACCOUNT} --limit 64MiB")
    budgets = part(console, "/quotas", "budgets", search=ACCOUNT).rows
    assert budgets[-1]["Account"] == ACCOUNT and budgets[-1]["Memory"].endswith("of 64 MiB")


@pytest.mark.parametrize(
    ("path", "query", "message"),
    [
        ("/", {"period": MARKUP}, "24h, 7d, 30d or 90d"),
        ("/", {"part": MARKUP}, "region, calls, checks, approvals"),
        ("/cost", {"by": "hour"}, "key, principal, operation or account"),
        ("/cost", {"after": "5000"}, "below 5000"),
        ("/quotas", {"after": "-1"}, "number of a row"),
        ("/quotas", {"search": "x" * 2049}, "at most 2048 bytes"),
    ],
)
def test_a_wrong_address_names_what_is_allowed(console, path, query, message):
    assert message in console.client.get(path, status=400, **query).text


def test_a_user_sees_what_is_allowed_and_leaves_no_denial(regions, dev, stranger):
    with Console(regions.binary, as_user(dev.env)) as console:
        assert "You are user/dev" in part(console, "/", "region").text
        assert figure(part(console, "/", "calls"), "Denied") == "1"
        assert "for operators" in part(console, "/quotas", "limits").text
    with Console(regions.binary, stranger.env, cwd=regions.data) as console:
        assert "Who can use this key?" in console.client.get("/").text
        assert "KeywardAccessAuditor" in part(console, "/", "calls").text
        assert "KeywardAccessAuditor" in console.client.get("/cost", status=403).text
        console.client.get("/quotas")
    denied = dev.run(f"audit query --output=json --outcome denied --principal {stranger.arn}").stdout
    assert len(denied.splitlines()) == 1, denied


def test_the_pages_fit_a_phone_and_the_script_completes_them(console, chromium):
    with chromium.tab(console, width=400) as tab:
        for path in ["/quotas", "/cost", "/"]:
            page = tab.go(path)
            tab.settle()
            assert tab.overflow() == 0, path
        assert "checks passed" in tab.text()
        page.locator(".slot").last.hover()
        assert "Denied" in page.locator(".tip:visible").inner_text() and tab.overflow() == 0
        page.get_by_label("Who can use this key?").fill("busy")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="alias/busy").wait_for()


def test_the_page_does_not_wait_for_nodes_that_hang(console, regions):
    try:
        for node in [1, 2, 3]:
            regions.fault("pause", f"{REGION}/{node}")
        wait_until(lambda: "Asking the Region" in console.client.get("/").one("#calls").text)
    finally:
        regions.fault("heal")
    picture_with(console, "Healthy")


def test_faults_are_named_with_what_to_do(console, regions):
    try:
        regions.fault("down", OTHER_REGION)
        regions.fault("down", f"{REGION}/3")
        page = picture_with(console, "Degraded", "Leader", f"The link to {OTHER_REGION} is down")
        assert "node 3 does not respond" in page.text and "Start the nodes that are down" in page.text
        assert "Node 3" in page.one(".nodes .node.bad").text and "Receiving: unknown" in page.text
        assert page.one("#region")["data-after"] == "5000"

        regions.fault("down", f"{REGION}/2")
        page = picture_with(console, "The Region serves no calls")
        assert "only 1 of 3 voters respond" in page.text and "keyward cluster recover" in page.text
        with Console(regions.binary, as_user(regions.env[REGION])) as of_user:
            wait_until(lambda: "need a Region that serves" in part(of_user, "/", "region").text)

        regions.fault("down", f"{REGION}/1")
        picture_with(console, "The Region does not respond", "Check that the nodes run")
    finally:
        regions.fault("heal")
    picture_with(console, "Healthy")
