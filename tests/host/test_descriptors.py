"""File descriptors that clients cannot use."""

from __future__ import annotations

import os

from coterie.host.descriptors import is_one_left
from tests.node.scarce import scarce_descriptors


def test_some_are_left_for_the_disk_and_the_peers() -> None:
    """Clients are refused while some descriptors are still free."""
    assert is_one_left()
    with scarce_descriptors():
        assert not is_one_left()
        others = [os.open(os.devnull, os.O_RDONLY) for _ in range(4)]
        for one in others:
            os.close(one)
    assert is_one_left()


def test_the_check_works_without_any_free_descriptor() -> None:
    """The functions raise no exception."""
    taken: list[int] = []
    with scarce_descriptors():
        try:
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        except OSError:
            assert not is_one_left()
        finally:
            for one in taken:
                os.close(one)
