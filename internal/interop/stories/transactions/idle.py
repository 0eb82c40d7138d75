"""The producer of TestRestartOfAnIdleCoordinator. A line is a transaction, with offsets for the groups that it names."""
import faulthandler
import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

servers, topic = sys.argv[1:]
producer = Producer({"bootstrap.servers": servers, "transactional.id": topic})
producer.init_transactions()
for line in sys.stdin:
    faulthandler.dump_traceback_later(30, exit=True)  # librdkafka can overstay its timeout
    try:
        producer.list_topics(topic)
        producer.begin_transaction()
        for p in range(3):
            producer.produce(topic, line, partition=p)
        producer.flush()
        for group in line.split():
            metadata = Consumer({"group.id": group, "log_level": 0}).consumer_group_metadata()
            producer.send_offsets_to_transaction([TopicPartition(topic, 0, 1)], metadata, 20)
        producer.commit_transaction()
        print("committed", flush=True)
    except KafkaException as e:
        print(e, flush=True)
