"""Passes messages through queues until its node has failed, and goes on with another one.

    rabbitmq_client.py HOST:PORT

It prints "connected" for each connection, and ends when messages come through the second one.
"""

import sys

import pika
from pika.exceptions import AMQPError

MESSAGES = 50


def connect(address: str) -> pika.BlockingConnection:
    host, port = address.split(":")
    return pika.BlockingConnection(
        pika.ConnectionParameters(host, int(port), connection_attempts=60, retry_delay=0.5, heartbeat=5)
    )


def passes(sender: pika.BlockingConnection, receiver: pika.BlockingConnection) -> None:
    """One declares a queue and writes to it, the other one reads it: each node serves all queues."""
    writing, reading = sender.channel(), receiver.channel()
    queue = writing.queue_declare("", auto_delete=True).method.queue
    for number in range(MESSAGES):
        writing.basic_publish("", queue, str(number).encode())
    for number in range(MESSAGES):
        for _, _, body in reading.consume(queue, auto_ack=True, inactivity_timeout=20):
            if body != str(number).encode():
                sys.exit(f"{body!r} came in place of {number}")
            break
    reading.cancel()
    reading.close()
    writing.close()


def main() -> None:
    address = sys.argv[1]
    two = [connect(address), connect(address)]
    passes(*two)
    print("connected", flush=True)
    try:
        while True:
            passes(*two)
    except AMQPError:
        pass
    passes(connect(address), connect(address))
    print("connected", flush=True)


main()
