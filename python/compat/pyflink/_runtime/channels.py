"""Lets functions use the queues and events of the program's modules, as they do on PyFlink under `python job.py`.

Each stays in the program, and functions call its methods through a socket.
"""

from __future__ import annotations

import functools
import os
import pickle
import queue
import threading
import types
from multiprocessing.connection import Client, Connection, Listener
from multiprocessing.util import get_temp_dir
from typing import Any, NamedTuple

from pyflink._runtime import pickling

KINDS = (queue.Queue, queue.SimpleQueue, threading.Event)
_QUEUE_METHODS = ("put", "put_nowait", "get", "get_nowait", "qsize", "empty", "full", "task_done", "join")
_EVENT_METHODS = ("set", "clear", "is_set", "wait")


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
                result = getattr(_shared[number], method)(*arguments, **options)
                reply = _pickled((result, None), "what the program has put in a queue")
            except Exception as error:
                failure = error
                reply = pickling.dumps((None, error))
            try:
                connection.send_bytes(reply)
            except OSError:
                # The job has ended while a thread of it waited for an item, which is left for other readers.
                if method == "get" and failure is None:
                    _shared[number].put(result)
                return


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
