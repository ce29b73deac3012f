"""Lets functions use the queues and events of the program's modules, as they do on PyFlink under `python job.py`.

Each stays in the program, and functions call its methods through a socket.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import math
import os
import pickle
import queue
import threading
import time
import types
from multiprocessing.connection import Client, Connection, Listener
from multiprocessing.util import get_temp_dir
from typing import Any, NamedTuple

from pyflink._runtime import pickling

KINDS = (queue.Queue, queue.SimpleQueue, threading.Event)
_QUEUE_METHODS = ("put", "put_nowait", "get", "get_nowait", "qsize", "empty", "full", "task_done", "join")
_EVENT_METHODS = ("set", "clear", "is_set", "wait")
# How often a wait for an item looks whether its function has ended.
_LOOK_SECONDS = 0.05


class Channel(NamedTuple):
    address: str
    number: int
    methods: list[str]


# In the program: what it has shared, by number.
_shared: dict[int, Any] = {}
# In a process of functions: the connection of each thread, since a call may block.
_of_thread = threading.local()


def share(value: Any) -> Channel:
    _shared[id(value)] = value
    methods = [method for method in (*_QUEUE_METHODS, *_EVENT_METHODS) if hasattr(value, method)]
    return Channel(_address(), id(value), methods)


@functools.cache
def _address() -> str:
    """The socket is in a directory that only this user can enter."""
    # Left to itself, Python before 3.10.9 takes an abstract socket, which every user can reach.
    path = os.path.join(get_temp_dir(), os.urandom(6).hex())
    listener = Listener(path, family="AF_UNIX", backlog=128)

    def accept() -> None:
        while True:
            threading.Thread(target=_serve, args=(listener.accept(),), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return str(listener.address)


def _serve(connection: Connection) -> None:
    with connection:
        while True:
            try:
                number, method, pickled = connection.recv()
            except (EOFError, OSError):
                return
            result = failure = None
            try:
                arguments, options = pickle.loads(pickled)
                if method == "get":
                    result = _get(_shared[number], connection, *arguments, **options)
                else:
                    result = getattr(_shared[number], method)(*arguments, **options)
                reply = _pickled((result, None), "what the program has put in a queue")
            except Exception as error:
                failure = error
                reply = pickling.dumps((None, error))
            try:
                connection.send_bytes(reply)
            except OSError:
                # The job has ended while a thread of it waited for an item, which is left for other readers.
                if method in ("get", "get_nowait") and failure is None:
                    _put_back(_shared[number], result)
                return


def _get(items: Any, connection: Connection, block: bool = True, timeout: float | None = None) -> Any:
    """Gives up when the reader has ended, so that it takes none of the items that the program puts later."""
    left = math.inf if timeout is None else timeout
    deadline = time.monotonic() + left
    while True:
        try:
            return items.get(block, min(left, _LOOK_SECONDS))
        except queue.Empty:
            left = deadline - time.monotonic()
            # A waiting reader sends nothing, so only its end can be read.
            if not block or left <= 0 or connection.poll():
                raise


def _put_back(items: Any, item: Any) -> None:
    """Makes it the next item again. `put` would append it, wait for room, and count a second task for `join`."""
    if isinstance(items, queue.Queue):
        with items.not_empty:
            if isinstance(items.queue, collections.deque):
                items.queue.appendleft(item)
            else:
                items._put(item)
            items.not_empty.notify()
        return
    # A `SimpleQueue` can only be filled anew.
    taken = [item]
    with contextlib.suppress(queue.Empty):
        while True:
            taken.append(items.get_nowait())
    for each in taken:
        items.put(each)


def _pickled(value: Any, what: str) -> bytes:
    try:
        return pickling.dumps(value)
    except (pickle.PicklingError, TypeError) as error:
        raise TypeError(
            f"Functions run in processes of their own, and {what} cannot be pickled: {error}. "
            "If only functions use the queue, make it in the `open` method of one."
        ) from None


def _call(channel: Channel, name: str, method: str, /, *arguments: Any, **options: Any) -> Any:
    pickled = _pickled((arguments, options), f"what they put in {name}")
    if not hasattr(_of_thread, "connection"):
        _of_thread.connection = Client(channel.address)
    _of_thread.connection.send((channel.number, method, pickled))
    result, error = _of_thread.connection.recv()
    if error is not None:
        raise error
    return result


def connected(channel: Channel, name: str, imported: Any) -> Any:
    """Changes `imported` itself where it can, since other values of its module may refer to it."""
    stand_in = imported if isinstance(imported, queue.Queue | threading.Event) else types.SimpleNamespace()
    for method in channel.methods:
        setattr(stand_in, method, functools.partial(_call, channel, name, method))
    return stand_in
