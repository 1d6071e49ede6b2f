"""A pass of the simulator counts only for the same inputs."""

from tiers.simulated import ALWAYS_RUN, Simulated


def test_only_the_same_executable_and_variables_have_passed(tmp_path):
    file, executable = tmp_path / "simulated.json", tmp_path / "executable"
    executable.write_bytes(b"one")
    for names in [["a"], ["b", f"seeded::{ALWAYS_RUN}"]]:
        Simulated(file, executable, {}).remember(names)
    assert Simulated(file, executable, {"HOME": "/"}).passed == ["a", "b"]
    assert Simulated(file, executable, {"KEYWARD_ONLY_SCENES": "one"}).passed == []
    executable.write_bytes(b"other")
    assert Simulated(file, executable, {}).passed == []
    file.write_text("{")
    assert Simulated(file, executable, {}).passed == []
