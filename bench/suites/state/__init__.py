"""Keyed state in memory, on disk and on S3: speed, peak memory, and the bytes of checkpoints."""

from functools import partial

from bench.suites.state import increments, neighbours, rates, stored
from bench.suites.state.workloads import AMPLE_MIB, IN_MEMORY, LARGE_KEYS, ON_DISK, SPILLING_MIB

MEMORY_MIB = {"memory": AMPLE_MIB, "disk": SPILLING_MIB}

CASES = {
    **{f"speed/{name}": partial(rates.in_memory, workload) for name, workload in IN_MEMORY.items()},
    **{f"spilled/{name}": partial(rates.on_disk, workload) for name, workload in ON_DISK.items()},
    **{f"flink/{name}": partial(rates.against_flink, workload) for name, workload in ON_DISK.items()},
    **{f"ttl/{name}": partial(rates.with_ttl, workload) for name, workload in ON_DISK.items()},
    **{f"peak/{name}": partial(rates.peak, workload) for name, workload in (ON_DISK | LARGE_KEYS).items()},
    "stall": rates.stall,
    "growth": rates.growth,
    **{f"checkpoint/{place}": partial(increments.measure, mib) for place, mib in MEMORY_MIB.items()},
    **{f"upgrade/{place}": partial(stored.uploads, stored.Totals.upgrade, mib) for place, mib in MEMORY_MIB.items()},
    **{f"rescale/{place}": partial(stored.uploads, stored.Totals.rescale, mib) for place, mib in MEMORY_MIB.items()},
    "idle/small": partial(stored.idle, 32e3),
    "idle/large": partial(stored.idle, 1e8),
    "neighbour/memory": partial(neighbours.measure, True),
    "neighbour/cpu": partial(neighbours.measure, False),
}
