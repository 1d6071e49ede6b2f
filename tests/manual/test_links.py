"""Every link, and every mention of a page in code, alerts and messages, leads somewhere."""

import links
import pages
import pytest

PAGE = """# Back up

## If it `fails`, restore

## Twice

## Twice

```sh
# In a script
```
"""


def test_no_link_or_mention_is_dead():
    problems = list(links.Checker(pages.ROOT).problems())
    if problems:
        pytest.fail("\n".join(problems), pytrace=False)


@pytest.mark.parametrize(
    ("name", "text", "good", "bad"),
    [
        ("README.md", "[a](docs/operate/{}.md)", "backup", "gone"),
        ("README.md", "[a](docs/{})", "operate", "gone"),
        ("README.md", "[a]: docs/operate/{}.md", "backup", "gone"),
        ("README.md", "See `docs/operate/{}.md`.", "backup", "gone"),
        ("docs/a.md", "# Here\n[a](#{})", "here", "there"),
        ("docs/a.md", "[`a`\nb](operate/backup.md#{})", "if-it-fails-restore", "if-it-fails"),
        ("docs/a.md", "[a](operate/backup.md#{})", "twice-1", "twice-2"),
        ("docs/a.md", "[a](operate/backup.md#{})", "back-up", "in-a-script"),
        ("docs/a.md", "# Here {{#there}}\n[a](#{})", "here-there", "there"),
        ("docs/a.md", "{0}[a](gone.md){0}", "`", ""),
        ("a.rs", "//! (`docs/operate/{}.md`).", "backup", "gone"),
        ("a.rs", 'next("see \\"{}\\" in docs/operate/backup.md")', "Back up", "Back"),
        ("a.rs", '"Then see “{}” in docs/operate/backup.md."', "Twice", "Once"),
        ("a.rs", '//! (`docs/operate/backup.md`, "If it\n//! {}").', "fails, restore", "works"),
        ("alerts.yml", "manual: operate/backup.md#{}", "twice", "once"),
        ("a.service", "Documentation=file:/usr/share/doc/keyward/docs/{}/backup.md", "operate", "start"),
    ],
)
def test_the_checker_tells_a_dead_link_from_a_live_one(tmp_path, name, text, good, bad):
    (tmp_path / "docs/operate").mkdir(parents=True)
    (tmp_path / "docs/operate/backup.md").write_text(PAGE)
    (tmp_path / name).write_text(text.format(good))
    assert list(links.Checker(tmp_path).problems()) == []
    (tmp_path / name).write_text(text.format(bad))
    [problem] = links.Checker(tmp_path).problems()
    assert problem.startswith(f"{name}:")
