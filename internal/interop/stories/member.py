"""A member of a group, on librdkafka; see memberProgram in kafka_members_test.go."""

import select
import sys

from confluent_kafka import Consumer

seeds, topic, protocol = sys.argv[1:]
config = {
    "bootstrap.servers": seeds,
    "group.id": topic,
    "group.protocol": protocol,
    "auto.offset.reset": "earliest",
    "auto.commit.interval.ms": 3_600_000,
    "reconnect.backoff.max.ms": 500,
}
if protocol == "classic":
    config |= {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 300}
consumer = Consumer(config)
consumer.subscribe([topic])
while not select.select([sys.stdin], [], [], 0)[0]:
    record = consumer.poll(0.1)
    if record is None:
        continue
    if record.error():
        sys.exit(str(record.error()))
    print(record.value().decode(), flush=True)
consumer.close()
