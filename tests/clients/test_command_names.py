"""Aliases in place of key ids, and profiles in place of variables."""

from support import OTHER_REGION, REGION
from test_access_commands import USAGE, Person


def test_commands_take_an_alias_and_say_which_key_it_is(regions):
    dev, alias = Person(regions, regions.env[REGION]), "alias/by-name"
    key = dev(f"key create --multi-region --alias {alias}")
    for command in [
        "key rotate {}",
        "key tag {} a=b",
        "key policy show {}",
        "key disable {} --all-regions",
        "key enable {}",
        f"grant create {{}} {dev.arn} Encrypt",
        "grant list {}",
        "alias list --key-id {}",
        "key schedule-deletion {}",
    ]:
        assert f"{alias} is {key['Arn']}" in dev.run(command.format(alias)).stderr
    assert "ScheduleKeyDeletion" in dev.run(f"audit query --key-id {alias}").stdout
    rows = [line.split() for line in dev.run("key list --long").stdout.splitlines()]
    assert [key["KeyId"], alias, "PendingDeletion", "SYMMETRIC_DEFAULT", "never"] in rows
    assert "NotFoundException" in dev.fails("key disable alias/of-nothing")


def test_a_profile_wins_over_the_variables_and_an_option_over_the_profile(regions, tmp_path):
    here, there = (
        Person(regions, regions.env[name] | {"XDG_CONFIG_HOME": str(tmp_path)}) for name in [REGION, OTHER_REGION]
    )
    user = [f"--cert={there.env['KEYWARD_CERT']}", f"--key={there.env['KEYWARD_KEY']}"]
    there("profile save there")
    assert here("--profile there cluster status")["Nodes"][0]["Address"] == there.env["KEYWARD_ENDPOINTS"]
    assert "AccessDenied" in here.fails("cluster status --profile there", *user)
    there("profile save there", *user)
    assert "AccessDenied" in here.fails("cluster status --profile there")
    saved = {
        "Name": "there",
        "Endpoints": [there.env["KEYWARD_ENDPOINTS"]],
        "Cert": there.env["KEYWARD_CERT"],
        "OperatorCert": None,
    }
    assert here("profile list")["Profiles"] == [saved]
    assert "uses no profile" in here.fails("--profile there dev env", status=USAGE)
    here("profile delete there")
    assert "no profile there" in here.fails("--profile there key list", status=USAGE)
    assert "1 to 64" in here.fails("profile save ../up", status=USAGE)


def test_json_names_the_key_of_an_alias(regions):
    dev = Person(regions, regions.env[REGION])
    key = dev("key create --alias alias/in-json")
    for command in ["key disable", "key schedule-deletion"]:
        assert key["Arn"] in dev(f"{command} alias/in-json").values()
