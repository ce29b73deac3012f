"""Processing time. It moves from call to call, unless the engine's clock is that of a test."""

from __future__ import annotations

import time

# A step may wait for those of other stages. A time that is further from this machine's is that of a test.
_WAIT_MS_MAX = 600_000


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


class Clock:
    __slots__ = ("_is_running", "_now_ms")

    def __init__(self) -> None:
        self._now_ms = 0
        self._is_running = False

    def begin(self, step_ms: int) -> None:
        self._now_ms = step_ms
        self._is_running = abs(_wall_ms() - step_ms) <= _WAIT_MS_MAX

    def now_ms(self) -> int:
        """Within a step it never goes back, so a timer that fires has always passed."""
        if self._is_running:
            self._now_ms = max(self._now_ms, _wall_ms())
        return self._now_ms
