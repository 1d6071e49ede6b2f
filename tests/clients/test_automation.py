"""Terraform and Ansible as teams run them against an emulator (docs/develop/other-programs.md)."""

import json
import os
import pathlib
import subprocess
import sys

import boto3
import pytest
from programs import INSTALLED, program
from support import ACCOUNT

pytestmark = pytest.mark.integration
ID = "77777777-2222-4333-8444-555555555555"


def run(command, directory, **env):
    result = subprocess.run(
        command, env=os.environ | env, cwd=directory, capture_output=True, text=True, timeout=900, check=False
    )
    assert result.returncode == 0, result.stdout[-4000:] + result.stderr[-4000:]


def test_terraform_creates_a_key_with_a_chosen_id_and_then_plans_nothing(boto_kms, tmp_path):
    [plugin] = INSTALLED.parent.glob("plugins/registry.terraform.io/hashicorp/aws/*/*")
    (tmp_path / "rc").write_text(
        f'provider_installation {{\n dev_overrides {{\n "hashicorp/aws" = "{plugin}"\n }}\n}}\n'
    )
    (tmp_path / "main.tf").write_text(f'resource "aws_kms_key" "key" {{\n tags = {{ _custom_id_ = "{ID}" }}\n}}\n')
    for arguments in [["apply", "-auto-approve"], ["plan", "-detailed-exitcode"]]:
        run([program("terraform"), *arguments], tmp_path, TF_CLI_CONFIG_FILE="rc", CHECKPOINT_DISABLE="1")
    assert boto_kms.describe_key(KeyId=ID)["KeyMetadata"]["Enabled"]


def test_ansible_creates_repeats_and_deletes(dev_env, tmp_path):
    def document(**statement):
        return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})

    access, name = document(Action="kms:Encrypt", Resource="*"), "of-ansible"
    trust = document(Action="sts:AssumeRole", Principal={"AWS": f"arn:aws:iam::{ACCOUNT}:root"})
    inline = {"iam_type": "user", "iam_name": name, "policy_name": name}
    objects = [
        ("iam_managed_policy", {"name": name}, {"policy": access}),
        ("iam_user", {"name": name}, {"managed_policies": [name], "tags": {"team": "a"}}),
        ("iam_policy", inline, {"policy_json": access}),
        ("iam_group", {"name": name}, {"users": [name], "managed_policies": [name]}),
        ("iam_role", {"name": name}, {"assume_role_policy_document": trust, "create_instance_profile": False}),
        ("kms_key", {"alias": name}, {"description": "a key", "tags": {"team": "a"}, "enable_key_rotation": True}),
    ]

    def task(module, arguments, is_change):
        check = f"result.failed | default(false) or result.changed != {is_change}"
        return {f"amazon.aws.{module}": arguments, "register": "result", "failed_when": check}

    tasks = [
        task(module, names | settings | {"state": "present"}, is_first)
        for is_first in [True, False]
        for module, names, settings in objects
    ]
    tasks += [task(module, names | {"state": "absent"}, True) for module, names, _ in reversed(objects)]
    with_defaults = {"name": "with-defaults", "assume_role_policy_document": trust}
    said = "'instance profile' not in result.msg | lower and 'InstanceProfile' not in result.msg"
    tasks.append({"amazon.aws.iam_role": with_defaults, "register": "result", "failed_when": said})
    (tmp_path / "play.json").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}]))
    playbook = pathlib.Path(sys.executable).with_name("ansible-playbook")
    run([playbook, "play.json"], tmp_path, ANSIBLE_HOME=str(tmp_path), LC_ALL="C.UTF-8")
    assert name not in [user["UserName"] for user in boto3.client("iam").list_users()["Users"]]
