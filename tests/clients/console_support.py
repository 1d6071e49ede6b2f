"""The web console in tests: its process, a plain HTTP client, and Chromium."""

import collections
import contextlib
import dataclasses
import html.parser
import http.client
import json
import pathlib
import re
import shutil
import tempfile
import time
import urllib.parse

from playwright.sync_api import sync_playwright
from processes import Process
from support import TIMEOUT_SECONDS, wait_until

FORM = "application/x-www-form-urlencoded"
# If a page treats this as HTML, it has an element with the attribute `data-injected`, or opens a dialog.
MARKUP = "\"'></textarea></pre><img src=x data-injected onerror=alert(1)><script>alert(2)</script>&amp;"
CHROMIUM_FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


def as_user(env):
    """Returns the variables of `keyward dev env` without the operator."""
    return {name: value for name, value in env.items() if "OPERATOR" not in name}


def as_operator(env):
    """Returns the variables of `keyward dev env` with only the operator."""
    return {name: value for name, value in env.items() if name not in ("KEYWARD_CERT", "KEYWARD_KEY")}


def as_principal(env, files):
    """Returns variables with only the certificate that `--out files` has written."""
    return {**as_user(env), "KEYWARD_CERT": f"{files}.pem", "KEYWARD_KEY": f"{files}.key"}


def segment(text):
    """Escapes an ARN or an alias for a path."""
    return urllib.parse.quote(text, safe=":")


class Element:
    """An element of an HTML document. `element["href"]` is an attribute, or None."""

    def __init__(self, tag, attributes=(), parent=None):
        self.tag, self.parent, self.children = tag, parent, []
        self.attributes = {name: value or "" for name, value in attributes}

    def __getitem__(self, name):
        return self.attributes.get(name)

    def __repr__(self):
        return f"<{self.tag} {self.attributes}> {self.text[:200]}"

    @property
    def raw_text(self):
        return "".join(child if isinstance(child, str) else child.raw_text for child in self.children)

    def _spaced_text(self):
        text = "".join(child if isinstance(child, str) else child._spaced_text() for child in self.children)
        return text if self.tag in ("a", "bdi", "code", "em", "mark", "span", "strong", "wbr") else f" {text} "

    @property
    def text(self):
        """The text, with single spaces between words and blocks."""
        return " ".join(self._spaced_text().split())

    def _matches(self, selector):
        tag, *classes = selector.split(".")
        if tag.startswith("#"):
            return self["id"] == tag[1:]
        return tag in ("", "*", self.tag) and set(classes) <= set((self["class"] or "").split())

    def _descendants(self):
        for child in self.children:
            if isinstance(child, Element):
                yield child
                yield from child._descendants()

    def all(self, selector, containing=""):
        """Finds descendants. A selector is `tag`, `.class`, `tag.class` or `#id`, or several with spaces between."""
        found = [self]
        for part in selector.split():
            found = list(dict.fromkeys(one for outer in found for one in outer._descendants() if one._matches(part)))
        return [one for one in found if not containing or containing in one.text]

    def one(self, selector, containing=""):
        found = self.all(selector, containing)
        assert len(found) == 1, f"{len(found)} elements are `{selector}` with {containing!r} in: {self.text}"
        return found[0]

    def fields(self):
        """Returns what a browser would send for this form, without its button."""
        fields = {}
        for one in self._descendants():
            if not one["name"] or one["disabled"] is not None:
                continue
            if one.tag == "textarea":
                fields[one["name"]] = one.raw_text.removeprefix("\n")
            elif one.tag == "select":
                options = one.all("option")
                chosen = next((option for option in options if option["selected"] is not None), options[0])
                fields[one["name"]] = chosen.attributes.get("value", chosen.text)
            elif one["type"] in ("checkbox", "radio"):
                if one["checked"] is not None:
                    fields[one["name"]] = one.attributes.get("value", "on")
            elif one.tag == "input":
                fields[one["name"]] = one["value"] or ""
        return fields


class _Parser(html.parser.HTMLParser):
    VOID = ("br", "col", "hr", "img", "input", "link", "meta", "wbr")

    def __init__(self, root):
        super().__init__()
        self.open = root

    def handle_starttag(self, tag, attributes):
        element = Element(tag, attributes, self.open)
        self.open.children.append(element)
        if tag not in self.VOID:
            self.open = element

    def handle_endtag(self, tag):
        if tag not in self.VOID:
            assert self.open.tag == tag, f"</{tag}> closes <{self.open.tag}>"
            self.open = self.open.parent

    def handle_data(self, data):
        self.open.children.append(data)


class Response(Element):
    """A response, and the root of its document. `seconds` is how long it took."""

    def __init__(self, path, status, headers, body, seconds):
        super().__init__("document")
        self.path, self.status, self.headers, self.body, self.seconds = path, status, headers, body, seconds
        if headers.get_content_type() == "text/html":
            _Parser(self).feed(body)

    @property
    def title(self):
        return self.one("h1").text

    @property
    def rows(self):
        """The rows of all tables, each as the texts of its cells by their columns."""
        return [{cell["data-label"]: cell.text for cell in row.all("td")} for row in self.all("tbody tr")]

    @property
    def commands(self):
        return [code.raw_text for code in self.all(".command code")]


class Client:
    """A browser without scripts. It keeps the cookie, and sends forms as a browser does."""

    def __init__(self, host):
        self.host, self.cookie, self.token = host, None, None

    def request(self, method, path, body=None, headers=None):
        """Sends one request. A header whose value is None is left out."""
        defaults = {"Host": self.host, "Cookie": self.cookie}
        if method == "POST":
            defaults |= {"Origin": f"http://{self.host}", "Content-Type": FORM}
        headers = {name: value for name, value in (defaults | (headers or {})).items() if value is not None}
        with contextlib.closing(http.client.HTTPConnection(self.host, timeout=TIMEOUT_SECONDS)) as connection:
            began = time.monotonic()
            connection.request(method, path, body, headers)
            raw = connection.getresponse()
            response = Response(path, raw.status, raw.headers, raw.read().decode(), time.monotonic() - began)
        if cookie := response.headers["Set-Cookie"]:
            self.cookie = cookie.split(";")[0]
        self.token = next((one["value"] for one in response.all("input") if one["name"] == "csrf"), self.token)
        return response

    def _finish(self, response, status):
        while response.status in (302, 303):
            response = self.request("GET", response.headers["Location"].split("#")[0])
        assert status in (None, response.status), f"{response.path}: {response.status} {response.text}"
        assert not [one for one in response.all("*") if one["data-injected"] is not None], response.body
        return response

    def get(self, path, status=200, **query):
        """Opens a page, and follows redirects. With `status=None`, every status is accepted."""
        if query:
            path += ("&" if "?" in path else "?") + urllib.parse.urlencode(query)
        return self._finish(self.request("GET", path), status)

    def get_whole(self, path, status=200, **query):
        """Like `get`, and appends the parts and rows that the script would fetch because they were slow."""
        page = self.get(path, status, **query)
        for first in page.all("div"):
            part = first
            while part["data-follow"] and part["data-after"] is None:
                part = self.get(part["data-follow"], status=None).one(f"#{first['id']}")
                first.children += part.children
        return page

    def post(self, path, fields=None, status=200):
        """Sends fields with the CSRF token, and follows the redirect."""
        body = urllib.parse.urlencode({"csrf": self.token, **(fields or {})}, doseq=True)
        return self._finish(self.request("POST", path, body), status)

    def press(self, page, button, fields=None, status=200):
        """Fills fields of the form that has a button with this text, and presses that. `page` can be an element."""
        found = [one for one in page.all("form button") if one.text == button]
        assert len(found) == 1, f"{len(found)} buttons are {button!r}: {[one.text for one in page.all('button')]}"
        [pressed] = found
        assert pressed["disabled"] is None, f"the button {button!r} is disabled"
        form = pressed.parent
        while form.tag != "form":
            form = form.parent
        unknown = set(fields or {}) - {one["name"] for one in form.all("*")}
        assert not unknown, f"the form has no fields {unknown}"
        sent = form.fields() | (fields or {}) | ({pressed["name"]: pressed["value"] or ""} if pressed["name"] else {})
        action = (pressed["formaction"] or form["action"]).split("#")[0]
        if form["method"] == "post":
            return self.post(action, sent, status)
        return self.get(f"{action.split('?')[0]}?{urllib.parse.urlencode(sent)}", status)


def view_of(path):
    """Returns what addresses have in common that show the same view of different things."""
    address = urllib.parse.urlsplit(path)
    parts = ["*" if re.search(r"[\d:%]", part) else part for part in address.path.split("/")]
    return "/".join(parts), frozenset(urllib.parse.parse_qs(address.query))


def crawl(client, *paths, each=1):
    """Follows links from these paths, and yields the pages: those of the paths, and `each` of every other view."""
    queue, seen, views = collections.deque(paths), set(paths), collections.Counter(map(view_of, paths))
    while queue:
        page = client.get_whole(queue.popleft(), status=None)
        yield page
        for link in page.all("a"):
            path = (link["href"] or "").split("#")[0]
            assert not path or re.match(r"/(?![/\\])", path), f"{page.path} links to {path}"
            if path and path not in seen and views[view_of(path)] < each:
                seen.add(path)
                views[view_of(path)] += 1
                queue.append(path)


class Console:
    """A process of `keyward ui` with the credentials of these variables. A context manager."""

    def __init__(self, binary, env, *options, cwd=None):
        self._command = [binary, "ui", "--listen", "127.0.0.1:0", "--output", "json", *options]
        self._env, self._cwd, self._client, self._taken = env, cwd, None, 0

    def __enter__(self):
        self._directory = tempfile.TemporaryDirectory()
        self._output, self._errors = (pathlib.Path(self._directory.name) / name for name in ["output", "errors"])
        with self._output.open("w") as output:
            self.process = Process(self._command, self._errors, env=self._env, cwd=self._cwd, stdout=output)
        self.process.wait_until(self.addresses)
        self.host = urllib.parse.urlsplit(self.addresses()[0]).netloc
        self.origin = f"http://{self.host}"
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait()
        errors = self._errors.read_text()
        self._directory.cleanup()
        assert "panicked" not in errors, errors

    def addresses(self):
        """Returns all addresses that the console has printed."""
        return [json.loads(line)["Address"] for line in self._output.read_text().split("\n")[:-1]]

    def new_address(self):
        """Returns an address that this method has not returned yet. Asks for one if necessary."""
        if self._taken == len(self.addresses()):
            wait_until(lambda: Client(self.host).request("POST", "/sign-in", "").status == 200)
        self._taken += 1
        return self.addresses()[self._taken - 1]

    def new_client(self, page="/simulator"):
        """Signs in, and takes the CSRF token from a page."""
        client = Client(self.host)
        assert client.request("GET", self.new_address().removeprefix(self.origin)).status == 303
        client.get(page, status=None)
        return client

    @property
    def client(self):
        """A client that has signed in. Tabs share its session."""
        self._client = self._client or self.new_client()
        return self._client

    def peak_memory(self):
        """Returns the peak resident memory, in bytes."""
        return int(pathlib.Path(f"/proc/{self.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024


@dataclasses.dataclass
class Tab:
    """A page of Playwright, and what has gone wrong in it."""

    page: object
    origin: str
    errors: list = dataclasses.field(default_factory=list)
    _expected: set = dataclasses.field(default_factory=set)

    def _watch(self):
        self.page.on("console", self._on_message)
        self.page.on("pageerror", lambda error: self.errors.append(f"{self.page.url}: {error}"))
        self.page.on("dialog", self._on_dialog)
        self.page.on("request", self._on_request)

    def _on_message(self, message):
        # Chromium reports violations of the content security policy here, and each response with an error status.
        is_expected = any(f"responded with a status of {status}" in message.text for status in self._expected)
        if message.type in ("error", "warning") and not is_expected:
            self.errors.append(f"{message.location['url']}: {message.text}")

    def _on_dialog(self, dialog):
        self.errors.append(f"{self.page.url} opened a dialog: {dialog.message}")
        dialog.dismiss()

    def _on_request(self, request):
        if not request.url.startswith(f"{self.origin}/"):
            self.errors.append(f"{self.page.url} requested {request.url}")

    @contextlib.contextmanager
    def expecting(self, *statuses):
        """Within this block, responses with these statuses are no errors."""
        self._expected = set(statuses)
        try:
            yield
            self.check()
        finally:
            self._expected = set()

    def go(self, path, status=200):
        """Opens a page, and returns Playwright's page. With `status=None`, every status is accepted."""
        with self.expecting(*(range(400, 600) if status is None else [status])):
            response = self.page.goto(self.origin + path)
            assert status in (None, response.status), f"{path}: {response.status} {self.text()}"
        return self.page

    def text(self):
        return self.page.locator("body").inner_text()

    def settle(self):
        """Waits until no list is loading further rows."""
        self.page.locator("[data-follow]:not([data-after])").first.wait_for(state="detached")

    def overflow(self):
        """Returns by how many pixels the page is wider than the window."""
        return self.page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")

    def check(self):
        self.page.wait_for_load_state()
        assert not self.page.locator("[data-injected]").count(), f"{self.page.url} has treated a text as HTML"
        assert not self.errors, "\n".join(self.errors)


class Chromium:
    """The `chromium` in PATH. A context manager. Only one can be open at a time."""

    def __enter__(self):
        program = shutil.which("chromium")
        assert program, "chromium is not in PATH: run `make setup-tests`"
        with contextlib.ExitStack() as stack:
            playwright = stack.enter_context(sync_playwright())
            self._browser = playwright.chromium.launch(executable_path=program, args=CHROMIUM_FLAGS)
            stack.callback(self._browser.close)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    @contextlib.contextmanager
    def tab(self, console, width=1440, height=900, dark=False, signed_in=True, **options):
        """Opens a tab with the session of `console.client`. Fails at its end if the browser has seen an error."""
        scheme, viewport = "dark" if dark else "light", {"width": width, "height": height}
        with self._browser.new_context(viewport=viewport, color_scheme=scheme, **options) as context:
            context.set_default_timeout(TIMEOUT_SECONDS * 1000 / 4)
            if signed_in:
                name, value = console.client.cookie.split("=")
                cookie = {"name": name, "value": value, "url": console.origin, "httpOnly": True, "sameSite": "Strict"}
                context.add_cookies([cookie])
            tab = Tab(context.new_page(), console.origin)
            tab._watch()
            yield tab
            tab.check()
