"""Sends numbered payments at a steady rate, and times their answers."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import closing
from threading import Thread

from bench.harness.kafka import PATIENCE_S, Broker
from bench.harness.process import BenchError

PAYMENTS_PER_S = 1000
CARDS = 10_000


def payment(number: int) -> bytes:
    return f'{{"txn":{number},"card":{number * 7919 % CARDS},"amount":{number % 700}}}'.encode()


async def at_steady_rate(count: int, send: Callable[[int], object]) -> list[float]:
    """Sends each payment when it is due, whether or not earlier ones have answers. Returns those times."""
    began = time.monotonic()
    sent_at = []
    for number in range(count):
        await asyncio.sleep(began + number / PAYMENTS_PER_S - time.monotonic())
        sent_at.append(time.monotonic())
        send(number)
    return sent_at


def latencies_ms(sent_at: list[float], answered_at: dict[int, float]) -> list[float]:
    if len(answered_at) != len(sent_at):
        raise BenchError(f"Only {len(answered_at)} of {len(sent_at)} payments have answers.")
    return [1000 * (answered_at[number] - sent) for number, sent in enumerate(sent_at)]


def through_kafka_ms(broker: Broker, payments: str, answers: str, count: int) -> list[float]:
    """For each payment, the time from its producer to a reader of committed records. No client waits for a batch."""
    eager = {"socket.nagle.disable": True}
    producer = broker.producer({**eager, "linger.ms": 0})
    partition_count = broker.partition_counts[payments]
    answered_at: dict[int, float] = {}

    def send(number: int) -> None:
        producer.produce(payments, payment(number), partition=number % partition_count)
        producer.poll(0)

    def listen() -> None:
        with closing(broker.consumer(answers, {**eager, "fetch.queue.backoff.ms": 0})) as consumer:
            while len(answered_at) < count and (message := consumer.poll(PATIENCE_S)):
                answered_at.setdefault(json.loads(message.value())["txn"], time.monotonic())

    listener = Thread(target=listen, daemon=True)
    listener.start()
    sent_at = asyncio.run(at_steady_rate(count, send))
    producer.flush(PATIENCE_S)
    listener.join()
    return latencies_ms(sent_at, answered_at)
