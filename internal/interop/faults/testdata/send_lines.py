"""Sends each line of the input with one idempotent producer of librdkafka, and prints the outcome."""

import sys

from confluent_kafka import Producer

seeds, topic = sys.argv[1:]
producer = Producer({"bootstrap.servers": seeds, "enable.idempotence": True, "message.timeout.ms": 60000})


def report(error, _message):
    print(error or "acknowledged", flush=True)


for line in sys.stdin:
    producer.produce(topic, line.strip(), on_delivery=report)
    producer.flush()
