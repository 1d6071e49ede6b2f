"""Adds what 0.10.0 needs."""

from stored_objects_0_9 import Objects09
from support import REGION, wait_until


class Objects010(Objects09):
    """Commands have the form of version 0.10.0."""

    def check_keys_that_age(self) -> None:
        """The date has passed while the Region was off, so the deletion waits for an operator."""
        wait_until(lambda: self.eu.succeeds("region", "confirm-deletions", self.keys[REGION]["deleted"]))
        super().check_keys_that_age()
