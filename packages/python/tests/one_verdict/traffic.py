"""Sends each argument, such as ``POST /withdraw``, to the server that a scan records."""

import os
import sys
from urllib.request import Request, urlopen

for request in sys.argv[1:]:
    method, path = request.split()
    urlopen(Request(os.environ["BASE_URL"] + path, method=method)).read()
