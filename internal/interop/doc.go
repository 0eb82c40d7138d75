// Package interop holds tests only: third-party clients against our servers, our
// clients against other people's servers, and the same flows against both.
//
// It is a module of its own, so that nobody who imports zk or mq downloads what
// it compares them with. A flow whose tool or Debian package is missing is skipped,
// and says so. If a tool fails to install a client or a server, the flow fails.
// The flows run on Java 25, Maven 3.10, Python 3.15 and Node 26, and need:
//
//	Apache ZooKeeper 3.8   Debian package zookeeper (server and zkCli)
//	Apache ZooKeeper 3.9   maven and a JVM: what decides in TestDiff
//	Apache ZooKeeper 3.10  maven and a JVM: TestNewest
//	Apache Kafka           maven and a JVM: 2.7.1, and 3.9.1, the last that knows ZooKeeper;
//	                       3.9.1 and 4.4.0, by themselves: what decides in TestKafkaDiff;
//	                       2.8.2, which TestKafkaDiffOld asks
//	Kafka's Java clients   maven and a JVM: 0.11.0.3 and 2.8.2
//	kafkajs                node and npm
//	kafka-go, old sarama   the Go module proxy
//	Apache Curator         maven and a JVM
//	Mosquitto              Debian packages mosquitto and mosquitto-clients
//	RabbitMQ 4.2.5         micromamba, which fetches it from conda-forge
//	Burrow                 Debian package burrow
//	kazoo, Celery, kombu   python3 with venv, pip
//	the C client           Debian package libzookeeper-mt-dev, gcc
//
// The folders, by what they judge:
//
//	zkclients      ZooKeeper clients and their test suites
//	zkdiff         differences to Apache ZooKeeper
//	kafkaclients   Kafka clients and their test suites
//	kafkadiff      differences to Apache Kafka
//	mqtt           MQTT clients, and differences to Mosquitto
//	stomp          stomp.py, and differences to RabbitMQ's plugin
//	amqp           AMQP clients, and differences to RabbitMQ
//	tools          the command, copies and exports, monitoring
//	security       TLS, SASL, ACLs, limits
//	faults         kills, rolling restarts and upgrades under load
//	sicknode       one sick node of three: cut links, and full, frozen and damaged disks
//	testkit        mqtest and zktest under other clients, and the same suite with kfake
//	console        the page, in a browser
//	browser        stomp.js and MQTT.js over WebSocket
//
// Package harness starts servers for all of them, and stories has the client programs in other languages. A test's
// flags are known only in its own folder:
//
//	go test -short ./...
//	go test ./faults -run 'TestKill9$' -kills 1000
//
// Everything runs on loopback or in network namespaces of its own, in temporary directories, and ends with the test.
package interop
