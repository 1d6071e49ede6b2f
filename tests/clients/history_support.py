"""Returns a development Region of one node to older state, while its faults stay in force."""

import json
import os
import pathlib
import shutil
import signal

from support import ACCOUNT, run, wait_until
from test_access_commands import Person

ROOT_ONLY = {
    "Effect": "Allow",
    "Principal": {"AWS": f"arn:aws:iam::{ACCOUNT}:root"},
    "Action": "kms:*",
    "Resource": "*",
}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


class Site(Person):
    """The operator and key administrator of one Region, with its node's files."""

    def __init__(self, regions, region):
        super().__init__(regions, regions.env[region])
        self.region, self.node = region, regions.data / region / "node-1"

    def works(self, *arguments, **options):
        return self.run(*arguments, status=None, **options).returncode == 0

    def freeze(self):
        self.frozen = int(run("pgrep", "-f", f"dev node --config {self.node}/"))
        os.kill(self.frozen, signal.SIGSTOP)
        tasks = pathlib.Path(f"/proc/{self.frozen}/task")
        wait_until(lambda: all(") T " in (task / "stat").read_text() for task in tasks.iterdir()))

    def thaw(self):
        os.kill(self.frozen, signal.SIGCONT)

    def start_again(self):
        os.kill(self.frozen, signal.SIGKILL)
        wait_until(lambda: self.works("region status"))

    def take_image(self):
        self.freeze()
        image = shutil.copytree(self.node / "data", self.node / f"image-{self.frozen}")
        self.thaw()
        return image

    def lose_data(self):
        self.freeze()
        (self.node / "data").rename(self.node / f"lost-{self.frozen}")

    def return_to(self, image):
        self.lose_data()
        shutil.copytree(image, self.node / "data")
        self.start_again()

    def restore(self, snapshot):
        self.lose_data()
        self(f"snapshot restore {snapshot} --config {self.node}/keyward.toml")
        self.start_again()

    def wait_for_links(self):
        """Waits until this Region and all others have each other's changes."""

        def is_current(link):
            return link["HeardMilliseconds"] is not None and not (
                link["Failing"] or link["Behind"] or link["Unshipped"]
            )

        wait_until(lambda: (status := self("region status"))["Admitted"] and all(map(is_current, status["Links"])))

    def principal(self, name):
        """Creates a key user, and returns it as a caller."""
        new = self.person(name)
        self(f"principal create {new.arn} --kind user --out {name}")
        return new

    def multi_region_key(self, *replicas):
        key = self("key create --multi-region")["KeyId"]
        for site in replicas:
            self(f"key replicate {key} {site.region}")
            wait_until(lambda site=site: site.works(f"key encrypt {key}"))
        return key

    def material(self, key):
        return self(f"key show {key}")["CurrentKeyMaterialId"]

    def conflicts(self):
        return {(one["Subject"], one["Kind"]) for one in self("region history")["Conflicts"]}

    def visiting(self, person):
        """Returns a principal of another Region as a caller of this one."""
        here = {name: self.env[name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
        visitor = Site(self.regions, self.region)
        visitor.env = person.env | here
        return visitor
