"""A stream of JSON position reports of 252 bytes, each a pure function of its number.

100,000 trucks report in random order, 10,000 times per second of event time, and a fifth of the reports are up to 5 s
late. Published figures rest on these records, so no byte may change.
"""

from typing import NamedTuple

TRUCKS = 100_000
# When the first report is received: 2026-01-01T00:00:00Z.
BEGIN_MS = 1_767_225_600_000
REGIONS = ("eu-north", "eu-south", "eu-west", "eu-central", "us-east", "us-west", "us-central", "ap-south")
STATUSES = (*["IN_TRANSIT"] * 5, "IDLE", "LOADING", "REFUELLING")
MASK = 2**64 - 1


class TruckReport(NamedTuple):
    truck: int
    event_time_ms: int
    key: str
    json: str


def mix(bits: int) -> int:
    """The finaliser of SplitMix64."""
    bits = (bits ^ bits >> 30) * 0xBF58_476D_1CE4_E5B9 & MASK
    bits = (bits ^ bits >> 27) * 0x94D0_49BB_1331_11EB & MASK
    return bits ^ bits >> 31


def below(bits: int, bound: int) -> int:
    return (bits >> 32) * bound >> 32


def truck_report(number: int) -> TruckReport:
    seed = number * 0x9E37_79B9_7F4A_7C15
    who, motion, north, east = (mix(seed + draw * 0xD1B5_4A32_D192_ED03 & MASK) for draw in range(1, 5))
    truck = below(who, TRUCKS)
    speed_tenths = below(motion, 1200)
    late_ms = (motion >> 8 & 0xFF) % 200 if motion & 0xFF < 205 else (motion >> 8 & 0xFFFF) % 5000
    received_ms = number // 10
    event_time_ms = BEGIN_MS + max(0, received_ms - late_ms)
    day, ms = divmod(received_ms, 86_400_000)
    key = f"TRK-{1_000_000 + truck}"
    json = (
        f'{{"truck_id":"{key}","shipment_id":"SHP-{10_000_000 + below(mix(truck), 80_000_000)}",'
        f'"region":"{REGIONS[truck & 7]}","lat":{35 + below(north, 25)}.{100_000 + (north & 0x7FFFF)},'
        f'"lon":{below(east, 40) - 9}.{100_000 + (east & 0x7FFFF)},'
        f'"speed_kmh":{speed_tenths // 10}.{speed_tenths % 10},"heading_deg":{(north >> 20 & 0xFFFF) % 360},'
        f'"status":"{STATUSES[east >> 20 & 7]}","driver_id":"D{100_000 + truck // 2}","event_time":{event_time_ms},'
        f'"received_at":"2026-01-{1 + day:02}T{ms // 3_600_000:02}:{ms // 60_000 % 60:02}:{ms // 1000 % 60:02}'
        f'.{ms % 1000:03}Z"}}'
    )
    return TruckReport(truck, event_time_ms, key, json)
