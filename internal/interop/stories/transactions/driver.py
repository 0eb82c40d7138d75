"""The driver of kafka_transactions_clients_test.go for librdkafka."""
import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

servers, topic = sys.argv[1:]
common = {"bootstrap.servers": servers, "reconnect.backoff.max.ms": 500}
consumer = Consumer({**common, "group.id": topic, "enable.auto.commit": False, "isolation.level": "read_committed"})
producers = {}


def read():
    consumer.assign([TopicPartition(topic, p, 0) for p in (0, 1)])
    values = []
    while values.count("end") < 2:
        m = consumer.poll()
        if not m.error():
            values.append(m.value().decode())
    return " ".join(sorted(values))


def run(verb, name=None, number=None, value=None):
    p = producers.get(name)
    if verb == "read":
        return read()
    if verb == "init":
        p = producers[name] = Producer({**common, "transactional.id": topic, "transaction.timeout.ms": number})
        p.list_topics(topic)
        p.init_transactions(60)
    elif verb == "send":
        errors = []
        p.produce(topic, value, partition=int(number), on_delivery=lambda err, _: errors.append(err))
        p.flush()
        if errors[0]:
            raise KafkaException(errors[0])
    elif verb == "offset":
        p.send_offsets_to_transaction([TopicPartition(topic, 0, int(number))], consumer.consumer_group_metadata())
    else:
        getattr(p, verb + "_transaction")()
    return "ok"


for line in sys.stdin:
    try:
        print(run(*line.split()), flush=True)
    except (KafkaException, SystemError) as e:  # a fatal error within a callback comes as the cause of the latter
        print((e.__cause__ or e).args[0].name(), flush=True)
