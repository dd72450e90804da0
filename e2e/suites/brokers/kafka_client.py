"""Sends messages to a topic with a partition on each broker, and reads them all again.

    kafka_client.py BOOTSTRAP TOPIC

It prints how many it has read.
"""

import sys

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

MESSAGES = 200
PARTITIONS = 4


def create(bootstrap: str, topic: str) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    created = admin.create_topics([NewTopic(topic, PARTITIONS, replication_factor=2)])
    created[topic].result(timeout=60)


def send(bootstrap: str, topic: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "message.timeout.ms": 60000})
    failed: list[str] = []
    for number in range(MESSAGES):
        producer.produce(
            topic,
            str(number),
            partition=number % PARTITIONS,
            on_delivery=lambda error, _: error and failed.append(str(error)),
        )
    left = producer.flush(60)
    if left or failed:
        sys.exit(f"{left} messages were not sent, and others failed: {failed[:3]}")


def read(bootstrap: str, topic: str) -> set[str]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    seen: set[str] = set()
    while len(seen) < MESSAGES:
        message = consumer.poll(60)
        if message is None:
            sys.exit(f"only {len(seen)} messages came within a minute")
        if message.error():
            raise KafkaException(message.error())
        seen.add(message.value().decode())
    consumer.close()
    return seen


def main() -> None:
    bootstrap, topic = sys.argv[1:]
    create(bootstrap, topic)
    send(bootstrap, topic)
    print(len(read(bootstrap, topic)))


main()
