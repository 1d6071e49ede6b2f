"""pyarrow, s5cmd, rclone and Terraform's backend with keyward-s3, configured as the manual shows; and a rollback."""

import json
import os
import sys

import pytest
from parity import each
from parity.access import new_name
from programs import program
from s3_support import ALL_S3, LARGE, User
from support import REGION, run

pytestmark = pytest.mark.integration
NAMES = ["x y", "x+y", "x%20y", "100%", "a&b=c;d", "<é>'😀", "sub dir/#1,@$"]
FILES = {name: name.encode() for name in NAMES} | {"large +": LARGE * 2}


@pytest.fixture(scope="module")
def user(s3_regions):
    """Has no permission of KMS."""
    return User(s3_regions).user(ALL_S3)


@pytest.fixture
def bucket(user):
    name = user.bucket()
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    user.s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration={"Rules": rules})
    return name


@pytest.fixture
def call(user, tmp_path):
    """Runs a program in a directory whose subdirectory `in` has FILES."""
    for name, content in FILES.items():
        (tmp_path / "in" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "in" / name).write_bytes(content)
    url = user.env["AWS_ENDPOINT_URL_S3"]
    variables = user.env | {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "AWS_EC2_METADATA_DISABLED": "true",
        "CHECKPOINT_DISABLE": "1",
        "AWS_ACCESS_KEY_ID": user.credentials["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": user.credentials["SecretAccessKey"],
        "AWS_REGION": REGION,
        "S3_ENDPOINT_URL": url,
        "RCLONE_CONFIG_KW_TYPE": "s3",
        "RCLONE_CONFIG_KW_PROVIDER": "Other",
        "RCLONE_CONFIG_KW_ENV_AUTH": "true",
        "RCLONE_CONFIG_KW_ENDPOINT": url,
        "RCLONE_CONFIG_KW_REGION": REGION,
    }

    def call(*command, **changes):
        changed = {name: value for name, value in (variables | changes).items() if value is not None}
        return run(*command, env=changed, cwd=tmp_path)

    return call


def stored(user, bucket, prefix=""):
    return {name.removeprefix(prefix): user.get(bucket, name) for name in user.names(bucket, Prefix=prefix)}


def downloaded(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_s5cmd(user, call, tmp_path):
    bucket = new_name()

    def s5cmd(*arguments):
        return call(program("s5cmd"), *arguments)

    s5cmd("mb", f"s3://{bucket}")
    s5cmd("cp", "--sse", "AES256", "in/", f"s3://{bucket}/a/")
    assert stored(user, bucket, "a/") == FILES and user.head(bucket, "a/large +")["ServerSideEncryption"] == "AES256"
    s5cmd("mv", f"s3://{bucket}/a/x y", f"s3://{bucket}/moved")
    assert user.get(bucket, "moved") == b"x y" and user.get(bucket, "a/x+y") == b"x+y"
    s5cmd("sync", "in/", f"s3://{bucket}/a/")
    s5cmd("mv", f"s3://{bucket}/a/*", f"s3://{bucket}/b/")
    s5cmd("cp", f"s3://{bucket}/b/*", "out/")
    assert downloaded(tmp_path / "out") == FILES and "x+y" in s5cmd("ls", f"s3://{bucket}/b/")
    s5cmd("rm", f"s3://{bucket}/*")
    s5cmd("rb", f"s3://{bucket}")
    assert bucket not in s5cmd("ls")


@each("provider", ["Other", "AWS"])
def test_rclone(user, bucket, call, tmp_path, provider):
    def rclone(*arguments):
        return call(
            program("rclone"),
            "--ca-cert",
            user.env["AWS_CA_BUNDLE"],
            "--retries=1",
            "--s3-upload-cutoff=5M",
            "--s3-copy-cutoff=5M",
            *arguments,
            AWS_CA_BUNDLE=None,
            RCLONE_CONFIG_KW_PROVIDER=provider,
        )

    rclone("sync", "in", f"kw:{bucket}/a")
    assert stored(user, bucket, "a/") == FILES
    rclone("move", f"kw:{bucket}/a", f"kw:{bucket}/b", "--s3-server-side-encryption=AES256")
    rclone("touch", f"kw:{bucket}/b/x y")
    rclone("check", "in", f"kw:{bucket}/b")
    rclone("copy", f"kw:{bucket}/b", "out")
    assert downloaded(tmp_path / "out") == FILES and user.names(bucket, Prefix="a/") == []
    rclone("purge", f"kw:{bucket}")
    assert bucket not in rclone("lsd", "kw:")


PYARROW = """
import os, sys
import pyarrow as pa, pyarrow.dataset as ds
from pyarrow import fs

s3 = fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL_S3"], region=os.environ["AWS_REGION"],
                     tls_ca_file_path=os.environ["AWS_CA_BUNDLE"], allow_bucket_creation=True, allow_bucket_deletion=True)
bucket, new, *names = sys.argv[1:]
s3.create_dir(new)
table = pa.table({"name": names, "number": range(len(names))})
ds.write_dataset(table, f"{new}/t", filesystem=s3, format="parquet", partitioning=["name"], partitioning_flavor="hive")
read = ds.dataset(f"{new}/t", filesystem=s3, partitioning="hive").to_table().sort_by("number")
assert read["name"].to_pylist() == names
s3.delete_dir(new)
for name in names:
    with s3.open_output_stream(f"{bucket}/a/{name}", compression=None) as file:
        file.write(open(f"in/{name}", "rb").read())
for name in names:
    s3.move(f"{bucket}/a/{name}", f"{bucket}/b/{name}")
    assert s3.open_input_file(f"{bucket}/b/{name}").read() == open(f"in/{name}", "rb").read()
s3.delete_dir(f"{bucket}/a")
"""


def test_pyarrow(user, bucket, call):
    new = new_name()
    call(sys.executable, "-c", PYARROW, bucket, new, *FILES)
    assert stored(user, bucket, "b/") == FILES and len(user.names(bucket)) == len(FILES)
    assert new not in str(user.s3.list_buckets())


@each("name", ["terraform", "tofu"])
def test_the_backend_of_terraform(user, call, tmp_path, name):
    bucket, key = user.bucket(), "team a+b/é.tfstate"
    backend = {
        "bucket": bucket,
        "key": key,
        "region": REGION,
        "encrypt": True,
        "use_path_style": True,
        "use_lockfile": True,
    }
    (tmp_path / "main.tf.json").write_text(
        json.dumps(
            {
                "terraform": {"backend": {"s3": backend}},
                "resource": {"terraform_data": {"a": {"input": "secret"}}},
                "output": {"a": {"value": "${terraform_data.a.output}"}},
            }
        )
    )
    for words in [
        "init -input=false",
        "apply -auto-approve",
        "workspace new other",
        "workspace select default",
        "workspace delete other",
    ]:
        call(program(name), *words.split())
    assert call(program(name), "output", "-raw", "a") == "secret"
    assert user.names(bucket) == [key] and user.head(bucket, key)["ServerSideEncryption"] == "AES256"
