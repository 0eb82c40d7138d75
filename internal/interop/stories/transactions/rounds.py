"""The rounds of kafka_rolling_test.go for librdkafka."""
import sys
import traceback

from confluent_kafka import Consumer, KafkaException, Producer

servers, topic = sys.argv[1:]
common = {"bootstrap.servers": servers}


def member(name):
    consumer = Consumer({**common, "group.id": name, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
    consumer.subscribe([name])
    return consumer


def check(error):
    if error:
        raise KafkaException(error)


def take(consumer):
    messages = [consumer.poll() for _ in range(3)]
    for m in messages:
        check(m.error())
    return messages


def play(value):
    for p in range(3):
        plain.produce(topic, value, partition=p, on_delivery=lambda error, _: check(error))
    plain.flush()
    copier.begin_transaction()
    for m in take(source):
        copier.produce(topic + "-out", m.value(), partition=m.partition())
    copier.send_offsets_to_transaction(source.position(source.assignment()), source.consumer_group_metadata())
    copier.commit_transaction()
    values = " ".join(m.value().decode() for m in take(sink))
    for committed in sink.commit(asynchronous=False):
        check(committed.error)
    return values


plain, copier = Producer({**common, "enable.idempotence": True}), Producer({**common, "transactional.id": topic})
source, sink = member(topic), member(topic + "-out")
copier.init_transactions()
for line in sys.stdin:
    try:
        print(play(line.strip()), flush=True)
    except KafkaException:
        print(repr(traceback.format_exc()), flush=True)
