"""Runs the Python example of docs/develop/grpc.md without changes."""
import pathlib
import re

readme = pathlib.Path(__file__).resolve().parents[2] / "docs/develop/grpc.md"
example = re.search(r"```python\n(.*?)```", readme.read_text(), re.S).group(1)
exec(compile(example, str(readme), "exec"))
