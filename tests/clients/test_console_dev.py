"""The web console of `keyward dev up`."""

import http.client
import re
import socket
import urllib.parse

from support import accepts_connections
from test_dev import dev, stop  # noqa: F401


def printed_addresses(log):
    return [urllib.parse.urlsplit(one) for one in re.findall(r"http://\S+/sign-in\S+", log.read_text())]


def get(port, target, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request("GET", target, headers=headers)
    response = connection.getresponse()
    response.text = response.read().decode()
    connection.close()
    return response


def test_it_accepts_localhost_on_any_published_port_and_no_other_name(dev):  # noqa: F811
    port = dev.base + 51
    up = dev.up("--ui-listen", f"127.0.0.1:{port}")
    [address] = printed_addresses(dev.log)
    assert address.netloc == f"127.0.0.1:{port}"
    sign_in = f"{address.path}?{address.query}"
    assert get(port, sign_in, Host=f"kms.example:{port}").status == 421
    cookie = get(port, sign_in, Host="localhost:32768").headers["Set-Cookie"].split(";")[0]
    dev.keyward("key", "create", "--alias", "alias/from-the-terminal")
    page = get(port, "/keys", Host="localhost:32768", Cookie=cookie)
    assert page.status == 200 and "alias/from-the-terminal" in page.text
    assert get(port, "/keys", Host="localhost:32768").status == 403
    stop(up)

    usual = dev.base + 100
    up = dev.up("--no-ui")
    assert not printed_addresses(dev.log) and not accepts_connections(usual)
    stop(up)
    with socket.create_server(("127.0.0.1", usual)):
        up = dev.up()
        [address] = printed_addresses(dev.log)
        assert address.port != usual and get(address.port, f"{address.path}?{address.query}").status == 303
        stop(up)
        assert f"127.0.0.1:{usual}" in dev.up_fails(dev.data, "--ui-listen", f"127.0.0.1:{usual}")


def test_each_region_has_a_console(dev):  # noqa: F811
    names = ["us-east-1", "eu-west-1"]
    dev.up("--regions", ",".join(names))
    for name, address in zip(names, printed_addresses(dev.log), strict=True):
        cookie = get(address.port, f"{address.path}?{address.query}").headers["Set-Cookie"].split(";")[0]
        assert f"<small>{name}</small>" in get(address.port, "/keys", Cookie=cookie).text
