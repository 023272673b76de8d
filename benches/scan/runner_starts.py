"""A plugin of pytest that adds a line to the file in ``RUNNER_STARTS`` whenever pytest starts."""

import os


def pytest_configure() -> None:
    with open(os.environ["RUNNER_STARTS"], "a") as file:
        print(os.getpid(), file=file)
