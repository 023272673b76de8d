"""Waits for conditions without assuming how fast the machine is."""

import time


def wait_until_empty(leftovers):
    """Waits until the function `leftovers` returns an empty list.

    The only deadline is the time limit of the test. The failure then shows what is left.
    """
    left = leftovers()
    try:
        while left:
            time.sleep(0.05)
            left = leftovers()
    finally:
        assert left == []
