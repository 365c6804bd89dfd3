"""docs/guides/tools.md: the page shows the example servers, and they respond through a node that has the configuration of the page."""

import os
import re
import sys
from pathlib import Path

from node import ROOT, call_tool, program, wait_for
from test_conformance import tool_names

PAGE = (ROOT / "docs/guides/tools.md").read_text()


def blocks(language):
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)


def test_the_page_shows_the_example_files():
    assert blocks("python") == [(ROOT / "tests/servers" / "hello_tools.py").read_text()]
    assert blocks("rust") == [(ROOT / "tests/servers" / "hello-tools.rs").read_text()]


def test_the_examples_respond_through_a_node_with_the_configuration_of_the_page(new_node, tmp_path):
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    (tmp_path / "target").mkdir()
    (tmp_path / "target" / "debug").symlink_to(program("hello-tools").parent)
    config = tmp_path / "cluster.toml"
    config.write_text("\n".join(blocks("toml")))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    node = new_node(config=config, extra_environment={"PATH": path})
    node.init()
    node.start().wait_ready()
    wait_for("both tools", lambda: {"python__count_words", "rust__celsius"} <= set(tool_names(node.url)))
    words = call_tool(node.url, "python__count_words", {"text": "one two three"})
    assert words["content"][0]["text"] == "3"
    celsius = call_tool(node.url, "rust__celsius", {"fahrenheit": 212})
    assert celsius["content"][0]["text"] == "100.0"
    assert node.stop() == 0
