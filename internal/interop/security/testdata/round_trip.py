"""Writes one record, reads it back and prints it. Arguments: the broker, an empty topic, a file of properties."""

import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

broker, topic, properties = sys.argv[1:]
with open(properties) as lines:
    config = dict(line.strip().split("=", 1) for line in lines)
config["bootstrap.servers"] = broker

producer = Producer(config)
producer.produce(topic, b"tea")
assert producer.flush(60) == 0

consumer = Consumer({**config, "group.id": topic})
consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
print(consumer.poll(60).value().decode())
consumer.close()
