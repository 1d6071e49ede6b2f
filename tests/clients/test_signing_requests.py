"""Each signing request that OpenSSL verifies gives a certificate for its key, or an error that is true."""

import itertools

import pytest
from history_support import Site
from kmip_support import Connection
from support import REGION, Regions
from test_access_commands import FAILED, IAM
from test_two_persons import new_name, openssl

KEY_TYPE, ALGORITHM = "a type of key that Keyward does not accept", "an algorithm that Keyward cannot verify"
CURVE = "ec -pkeyopt ec_paramgen_curve:"
# The options of each key, and the hashes that work with it. `None` stands for a key that is not accepted.
KEYS = {
    f"{CURVE}P-256": ["sha256", "sha384"],
    f"{CURVE}P-384": ["sha256", "sha384"],
    "rsa:2048": ["sha1", "sha256", "sha384", "sha512"],
    f"{CURVE}P-521": None,
    f"{CURVE}secp256k1": None,
    f"{CURVE}P-256 -pkeyopt ec_param_enc:explicit": None,
    "rsa:1024": None,
    "rsa-pss -pkeyopt rsa_keygen_bits:2048": None,
}
HASHES = ["sha1", "sha224", "sha256", "sha384", "sha512"]
CASES = [
    (f"{key} -{digest}", KEY_TYPE if KEYS[key] is None else None if digest in KEYS[key] else ALGORITHM)
    for key, digest in itertools.product(KEYS, HASHES)
    if KEYS[key] or digest == "sha256"
] + [
    (f"{CURVE}P-384", None),
    ("ed25519", None),
    ("ed448", KEY_TYPE),
    ("rsa:2048 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest", None),
    ("rsa:2048 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max", ALGORITHM),
    (f"{CURVE}P-256 -addext subjectKeyIdentifier=hash -addext nsComment=array", None),
    (f"{CURVE}P-256 -addext extendedKeyUsage=clientAuth,msSmartcardLogin -addext subjectAltName=RID:1.2.3", None),
]


@pytest.fixture(scope="module")
def site(binary):
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        yield Site(regions, REGION)


def new_request(site, options):
    name = new_name()
    openssl(site, f"req -new -newkey {options} -nodes -subj /CN={name} -keyout {name}.key -out {name}.csr")
    openssl(site, f"req -verify -noout -in {name}.csr")
    return name


@pytest.mark.parametrize("options, error", CASES)
def test_a_request_gives_a_working_certificate_or_its_true_cause(site, options, error):
    name = new_request(site, options)
    create = f"principal create {IAM}:user/{name} --kind user --csr {name}.csr --out {name}"
    add = f"kmip client add array-{name} --key-id {site('key create')['KeyId']} --csr {name}.csr --out {name}"
    if error:
        assert all(error in site.fails(command, status=FAILED) for command in [create, add])
        return
    site(create)
    assert openssl(site, f"x509 -noout -pubkey -in {name}.pem") == openssl(site, f"pkey -pubout -in {name}.key")
    site.person(name)("key random")

    site(add)
    directory = site.regions.data / name
    (directory / "client.key").write_bytes(directory.with_suffix(".key").read_bytes())
    assert Connection(site.env["KEYWARD_KMIP_ENDPOINT"], directory).locate() == []


def test_a_changed_request_is_rejected(site):
    name = new_request(site, f"{CURVE}P-384")
    der = openssl(site, f"req -outform DER -in {name}.csr")
    (site.regions.data / f"{name}.csr").write_bytes(der.replace(name.encode(), name.upper().encode()))
    error = site.fails(f"principal create {IAM}:user/{name} --kind user --csr {name}.csr --out {name}", status=FAILED)
    assert "does not match its key" in error
