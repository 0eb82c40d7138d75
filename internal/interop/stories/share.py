"""A share consumer of librdkafka: accepts, rejects or once releases each record, as its value says, and prints the deliveries."""

import sys

from confluent_kafka import AcknowledgeType, ShareConsumer

seeds, group, topic, left = sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])
with ShareConsumer({"bootstrap.servers": seeds, "group.id": group, "share.acknowledgement.mode": "explicit"}) as consumer:
    consumer.subscribe([topic])
    while left > 0:
        for record in consumer.poll(1):
            value, count = record.value().decode(), record.delivery_count()
            print(f"{value}/{count}")
            consumer.acknowledge(record, AcknowledgeType[value.upper()] if count == 1 else AcknowledgeType.ACCEPT)
            left -= 1
        failed = [error for error in consumer.commit_sync().values() if error]
        if failed:
            sys.exit(str(failed))
