"""Copies standard input and output to and from a TCP port, so that a server in a test's process can act as a program.

usage: fake_relay.py PORT
"""
import os
import select
import socket
import sys

server = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
while True:
    source = select.select([0, server.fileno()], [], [])[0][0]
    if not (data := os.read(source, 1 << 16)):
        break
    if source == 0:
        server.sendall(data)
    else:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()
