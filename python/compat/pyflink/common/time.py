"""Lengths of time, and instants."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Duration", "Instant", "Time"]


@dataclass(frozen=True)
class Duration:
    """A length of time, such as that by which a watermark lags."""

    nanos: int

    def to_milliseconds(self) -> int:
        return self.nanos // 1_000_000

    @staticmethod
    def of_nanos(nanos: int) -> Duration:
        return Duration(round(nanos))  # noqa: RUF057 (programs pass floats too)

    @staticmethod
    def of_millis(millis: int) -> Duration:
        return Duration.of_nanos(millis * 1_000_000)

    @staticmethod
    def of_seconds(seconds: int) -> Duration:
        return Duration.of_millis(seconds * 1000)

    @staticmethod
    def of_minutes(minutes: int) -> Duration:
        return Duration.of_seconds(minutes * 60)

    @staticmethod
    def of_hours(hours: int) -> Duration:
        return Duration.of_minutes(hours * 60)

    @staticmethod
    def of_days(days: int) -> Duration:
        return Duration.of_hours(days * 24)


class Time:
    """A length of time, such as that of a window."""

    def __init__(self, milliseconds: int) -> None:
        self._milliseconds = round(milliseconds)  # noqa: RUF057 (programs pass floats too)

    def to_milliseconds(self) -> int:
        return self._milliseconds

    @staticmethod
    def milliseconds(milliseconds: int) -> Time:
        return Time(milliseconds)

    @staticmethod
    def seconds(seconds: int) -> Time:
        return Time(seconds * 1000)

    @staticmethod
    def minutes(minutes: int) -> Time:
        return Time.seconds(minutes * 60)

    @staticmethod
    def hours(hours: int) -> Time:
        return Time.minutes(hours * 60)

    @staticmethod
    def days(days: int) -> Time:
        return Time.hours(days * 24)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Time) and self._milliseconds == other._milliseconds

    def __hash__(self) -> int:
        return hash(self._milliseconds)

    def __repr__(self) -> str:
        return f"{self._milliseconds} ms"


@dataclass(frozen=True, repr=False)
class Instant:
    """A point in time, counted from the start of 1970 in UTC."""

    seconds: int
    nanos: int

    def to_epoch_milli(self) -> int:
        return self.seconds * 1000 + self.nanos // 1_000_000

    @staticmethod
    def of_epoch_milli(epoch_milli: int) -> Instant:
        seconds, millis = divmod(epoch_milli, 1000)
        return Instant(seconds, millis * 1_000_000)

    def __repr__(self) -> str:
        return f"Instant<{self.seconds}, {self.nanos}>"
