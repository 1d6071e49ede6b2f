#!/usr/bin/env python3
"""Builds the image without an engine and without root. Its settings are those of the Containerfile's last stage.

Writes OUT/image (an OCI layout with the tag `latest`), the same as an OCI archive, and an archive for `docker load`
and `podman load`.
"""

import argparse
import datetime
import gzip
import hashlib
import io
import json
import os
import pathlib
import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
from typing import Any

HERE = pathlib.Path(__file__).resolve().parent
MEDIA_TYPE = "application/vnd.oci.image"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
# The directories that belong to the image's user.
USER_ID, USER_DIRECTORIES = 65532, ("etc/keyward", "var/lib/keyward")


def health_check(argument: str) -> dict[str, Any]:
    """Translates the argument of HEALTHCHECK. Periods must be in seconds."""
    options, command = argument.split("CMD ", 1)
    check: dict[str, Any] = {"Test": ["CMD", *json.loads(command)]}
    for option in options.split():
        name, value = option.removeprefix("--").split("=")
        field = name.title().replace("-", "")
        check[field] = int(value) if field == "Retries" else int(value.removesuffix("s")) * 10**9
    return check


def settings() -> dict[str, Any]:
    """Translates the last stage of the Containerfile."""
    text = (HERE.parents[1] / "Containerfile").read_text()
    config: dict[str, Any] = {}
    for line in text.split("FROM scratch\n")[1].replace("\\\n", " ").splitlines():
        instruction, _, argument = line.partition(" ")
        if instruction == "USER":
            config["User"] = argument
        elif instruction in ("ENTRYPOINT", "CMD"):
            config[instruction.title()] = json.loads(argument)
        elif instruction == "ENV":
            config.setdefault("Env", []).append(argument)
        elif instruction == "LABEL":
            name, value = argument.split("=", 1)
            config.setdefault("Labels", {})[name] = json.loads(value)
        elif instruction in ("EXPOSE", "VOLUME"):
            config["Volumes" if instruction == "VOLUME" else "ExposedPorts"] = {name: {} for name in argument.split()}
        elif instruction == "HEALTHCHECK":
            config["Healthcheck"] = health_check(argument)
        elif instruction not in ("", "#", "COPY"):
            sys.exit(f"error: {__file__} does not know the instruction {instruction} of the Containerfile")
    return config


def layer_of(root: pathlib.Path, date: int) -> bytes:
    """Returns a tar archive of a directory, without this machine's owners and times."""

    def normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = USER_ID if member.name in USER_DIRECTORIES else 0
        member.uname, member.gname, member.mtime = "", "", date
        return member

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for path in sorted(root.iterdir()):
            archive.add(path, path.name, filter=normalize)
    return layer.getvalue()


def write_archive(path: pathlib.Path, files: dict[str, bytes]) -> None:
    with tarfile.open(path, "w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    print(path)


def encode(value: object) -> bytes:
    return json.dumps(value).encode()


def output(*command: str | pathlib.Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def source_date() -> int:
    """Returns SOURCE_DATE_EPOCH, or else the date of the last commit, or else 0."""
    if date := os.environ.get("SOURCE_DATE_EPOCH"):
        return int(date)
    try:
        return int(output("git", "-C", HERE, "log", "-1", "--format=%ct"))
    except (OSError, subprocess.CalledProcessError):
        return 0


def build(binaries: pathlib.Path, out: pathlib.Path) -> None:
    date = source_date()
    with tempfile.TemporaryDirectory() as root:
        output(HERE / "image-root.sh", binaries, root)
        layer = layer_of(pathlib.Path(root), date)
    version = output(binaries.absolute() / "keyward", "--version").split()[1]
    architecture = ARCHITECTURES[platform.machine()]
    blobs: dict[str, bytes] = {}

    def add(kind: str, content: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(content).hexdigest()
        blobs[f"blobs/sha256/{digest}"] = content
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    config: dict[str, Any] = {
        "created": datetime.datetime.fromtimestamp(date, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "architecture": architecture,
        "os": "linux",
        "config": settings(),
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    config["history"] = [{"created": config["created"], "created_by": "make package"}]
    config["config"]["Labels"]["org.opencontainers.image.version"] = version
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{MEDIA_TYPE}.manifest.v1+json",
        "config": add("config.v1+json", encode(config)),
        "layers": [add("layer.v1.tar+gzip", gzip.compress(layer, 6, mtime=0))],
    }
    config_name, layer_name = blobs
    entry = {"Config": config_name, "RepoTags": [f"keyward:{version}", "keyward:latest"], "Layers": [layer_name]}
    out.mkdir(parents=True, exist_ok=True)
    write_archive(out / f"keyward-{version}-{architecture}.docker.tar", blobs | {"manifest.json": encode([entry])})

    tagged = add("manifest.v1+json", encode(manifest)) | {
        "annotations": {"org.opencontainers.image.ref.name": "latest"}
    }
    layout = blobs | {
        "oci-layout": encode({"imageLayoutVersion": "1.0.0"}),
        "index.json": encode({"schemaVersion": 2, "manifests": [tagged]}),
    }
    write_archive(out / f"keyward-{version}-{architecture}.oci.tar", layout)
    shutil.rmtree(out / "image", ignore_errors=True)
    (out / "image/blobs/sha256").mkdir(parents=True)
    for name, content in layout.items():
        (out / "image" / name).write_bytes(content)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=pathlib.Path, help="the directory of keyward and keyward-s3")
    parser.add_argument("out", type=pathlib.Path, help="the directory for the image")
    arguments = parser.parse_args()
    try:
        build(arguments.binaries, arguments.out)
    except subprocess.CalledProcessError as error:
        # The command has printed the reason.
        sys.exit(error.returncode)


if __name__ == "__main__":
    main()
