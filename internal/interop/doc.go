// Package interop holds tests only: third-party clients against our servers, our
// clients against other people's servers, and the same flows against both.
//
// It is a module of its own, so that nobody who imports zk or mq downloads what
// it compares them with. A flow whose counterpart is not installed is skipped,
// and says what is missing:
//
//	Apache ZooKeeper 3.8   Debian package zookeeper (server and zkCli)
//	Apache ZooKeeper 3.9   maven and a JVM: what decides in TestDiff
//	Apache Kafka           maven and a JVM: 2.7.1, and 3.9.1, the last that knows ZooKeeper;
//	                       3.9.1 and 4.4.0, by themselves: what decides in TestKafkaDiff;
//	                       2.8.2, which TestKafkaDiffOld asks
//	Kafka's Java clients   maven and a JVM: 0.11.0.3 and 2.8.2
//	kafkajs                node and npm
//	kafka-go, old sarama   the Go module proxy
//	Apache Curator         maven and a JVM
//	Burrow                 Debian package burrow
//	kazoo                  python3 with venv, pip
//	the C client           Debian package libzookeeper-mt-dev, gcc
//
// TestUpgrade builds the released versions from the history of this repository, and
// replaces their processes by today's under load. All of it, not only what -short
// leaves:
//
//	go test -run TestUpgrade -v .
//
// Everything runs on loopback, in temporary directories, and ends with the test.
package interop
