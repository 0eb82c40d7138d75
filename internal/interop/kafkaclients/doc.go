// Package kafkaclients runs Kafka clients, ours and third parties', Kafka Streams and the test suites of Apache Kafka
// and franz-go, on our brokers and on Apache's. It also runs each side's brokers on the other side's ZooKeeper.
package kafkaclients
