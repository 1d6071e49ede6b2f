"""The console's pages about KMIP."""

import pytest
from console_support import Console
from history_support import Site
from kmip_support import Client, name
from support import REGION, Regions


@pytest.mark.parametrize("options", ["", "--multi-region"])
def test_a_key_shows_its_objects_and_clients_but_no_content(binary, options):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        site = Site(regions, REGION)
        client, without = Client(site, site(f"key create {options}")["KeyId"]), site(f"key create {options}")["KeyId"]
        object_id = client.connect().register(b"the-content", name=name("<b>volume"))
        with Console(binary, site.env, cwd=regions.data) as console:
            for page in ["details", "delete"]:
                assert "1 object, and 1 client" in console.client.get(f"/keys/{client.key}/{page}").body
                assert "KMIP" not in console.client.get(f"/keys/{without}/{page}").body
            shown = console.client.get(f"/keys/{client.key}/objects").body
        assert all(it in shown for it in [object_id, "&lt;b&gt;volume", client.name]) and "the-content" not in shown
