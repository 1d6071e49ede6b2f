"""The main journeys through the web console, in Chromium."""

import json
import os
import re
import subprocess

import pytest
from botocore.exceptions import ClientError
from console_sample import IAM, Sample, document, statement
from console_support import MARKUP, Console, as_operator, as_principal, crawl, segment
from playwright.sync_api import expect
from support import REGION, TIMEOUT_SECONDS, Regions
from test_access_commands import Person

expect.set_options(timeout=TIMEOUT_SECONDS * 1000 / 4)
# The words that begin a command which changes nothing.
READS = re.compile(
    r"(key (search|access|list|tags|rotations|who-can|last-usage|replication|policy show|deletion status)"
    r"|audit (query|verify)|explain|diagnose|usage|policy (simulate|lint|show|preview)|principal search|quota usage"
    r"|\S+ (list|show|status)|quota budget list)\b"
)


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture(scope="module")
def sample(regions):
    return Sample(regions)


@pytest.fixture(scope="module")
def console(sample):
    with Console(sample.regions.binary, sample.env) as console:
        yield console


def console_of(sample, name):
    return Console(sample.regions.binary, as_principal(sample.env, sample.files(name)))


def new_key(sample, alias, **parameters):
    key = sample.kms.create_key(**parameters)["KeyMetadata"]
    sample.kms.create_alias(AliasName=f"alias/{alias}", TargetKeyId=key["KeyId"])
    return key["KeyId"]


def link(page, name):
    return page.get_by_role("link", name=name, exact=True)


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def search_audit(page, key, **filters):
    """Returns the rows that the audit trail has for a key."""
    link(page.get_by_label("Sections"), "Audit").click()
    page.get_by_role("search").get_by_label("Key").fill(key)
    if "operation" in filters:
        page.get_by_label("Operation").fill(filters["operation"])
    if "outcome" in filters:
        page.get_by_label("Outcome").select_option(filters["outcome"])
    button(page, "Search").click()
    page.wait_for_url("**key=*")
    return page.locator("#records tbody tr")


def test_find_out_why_a_call_was_denied_and_fix_the_policy(chromium, console, sample, dev):
    arn = sample.iam.create_user(UserName="refunds")["User"]["Arn"]
    refunds = dev.aws("kms", sample.iam.create_access_key(UserName="refunds")["AccessKey"])
    statements = [
        statement("Account", "kms:*", principal=f"{IAM}:root"),
        statement("Refunds", ["kms:Encrypt", "kms:Decrypt"], principal=arn),
        statement("Freeze", "kms:Decrypt", effect="Deny", principal=arn),
    ]
    key = new_key(sample, "refunds", Policy=document(*statements))
    blob = refunds.encrypt(KeyId=key, Plaintext=b"refund")["CiphertextBlob"]
    with pytest.raises(ClientError, match="AccessDenied") as denial:
        refunds.decrypt(CiphertextBlob=blob)
    request = denial.value.response["ResponseMetadata"]["RequestId"]

    with chromium.tab(console, signed_in=False) as tab:
        page = tab.page
        page.goto(console.new_address())
        assert page.url == f"{console.origin}/" and page.evaluate("document.cookie") == ""
        rows = search_audit(page, "alias/refunds", outcome="denied")
        expect(rows).to_have_count(1)
        expect(rows).to_contain_text("user/refunds")
        rows.locator(f"a[href*='{request}']").first.click()

        expect(page.locator("h1")).to_have_text("Decrypt was denied")
        explanation = page.url
        marked = "".join(page.locator(".listing .bad").all_inner_texts())
        assert '"Freeze"' in marked and '"Refunds"' not in marked
        expect(page.locator("main")).to_contain_text("It would still be denied")

        page.locator("main a[href*='/policy']").first.click()
        editor = page.get_by_role("textbox", name="Key policy")
        assert json.loads(editor.input_value())["Statement"] == statements
        editor.fill(document(*statements[:2]).replace('"Allow"', '"Permit"', 1))
        button(page, "Review changes").click()
        expect(page.locator("main")).to_contain_text("Correct the error")
        expect(button(page, "Save policy")).to_have_count(0)

        editor.fill(document(*statements[:2]))
        button(page, "Review changes").click()
        expect(page.locator("section", has_text="Who gains and who loses")).to_contain_text(
            re.compile(r"user/refunds.*Gains.*Decrypt", re.DOTALL | re.IGNORECASE)
        )
        with pytest.raises(ClientError, match="AccessDenied"):
            refunds.decrypt(CiphertextBlob=blob)
        button(page, "Save policy").click()
        expect(page.locator("#done")).to_have_text("The key policy was saved.")

        assert refunds.decrypt(CiphertextBlob=blob)["Plaintext"] == b"refund"
        page.goto(explanation)
        expect(page.locator("main")).to_contain_text("A simulation allows it now")
        expect(search_audit(page, key, operation="Decrypt", outcome="success")).to_contain_text(["user/refunds"])
        expect(search_audit(page, key, operation="PutKeyPolicy")).to_contain_text(["user/dev"])


def test_a_second_person_approves_a_deletion(chromium, sample, dev):
    key = new_key(sample, "old-receipts")
    sample.kms.encrypt(KeyId=key, Plaintext=b"receipt")
    sample.iam.attach_user_policy(UserName="maria", PolicyArn="arn:aws:iam::aws:policy/KeywardAccessAuditor")

    def state():
        return sample.kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"]

    with (
        console_of(sample, "maria") as marias,
        console_of(sample, "second") as seconds,
        chromium.tab(marias) as maria,
        chromium.tab(seconds) as second,
    ):
        page = maria.go("/keys")
        link(page, "alias/old-receipts").click()
        link(page, "Delete").click()
        expect(page.locator("#acting")).to_have_text("Acting as user/maria")
        expect(page.locator("tbody tr", has_text="user/dev").first).to_contain_text("Encrypt")

        def schedule(name, status):
            page.get_by_label("Waiting period in days").fill("10")
            page.get_by_label("To confirm").fill(name)
            with maria.expecting(status), page.expect_navigation() as navigation:
                button(page, "Schedule deletion").click()
            assert navigation.value.status == status

        schedule("alias/receipts", 400)
        schedule("alias/old-receipts", 403)
        expect(page.locator("main")).to_contain_text("A second person must approve this")
        request = link(page, "Show the request").get_attribute("href")
        assert state() == "Enabled"
        own = marias.client.get(request)
        assert not [one for one in own.all("button", "Approve") if one["disabled"] is None]

        approver = second.go("/approvals")
        approver.locator("tbody tr", has_text="alias/old-receipts").get_by_text("ScheduleKeyDeletion").click()
        assert approver.url == seconds.origin + request
        expect(approver.locator("main")).to_contain_text(re.compile(r"user/maria.*pendingWindowInDays\s*10", re.DOTALL))
        button(approver, "Approve").click()
        expect(approver.locator("#done")).to_contain_text("pproved")
        assert state() == "Enabled"

        schedule("alias/old-receipts", 200)
        assert state() == "PendingDeletion"
        expect(search_audit(approver, key, operation="ScheduleKeyDeletion")).to_contain_text(["user/maria"] * 2)

    [decision] = dev.records("ApproveRequest", request.split("/")[-1])
    assert decision["userIdentity"]["arn"] == f"{IAM}:user/second"
    [deletion] = [record for record in dev.records("ScheduleKeyDeletion", key) if "errorCode" not in record]
    assert deletion["userIdentity"]["arn"] == f"{IAM}:user/maria"


def test_a_link_from_another_site_needs_no_new_address(chromium, console):
    with chromium.tab(console) as tab:
        tab.page.set_content(f'<a href="{console.origin}/approvals">A link in a ticket</a>')
        with tab.expecting(403):
            link(tab.page, "A link in a ticket").click()
            link(tab.page, "Continue").click()
        expect(tab.page.locator("h1")).to_have_text("Approvals")


def test_create_find_and_disable_a_key_with_the_keyboard_alone(chromium, console, sample):
    focused = """() => {
        const element = document.activeElement, style = getComputedStyle(element);
        const name = element.name && element.tagName !== "BUTTON" ? element.name : element.innerText.trim();
        return [name, element === document.body || style.outlineStyle !== "none" || style.boxShadow !== "none"];
    }"""
    with chromium.tab(console) as tab:
        page, keyboard = tab.go("/simulator"), tab.page.keyboard

        def reach(wanted):
            passed = []
            while wanted not in passed:
                assert len(passed) < 60, passed
                keyboard.press("Tab")
                name, is_visible = page.evaluate(focused)
                assert is_visible, f"{page.url}: the focus on {name!r} cannot be seen"
                passed.append(name)

        def enter():
            with page.expect_navigation():
                keyboard.press("Enter")

        for name in ["Keys", "Create key"]:
            reach(name)
            enter()
        reach("Skip to the content")
        keyboard.press("Enter")
        reach("alias")
        keyboard.type("alias/typed")
        enter()
        expect(page.locator("h1")).to_have_text("alias/typed")

        reach("Keys")
        enter()
        keyboard.press("/")
        keyboard.type("typed")
        enter()
        expect(page.locator("tbody tr")).to_have_count(1)
        reach("alias/typed")
        enter()
        reach("Disable")
        keyboard.press("Enter")
        reach("Disable the key")
        enter()
    assert sample.kms.describe_key(KeyId="alias/typed")["KeyMetadata"]["KeyState"] == "Disabled"


@pytest.fixture(scope="module")
def marked(sample, dev):
    """Puts markup and long words into each text that accepts them. Returns paths that must show the markup."""
    kms, iam, word = sample.kms, sample.iam, "w" * 150
    text = MARKUP + word
    path = "/" + MARKUP.replace(" ", "/") + word + "/"
    user = iam.create_user(UserName="u" * 64, Path=path)["User"]
    condition = {"StringNotEquals": {f"kms:EncryptionContext:{text}": text}}
    trust = document({"Effect": "Allow", "Principal": {"AWS": user["Arn"]}, "Action": "sts:AssumeRole"})
    role = iam.create_role(RoleName="r" * 64, Path=path, Description=text, AssumeRolePolicyDocument=trust)["Role"]
    allowed = document(statement("Own", "kms:*", Condition=condition))
    iam.put_user_policy(UserName=user["UserName"], PolicyName="p" * 128, PolicyDocument=allowed)
    policy = document(
        statement("Account", "kms:*", principal=f"{IAM}:root"),
        statement(f"Allow{text}", "kms:*", principal=user["Arn"], Condition=condition),
        statement(f"Deny{text}", "kms:Encrypt", effect="Deny", principal=user["Arn"], Condition=condition),
    )
    key = new_key(sample, "a" * 250, Description=text, Policy=policy, Tags=[{"TagKey": "k" * 128, "TagValue": word}])
    constraints = {"EncryptionContextSubset": {text: text}}
    grantee = iam.create_user(UserName="g" * 64)["User"]["Arn"]
    kms.create_grant(KeyId=key, Name=word, GranteePrincipal=grantee, Operations=["Decrypt"], Constraints=constraints)
    # These take no markup, so no page can get any from them.
    for call, parameters in [
        (kms.create_alias, {"AliasName": f"alias/{MARKUP}", "TargetKeyId": key}),
        (kms.create_grant, {"KeyId": key, "Name": MARKUP, "GranteePrincipal": grantee, "Operations": ["Decrypt"]}),
        (iam.create_user, {"UserName": "<b>"}),
        (iam.tag_user, {"UserName": user["UserName"], "Tags": [{"Key": "a", "Value": MARKUP}]}),
    ]:
        with pytest.raises(ClientError, match="Validation|Invalid"):
            call(**parameters)
    kms.tag_resource(KeyId=key, Tags=[{"TagKey": MARKUP, "TagValue": text}])

    caller = dev.aws("kms", iam.create_access_key(UserName=user["UserName"])["AccessKey"])
    caller.meta.events.register("before-send", lambda request, **_: request.headers.update({"User-Agent": text}))
    caller.generate_data_key(KeyId=key, KeySpec="AES_256", EncryptionContext={MARKUP: text})
    with pytest.raises(ClientError, match="AccessDenied") as denial:
        caller.encrypt(KeyId=key, Plaintext=b"text", EncryptionContext={MARKUP: text})
    request = denial.value.response["ResponseMetadata"]["RequestId"]
    with pytest.raises(ClientError):
        caller.describe_key(KeyId=text)
    approval = dev.asks(f"role create approved --description={MARKUP.replace(' ', '/')}{word} --trust -", stdin=trust)

    value, own = segment(text), f"/keys/{key}"
    searches = ["/keys?search=", "/keys?tag=", f"{own}?search=", "/identities?search=", "/quotas?search="]
    searches += [f"/audit?{name}=" for name in ["key", "principal", "operation", "since"]]
    searches += ["/audit/requests?id=", f"/simulator?action=kms:Encrypt&key={key}&principal="]
    return [
        *(own + tab for tab in ["", "/policy", "/grants", "/details", "/delete"]),
        *(f"/identities/{segment(one['Arn'])}" for one in [user, role]),
        *(search + value for search in searches),
        f"/audit?key={key}",
        f"/audit/requests/{request}",
        f"/approvals/{approval}",
        f"/keys/{value}",
        f"/identities/{value}",
    ]


@pytest.fixture(scope="module")
def pages(console, sample, marked):
    """Pages with markup, and one page of every view that links lead to."""
    return list(crawl(console.client, *marked, "/", f"/keys/{sample.keys['card-vault'].split('/')[1]}"))


def test_markup_is_shown_as_text(pages, marked):
    for page in pages[: len(marked)]:
        shown = page.one("main").raw_text + "".join(one["value"] or "" for one in page.all("input"))
        assert "<script>alert(2)</script>&amp;" in shown, page.path


def test_no_link_leads_to_an_error(pages, marked):
    assert [page.path for page in pages[len(marked) :] if page.status != 200 and "alert" not in page.path] == []


def test_every_page_runs_without_errors_and_fits_the_window(chromium, console, pages):
    unnamed = """() => [...document.querySelectorAll("input:not([type=hidden]), select, textarea")]
        .filter((field) => !field.labels.length && !field.ariaLabel).map((field) => field.name)"""
    faults = []
    with chromium.tab(console, dark=True) as tab:
        for page in pages:
            tab.go(page.path, page.status)
            tab.settle()
            tab.check()
            faults += [f"{page.path}: the field {name} has no label" for name in tab.page.evaluate(unnamed)]
            for width in [400, 900, 1920]:
                tab.page.set_viewport_size({"width": width, "height": 900})
                if overflow := tab.overflow():
                    faults.append(f"{overflow} px too wide for {width} px: {page.path}")
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize("who", ["operator", "maria", "priya", "tom"])
def test_browsing_with_fewer_permissions_leaves_no_denials(sample, dev, who):
    env = as_operator(sample.env) if who == "operator" else as_principal(sample.env, sample.files(who))

    def denials():
        lines = dev.run(f"audit query --output=json --outcome=denied --limit=1000 --principal={IAM}:user/{who}").stdout
        return [json.loads(line)["eventName"] for line in lines.splitlines() if '"eventName"' in line]

    before = denials()
    with Console(sample.regions.binary, env) as console:
        for page in crawl(console.client, "/"):
            assert page.status in (200, 403) or "alert" in page.path, f"{page.path}: {page.text}"
            assert who in page.one("#acting").text
    assert denials() == before


def test_the_commands_of_the_pages_work(pages, sample, tmp_path):
    shown = [page for page in pages if page.status == 200]
    assert [page.path for page in shown if not page.commands] == []
    (tmp_path / "policy.json").write_text(document(statement("Account", "kms:*", principal=f"{IAM}:root")))
    (tmp_path / "keyward").symlink_to(sample.regions.binary)
    path = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    faults = []
    for command in sorted({command for page in shown for command in page.commands}):
        is_read = READS.match(command.removeprefix("keyward ")) and not re.search("REQUEST.ID|PRINCIPAL", command)
        # Without a Region, a command that would change something ends after its arguments are parsed.
        env = (sample.env if is_read else {}) | path
        result = subprocess.run(
            ["bash", "-c", command],
            env=env,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            input="",
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        is_unparsed = "Usage:" in result.stderr or "try '--help'" in result.stderr or result.returncode == 127
        # `diagnose`, `policy lint` and `policy simulate` report their findings with the status 1.
        if is_unparsed or (
            is_read and (result.returncode > 1 or result.stderr.startswith("error:") and not result.stdout)
        ):
            faults.append(f"{command}: {result.stderr}")
    assert not faults, "\n".join(faults)
