"""Publishes the messages on standard input with paho-mqtt, and ends when the broker has acknowledged all.

Each message is a line `LENGTH TOPIC`, followed by so many bytes. Tests and chaos runs use it as a device would.
"""

import argparse
import sys
import time
from collections import deque

from paho.mqtt.client import Client, MQTTMessageInfo
from paho.mqtt.enums import CallbackAPIVersion

UNACKNOWLEDGED_MAX = 1000
PATIENCE_S = 120


def await_acknowledgement(sent: MQTTMessageInfo) -> None:
    sent.wait_for_publish(PATIENCE_S)
    if not sent.is_published():
        sys.exit("the broker has not acknowledged a message")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", help="HOST:PORT")
    parser.add_argument("--qos", type=int, default=1)
    parser.add_argument("--retain", action="store_true")
    parser.add_argument("--rate", type=float, help="messages per second")
    options = parser.parse_args()
    host, port = options.address.rsplit(":", 1)
    client = Client(CallbackAPIVersion.VERSION2)
    client.connect(host, int(port))
    client.loop_start()
    unacknowledged: deque[MQTTMessageInfo] = deque()
    due = time.monotonic()
    while head := sys.stdin.buffer.readline():
        length, topic = head.decode().removesuffix("\n").split(" ", 1)
        if options.rate:
            due += 1 / options.rate
            time.sleep(max(0, due - time.monotonic()))
        payload = sys.stdin.buffer.read(int(length))
        unacknowledged.append(client.publish(topic, payload, options.qos, options.retain))
        if len(unacknowledged) > UNACKNOWLEDGED_MAX:
            await_acknowledgement(unacknowledged.popleft())
    for sent in unacknowledged:
        await_acknowledgement(sent)
    client.disconnect()
    client.loop_stop()


if __name__ == "__main__":
    main()
