"""A command that runs a function in the fork server: ``_relay.py SOCKET FUNCTION``.

A scenario's ``setup_command`` must be a command, so this stands in for a setup function.
"""

import json
import os
import shutil
import socket
import sys


def main(path: str, function: str) -> int:
    control, output = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
    control.connect(path)
    output.connect(path)
    request = {
        "function": function,
        "url": os.environ["DATABASE_URL"],
        "environment": dict(os.environ),
    }
    control.sendall(json.dumps(request).encode() + b"\n")
    shutil.copyfileobj(output.makefile("rb"), sys.stdout.buffer)
    for message in map(json.loads, control.makefile("rb")):
        if "exited" in message:
            return int(message["exited"])
        if "pid" not in message:
            print(f"the setup function failed: {message}", file=sys.stderr)
            break
    return 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
