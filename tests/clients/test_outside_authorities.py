"""An outside CA vouches only for the principals that were created for one."""

import pytest
from history_support import Site
from support import OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import IAM, Person
from test_two_persons import new_authority, new_name, outside_certificate

NOT_FOR_IT = "was not created for one"


@pytest.fixture(scope="module")
def sites(binary):
    with Regions(binary) as regions:
        yield Site(regions, REGION), Site(regions, OTHER_REGION)


@pytest.fixture(scope="module")
def authority(sites):
    name, _ = new_authority(sites[0])
    sites[0](f"authority add {name}.pem --all-regions")
    return name


def outcomes(sites, authority, arn):
    """Returns what each Region says to the outside certificate of a principal. It is empty if the call succeeds."""
    files = outside_certificate(sites[0], authority, arn).name
    for site in sites:
        site.wait_for_links()

    def settled(caller: Person):
        result = caller.run("key random", status=None)
        # A node's TLS learns of a new authority a moment after the change.
        return [result.stderr] if result.returncode == 0 or "Exception" in result.stderr else None

    return [wait_until(lambda site=site: settled(site.person(files)))[0] for site in sites]


@pytest.mark.parametrize(
    "create",
    [
        "principal create {IAM}:user/{name} --kind user --out {name}",
        "principal create {IAM}:user/{name} --kind administrator --kind user --out {name}",
        "user create {name}",
    ],
)
def test_other_principals_are_rejected_in_every_region(sites, authority, create):
    name = new_name()
    sites[0](create.format(IAM=IAM, name=name))
    assert all(NOT_FOR_IT in outcome for outcome in outcomes(sites, authority, f"{IAM}:user/{name}"))


def test_no_operator_is_impersonated(sites, authority):
    for operator in [row for row in sites[0]("principal list")["Principals"] if "operator" in row["Kinds"]]:
        [outcome] = outcomes(sites[:1], authority, operator["Arn"])
        assert NOT_FOR_IT in outcome


def test_the_choice_belongs_to_the_principal_and_not_to_its_name(sites, authority):
    site, name = sites[0], new_name()
    arn = f"{IAM}:user/{name}"

    def delete():
        site(f"policy detach KeywardKeyUser user/{name}")
        site(f"user delete {name}")

    for _ in range(2):
        assert site(f"principal create {arn} --kind user --outside")["Kinds"] == ["user"]
        site(f"principal renew {arn} --out {new_name()}")
        assert outcomes(sites, authority, arn) == ["", ""]
        delete()
        site(f"principal create {arn} --kind user --out {new_name()}")
        assert all(NOT_FOR_IT in outcome for outcome in outcomes(sites, authority, arn))
        delete()
