"""A tool server in Python, written with the official SDK."""

from mcp.server.mcpserver import MCPServer

server = MCPServer("hello-python")


@server.tool()
def count_words(text: str) -> int:
    """Counts the words of a text."""
    return len(text.split())


if __name__ == "__main__":
    server.run()
