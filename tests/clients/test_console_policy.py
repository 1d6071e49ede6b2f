"""The console's pages about access to a key: who can beside who did, and the policy editor."""

import json
import shlex

import pytest
from console_support import MARKUP, Console, as_operator, as_user
from support import REGION, Regions
from test_access_commands import IAM, Person, key_policy, policy, statement

REVIEW, SAVE = "Review changes", "Save policy"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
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


@pytest.fixture(scope="module")
def people(dev):
    """Three users without permissions."""
    return [dev.new_user() for _ in range(3)]


class Key:
    def __init__(self, dev, *statements):
        self.dev, self.id = dev, dev("key create")["Arn"].split("/")[-1]
        self.access, self.editor = f"/keys/{self.id}", f"/keys/{self.id}/policy"
        if statements:
            self.put(key_policy(*statements))

    def put(self, text):
        self.dev.run(f"key policy put {self.id} -", stdin=text)

    def stored(self):
        return json.loads(self.dev.run(f"key policy show {self.id}").stdout)

    def encrypt(self, person, status=0):
        person.run(f"key encrypt {self.id}", status=status)


def allow(person, action, **more):
    return statement(action, Principal={"AWS": person.arn}, **more)


def console_of(person):
    return Console(person.regions.binary, person.env, cwd=person.regions.data)


def typed(text):
    return {"policy": text.replace("\n", "\r\n")}


def text_of(page):
    return page.one("textarea").raw_text.removeprefix("\n")


def line_of(text, part):
    return text[: text.index(part)].count("\n") + 1


def names(page):
    return {link.text for link in page.all("tbody a.name")}


def review(web, key, text):
    return web.press(web.get(key.editor), REVIEW, typed(text))


@pytest.fixture(scope="module")
def busy(dev, people):
    """A key that the first person uses, the second only could use, and the third was denied."""
    user, idle, outsider = people
    condition = {"StringEquals": {"kms:EncryptionContext:app": MARKUP}}
    key = Key(
        dev, allow(user, ["kms:Encrypt", "kms:Decrypt"], Sid=MARKUP), allow(idle, "kms:Decrypt", Condition=condition)
    )
    for person, status in [(user, 0), (user, 0), (outsider, 3)]:
        key.encrypt(person, status)
    return key


def test_what_a_principal_can_do_stands_beside_what_it_did(web, busy, people):
    page = web.get(busy.access)
    user, idle, outsider = (page.one("tbody tr", person.user) for person in people)
    assert [chip.text for chip in user.all(".chip.used")] == ["Encrypt"]
    assert [chip.text for chip in user.all(".chip.unused")] == ["Decrypt"]
    assert "Encrypt 2 calls" in user.text
    assert idle.one(".chip.unused").text == "Decrypt*"
    assert idle.one(".badge.warning")
    assert "Nothing directly" in outsider.text
    assert [figure.text for figure in page.all(".figures strong")] == ["3", "1", "2", "1"]

    assert "kms:Encrypt" in web.get(user.one(".chip.used")["href"]).text
    assert len(web.get(outsider.one("a", "1 denied")["href"]).rows) == 1
    editor = web.get(user.one(".reasons a")["href"])
    marked = [int(line["id"].removeprefix("line-")) for line in editor.all(".gutter .info")]
    assert line_of(text_of(editor), people[0].arn) in marked
    assert line_of(text_of(editor), people[1].arn) not in marked


def test_filters_combine_and_the_command_shows_the_same(web, dev, busy, people):
    user, idle, outsider = (person.user for person in people)
    for show, expected in [("used", {user}), ("unused", {idle, dev.user}), ("denied", {outsider})]:
        assert names(web.get(busy.access, show=show)) == expected
    page = web.press(web.get(busy.access, show="unused", period="7d"), "Search", {"search": idle})
    assert names(page) == {idle}
    assert "Did, in 7 days" in page.rows[0]
    printed = dev.run("", *shlex.split(page.commands[0])[1:]).stdout
    assert idle in printed and dev.user not in printed
    assert "No principal matches" in web.get(busy.access, search=MARKUP).text
    for query in [{"show": "some"}, {"period": "1y"}, {"after": "nonsense"}, {"search": "x" * 257}]:
        web.get(busy.access, status=400, **query)


def test_each_side_needs_its_own_permission(dev, busy, people):
    reader = dev.new_user()

    def permit(*actions):
        dev.run(f"policy put reading {reader.user} -", stdin=policy(statement(["kms:DescribeKey", *actions])))

    with console_of(reader) as console:
        permit()
        assert "KeywardAccessAuditor" in console.client.get(busy.access).text
        permit("keyward:WhoCan")
        page = console.client.get(busy.access)
        assert list(page.rows[0]) == ["Principal", "Can"]
        assert "Who did is not shown" in page.text
        assert not page.all(".unused") and not page.all("tbody .badge")
        console.client.get(busy.access, show="unused", status=403)
        permit("keyward:GetUsage")
        page = console.client.get(busy.access)
        assert "Who can is not shown" in page.text
        assert people[0].user in names(page) and people[1].user not in names(page)
    assert reader.user not in dev.run(f"key access {busy.id} --show denied").stdout


def test_a_review_shows_gains_and_losses_and_saves_nothing(web, busy, people):
    user, idle, outsider = people
    before = busy.stored()
    page = review(web, busy, key_policy(allow(user, "kms:Decrypt", Sid=MARKUP), allow(outsider, "kms:Encrypt")))
    changes = [change.text for change in page.all(".changes li")]
    assert changes[0].startswith(f"{user.user} Calls would fail") and "Encrypt, used" in changes[0]
    assert "Gains" in page.one(".changes li", outsider.user).text
    assert not page.one(".changes li", idle.user).all(".bad")
    assert len(changes) == 3
    assert "1 principal would lose access that is in use" in page.text
    assert outsider.arn in page.one(".listing .good", "AWS").text
    assert busy.stored() == before


def test_only_the_reviewed_text_is_saved(web, dev, people):
    key = Key(dev)
    opened = web.get(key.editor)
    assert text_of(opened).count("\n") > 10 and json.loads(text_of(opened)) == key.stored()
    assert "There is nothing to save" in web.press(opened, REVIEW).text
    first, second = (key_policy(allow(person, "kms:Encrypt")) for person in people[:2])
    page = web.press(review(web, key, first), SAVE, typed(second), status=409)
    assert "Nothing was saved" in page.text and page.one(".changes li", people[1].user)
    key.encrypt(people[1], status=3)
    assert text_of(web.press(page, SAVE)) == second
    key.encrypt(people[1])


def test_errors_and_lint_name_their_line(web, dev, people):
    key = Key(dev)
    valid = "\n" + key_policy(allow(people[0], "kms:Encrypt", Sid=MARKUP))
    for wrong, part, message in [
        (valid.replace('"kms:Encrypt",', '"kms:Encrypt",,'), ",,", "Error"),
        (valid.replace(people[0].arn, f"{IAM}:user/nobody"), "user/nobody", "does not exist"),
        (valid.replace("kms:Encrypt", "kms:\u201cEncrypt"), "\u201c", "U+201C"),
    ]:
        page = review(web, key, wrong)
        assert message in page.one(".finding.bad", f"at line {line_of(wrong, part)}:").text
        assert page.one(".gutter .bad")["id"] == f"line-{line_of(wrong, part)}"
        assert text_of(page) == wrong and not page.all("button", SAVE)
    assert "at most 32,768" in review(web, key, valid + " " * 32768).text
    assert "is empty" in review(web, key, "").text
    misspelt = valid.replace("kms:Encrypt", "kms:Encript")
    page = review(web, key, misspelt)
    assert "unknown-action" in page.one(".finding.warning").text
    assert f"line-{line_of(misspelt, 'Encript')}" in [line["id"] for line in page.all(".gutter .warning")]
    assert "unknown-action" in web.press(page, SAVE).text


def test_a_newer_policy_is_not_replaced_silently(web, dev, people):
    key = Key(dev)
    mine, theirs = (key_policy(allow(person, "kms:Encrypt")) for person in people[:2])
    page = review(web, key, mine)
    key.put(theirs)
    page = web.press(page, SAVE, status=409)
    assert key.stored() == json.loads(theirs) and text_of(page) == mine
    assert "Loses" in page.one(".changes li", people[1].user).text
    page = web.press(page, REVIEW)
    assert "changed since you opened the editor" in page.text
    web.press(page, "Replace the newer policy")
    assert key.stored() == json.loads(mine)


def test_a_lock_out_needs_a_confirmation_and_leaves_the_policy_read_only(web, dev):
    key = Key(dev)
    locked = policy(allow(dev, ["kms:DescribeKey", "kms:GetKeyPolicy"], Sid=MARKUP))
    page = review(web, key, locked)
    assert "Nobody could change it again" in page.text
    page = web.press(page, SAVE, status=400)
    assert key.stored() != json.loads(locked)
    page = web.press(page, SAVE, {"bypass": "yes"})
    assert "You cannot change this policy" in page.text and not page.all("textarea")
    assert json.loads(page.one(".listing").raw_text) == json.loads(locked)
    assert text_of(web.post(key.editor, typed(MARKUP), status=403)) == MARKUP


def test_who_may_not_preview_can_still_save(dev, people):
    owner = people[2]
    own = allow(owner, ["kms:DescribeKey", "kms:GetKeyPolicy", "kms:PutKeyPolicy"])
    key = Key(dev, own)
    with console_of(owner) as console:
        web = console.client
        absent = key_policy(own, statement("kms:Encrypt", Principal={"AWS": f"{IAM}:user/nobody"}))
        page = web.press(review(web, key, absent), SAVE, status=400)
        assert page.one(".gutter .bad")["id"] == f"line-{line_of(absent, 'user/nobody')}"
        public = key_policy(own, statement("kms:DescribeKey", Principal="*"))
        page = review(web, key, public)
        assert "keyward:WhoCan" in page.one(".notice", "You can still save").text
        assert "public-principal" in page.text
        web.press(page, SAVE)
    assert key.stored() == json.loads(public)


def test_a_user_alone_and_an_operator_alone_get_their_part(regions, busy, people):
    with Console(regions.binary, as_operator(regions.env[REGION])) as console:
        assert people[0].user in names(console.client.get(busy.access))
        assert "keyward ui --cert" in console.client.get(busy.editor).text
    with Console(regions.binary, as_user(regions.env[REGION])) as console:
        assert json.loads(text_of(console.client.get(busy.editor))) == busy.stored()


def test_a_pasted_byte_order_mark_is_dropped(web, dev, people):
    key, text = Key(dev), key_policy(allow(people[0], "kms:Encrypt"))
    web.press(web.press(web.get(key.editor), REVIEW, typed("\ufeff" + text)), SAVE)
    assert key.stored() == json.loads(text)


def test_the_editor_in_a_browser_keeps_a_draft(chromium, console, dev, people):
    key, text = Key(dev), key_policy(allow(people[0], "kms:Encrypt"))
    with chromium.tab(console, width=400) as tab:
        page = tab.go(key.editor)
        area = page.get_by_role("textbox", name="Key policy")
        area.fill(text.replace('"kms:Encrypt"', "oops"))
        assert page.locator(".gutter div").count() == text.count("\n") + 1
        page.keyboard.press("Tab")
        page.keyboard.press("Enter")
        page.locator("[data-go-to-line]").click()
        assert "oops" in area.evaluate("area => area.value.slice(area.selectionStart).split('\\n')[0]")
        area.fill(text)
        tab.go(key.access)
        tab.go(key.editor).get_by_role("button", name="Restore them").click()
        assert area.input_value() == text
        area.press("Control+Enter")
        save = page.get_by_role("button", name=SAVE)
        save.wait_for()
        assert tab.overflow() == 0
        area.press("x")
        assert save.is_disabled()
        area.press("Backspace")
        save.click()
        page.get_by_text("The key policy was saved.").wait_for()
        assert page.get_by_role("button", name="Restore them").is_hidden()
    assert key.stored() == json.loads(text)


def test_many_principals_come_in_pages(web, dev):
    users = {f"user/many-{number}" for number in range(53)}
    for user in users:
        dev(f"user create {user.removeprefix('user/')}")
    key = Key(dev)
    text = key_policy(statement("kms:Encrypt", Principal={"AWS": [f"{IAM}:{user}" for user in users]}))
    first = review(web, key, text)
    second = web.press(first, "Compare the next principals")
    assert sorted(link.text for page in (first, second) for link in page.all(".changes a")) == sorted(users)
    web.press(second, SAVE)
    page, listed = web.get(key.access, search="many-"), []
    while True:
        listed += names(page)
        if not (links := page.all("a", "Next page") or page.all("a", "Continue")):
            break
        page = web.get(links[0]["href"])
    assert sorted(listed) == sorted(users)
    assert not web.get(key.access).all(".figures")


def test_the_same_text_is_saved_after_an_approval(web, dev, people):
    key, text = Key(dev), key_policy(allow(people[0], "kms:Encrypt"))
    dev(f"principal create {IAM}:user/second --kind operator --out second")
    second = dev.person("second")
    dev("approval require --allow-gaps PutKeyPolicy")
    try:
        page = web.press(review(web, key, text), SAVE, status=403)
        assert key.stored() != json.loads(text)
        second("approval approve", page.one("a", "Show the request")["href"].split("/")[-1])
        web.press(page, SAVE)
        assert key.stored() == json.loads(text)
    finally:
        second("approval approve", dev.asks("approval off"))
        dev("approval off")
