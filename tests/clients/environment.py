"""The environment for processes that must not find the developer's Region."""

import os


def without_settings() -> dict[str, str]:
    """Returns this process's variables without Keyward's, except one that only saves CPU time."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("KEYWARD_") or name == "KEYWARD_LAZY_RSA_STOCK"
    }
